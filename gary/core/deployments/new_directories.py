"""When a host may create a directory that a service mounts by its absolute path. Pure.

A deploy that finds the path on no host says so in ``Spec.new_directories``. A slot then creates it for its first
container, and never again: an empty directory would hide that the data are gone (rule 11).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from gary.core.deployments.state import State
from gary.identity import NodeId, Slot
from gary.spec import Mode, Service, Spec
from gary.spec.data import host_sources, lies_in


def mounts_new_directory(state: State, service: Service) -> bool:
    """Whether a container of ``service`` may have to wait for a directory to be created."""
    new = () if state.spec is None else state.spec.new_directories
    return any(one.may_create and one.path in host_sources(service) for one in new)


def creatable(state: State, node: NodeId, slot: Slot, service: Service) -> tuple[tuple[str, str], ...]:
    """The paths that ``node`` may create for ``slot``, each with a directory above it that has to exist.

    That one is mounted as well, or has been. Creating it as a parent would hide its loss, too.
    """
    if state.spec is None or not mounts_new_directory(state, service):
        return ()
    used = {source for source, at, by in _uses(state) if at == node or by == slot}
    allowed = {
        one.path
        for one in state.spec.new_directories
        if one.may_create
        and (service.mode is not Mode.GLOBAL or node in one.nodes)
        and not any(lies_in(source, one.path) for source in used)
    }
    required = ({"/"} | known_paths(state)) - allowed
    return tuple(
        (path, max((outer for outer in required if lies_in(path, outer)), key=len))
        for path in sorted(allowed & host_sources(service))
    )


def known_paths(state: State) -> set[str]:
    """The paths of hosts that any generation in the document mounts, or at which a slot has had data."""
    services = (service for spec in state.specs.values() for service in spec.services)
    mounted = {source for service in services for source in host_sources(service)}
    return mounted | {source for source, _, _ in _uses(state)}


def without_used_directories(state: State, spec: Spec) -> Spec:
    """``spec`` as the generation after ``state``: a directory that a slot has used is not new any more."""
    if not spec.new_directories:
        return spec
    used = {source for source, _, _ in _uses(state)}
    unused = (one for one in spec.new_directories if not any(lies_in(source, one.path) for source in used))
    return replace(spec, new_directories=tuple(unused))


def _uses(state: State) -> Iterator[tuple[str, NodeId, Slot]]:
    for home in state.homes:
        yield from ((source, home.node, home.slot) for source in home.sources if source.startswith("/"))
    for promise in state.promises:
        if promise.once_healthy and (service := state.promised(promise)) is not None:
            yield from ((source, promise.node, promise.slot) for source in host_sources(service))
