"""Decide whether a host may create the missing directory of a bind mount with an absolute path. No IO.

A deploy that finds the path on no host lists it in ``Spec.new_directories``. A slot then creates the directory for its
first container, and never again, because an empty directory would hide that the data is lost (rule 11).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId, Slot
from gary.spec import Mode, Service, Spec
from gary.spec.host_data import belongs_to_system, host_sources, is_within


def mounts_new_directory(state: State, service: Service) -> bool:
    """Whether ``service`` mounts a host directory that may have to be created before its container starts."""
    new = () if state.spec is None else state.spec.new_directories
    return any(directory.may_create and directory.path in host_sources(service) for directory in new)


def creatable(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[tuple[str, str], ...]:
    """Return the host paths that ``node`` may create for ``slot``, each with an ancestor directory that must exist.

    The ancestor is ``/`` or a path that is or was mounted too. Creating it as a parent would hide that its data is
    lost.
    """
    if state.spec is None or not mounts_new_directory(state, service):
        return ()
    used = {source for source, at, by in _uses(state) if at == node or by == slot}
    allowed = {
        directory.path
        for directory in state.spec.new_directories
        if directory.may_create
        and (service.mode is not Mode.GLOBAL or node in directory.nodes)
        and not any(is_within(source, directory.path) for source in used)
    }
    required = ({"/"} | known_paths(state)) - allowed
    return tuple(
        (path, max((outer for outer in required if is_within(path, outer)), key=len))
        for path in sorted(allowed & host_sources(service))
    )


def excluded_directories(service: Service) -> set[str]:
    """Return the host paths in ``exclude_data``. They hold no data, so any host may create them at any time."""
    excluded = {m.source for m in service.mounts if m.target in service.exclude_data and not belongs_to_system(m)}
    return (excluded & host_sources(service)).difference(service.same_everywhere)


def known_paths(state: State) -> set[str]:
    """Return the host paths that any generation of the deployment mounts, or in which a slot has had data."""
    services = (service for spec in state.specs.values() for service in spec.services)
    mounted = {source for service in services for source in host_sources(service)}
    return mounted | {source for source, _, _ in _uses(state)}


def without_used_directories(state: State, spec: Spec) -> Spec:
    """Return ``spec`` without the ``new_directories`` that a slot has already used, so they are not created again."""
    if not spec.new_directories:
        return spec
    used = {source for source, _, _ in _uses(state)}
    unused = (
        directory for directory in spec.new_directories if not any(is_within(source, directory.path) for source in used)
    )
    return replace(spec, new_directories=tuple(unused))


def _uses(state: State) -> Iterator[tuple[str, NodeId, Slot]]:
    for home in state.homes:
        yield from ((source, home.node, home.slot) for source in home.sources if source.startswith("/"))
    for promise in state.promises:
        if promise.once_healthy and (service := state.versions.promised(promise)) is not None:
            yield from ((source, promise.node, promise.slot) for source in host_sources(service))
