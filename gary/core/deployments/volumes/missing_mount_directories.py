"""Decide whether a host may create the missing directory of a bind mount with an absolute path. No IO.

A deploy that finds the path on no host lists it in ``Spec.new_directories``. A slot then creates the directory for its
first container, and never again, because an empty directory would hide that the data is lost (rule 11).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import filterfalse

from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId, Slot
from gary.spec import Mode, Service, Spec
from gary.spec.derived import derived
from gary.spec.host_data import belongs_to_system, host_sources
from gary.spec.model import NewDirectory
from gary.spec.path_index import PathIndex


def mounts_new_directory(state: State, service: Service) -> bool:
    """Whether ``service`` mounts a host directory that may have to be created before its container starts."""
    return state.spec is not None and not _new_directories(state.spec).keys().isdisjoint(host_sources(service))


def creatable(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[tuple[str, str], ...]:
    """Return the host paths that ``node`` may create for ``slot``, each with an ancestor directory that must exist.

    The ancestor is ``/`` or a path that is or was mounted too. Creating it as a parent would hide that its data is
    lost.
    """
    if state.spec is None or not mounts_new_directory(state, service):
        return ()
    new, (users, used) = _new_directories(state.spec), _uses(state)

    def is_allowed(path: str) -> bool:
        if path not in new or (service.mode is Mode.GLOBAL and node not in new[path].nodes):
            return False
        return not any(node in users[inner] or slot in users[inner] for inner in used.inside(path))

    return tuple(
        (path, next(filterfalse(is_allowed, known_paths(state).around(path)), "/"))
        for path in sorted(filter(is_allowed, host_sources(service)))
    )


@derived
def _new_directories(spec: Spec) -> Mapping[str, NewDirectory]:
    return {directory.path: directory for directory in spec.new_directories if directory.may_create}


def excluded_directories(service: Service) -> set[str]:
    """Return the host paths in ``exclude_data``. They hold no data, so any host may create them at any time."""
    excluded = {m.source for m in service.mounts if m.target in service.exclude_data and not belongs_to_system(m)}
    return excluded.intersection(host_sources(service)).difference(service.same_everywhere)


@derived
def known_paths(state: State) -> PathIndex:
    """Return the host paths that any generation of the deployment mounts, or in which a slot has had data."""
    services = (service for spec in state.specs.values() for service in spec.services)
    return PathIndex(set(_uses(state)[0]).union(*map(host_sources, services)))


def without_used_directories(state: State, spec: Spec) -> Spec:
    """Return ``spec`` without the ``new_directories`` that a slot has already used, so they are not created again."""
    if not spec.new_directories:
        return spec
    _, used = _uses(state)
    return replace(spec, new_directories=tuple(each for each in spec.new_directories if not used.inside(each.path)))


@derived
def _uses(state: State) -> tuple[Mapping[str, set[NodeId | Slot]], PathIndex]:
    """Return the nodes and the slots that have used each host path, and an index of those paths."""
    uses: list[tuple[Iterable[str], NodeId, Slot]] = [(h.sources, h.node, h.slot) for h in state.data.homes]
    healthy = ((promise, state.versions.promised(promise)) for promise in state.promises if promise.once_healthy)
    uses += [(host_sources(service), promise.node, promise.slot) for promise, service in healthy if service]
    users: dict[str, set[NodeId | Slot]] = {}
    for paths, node, slot in uses:
        for path in paths:
            if path.startswith("/"):
                users.setdefault(path, set()).update((node, slot))
    return users, PathIndex(users)
