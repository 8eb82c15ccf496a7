"""What a deploy takes over from the one before it, of the paths beside the Compose file. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.state import PromiseState, State
from gary.identity import service_of
from gary.spec import Mount, MountType, Service, Spec
from gary.spec.data import FILE, is_seeded, lies_in, tail_of
from gary.spec.revisions import revised


def seeds_of(spec: Spec | None) -> dict[str, Mount]:
    """A mount for each path beside the Compose file that a service writes, by ``Mount.beside``."""
    services = () if spec is None else spec.services
    return {mount.beside: mount for one in services for mount in one.mounts if is_seeded(one, mount)}


def is_revised(before: Mount, mount: Mount) -> bool:
    """Whether it is a single file, and the user's copy is another than went along last."""
    are_files = before.imprint.startswith(FILE) and mount.imprint.startswith(FILE)
    return are_files and before.imprint != mount.imprint


def needless_seeds(state: State, spec: Spec) -> list[str]:
    """The paths that a command need not pack, since they have gone along before.

    While something fails, an unchanged one is offered again: all its copies may have been lost.
    """
    known = seeds_of(state.spec)
    pairs = ((known[path], mount) for path, mount in sorted(seeds_of(spec).items()) if path in known)
    return [
        mount.beside
        for before, mount in pairs
        if not is_revised(before, mount) and not (state.is_failing and before.imprint == mount.imprint)
    ]


def former_sources(state: State, spec: Spec) -> dict[str, str]:
    """Where the paths that ``spec`` writes have been so far: it may come from another checkout."""
    found = {path: mount.source for path, mount in seeds_of(state.spec).items()}
    mounted = {mount.source for service in state.services.values() for mount in service.mounts}
    for service in spec.services:
        before = state.services.get(service.name, Service(service.name))
        homes = (home for slot, home in state.at_home.items() if service_of(slot) == service.name)
        dropped = {source for home in homes for source in home.sources} - mounted
        for mount in service.mounts:
            plain = {one.source for one in before.mounts if one.target == mount.target and _is_of_host(one)}
            alike = [one for one in plain or dropped if one.startswith("/") and one.endswith(tail_of(mount))]
            if alike and is_seeded(service, mount):
                found.setdefault(mount.beside, likeliest(mount, alike))
    return found


def likeliest(mount: Mount, sources: Collection[str]) -> str:
    """Which of ``sources``, that all end as it does, ``mount`` had."""
    return min(sources, key=lambda one: (one != mount.source, len(one), one))


def with_sources(spec: Spec, sources: Mapping[str, str], old: Spec | None = None) -> Spec:
    """``spec`` with these ``sources`` for the paths that it writes, and for what lies in them.

    What goes along read-only keeps the source that it has in ``old``, which means nothing but would be a change.
    """
    moves = {mount.source: sources[path] for path, mount in seeds_of(spec).items() if path in sources}
    before = (mount for service in (old.services if old else ()) for mount in service.mounts)
    read = {mount.beside: mount.source for mount in before if mount.read_only and mount.payload}

    def moved(service: Service, mount: Mount) -> Mount:
        if mount.read_only and mount.payload:
            return replace(mount, source=read.get(mount.beside, mount.source))
        outer = max((one for one in moves if lies_in(mount.source, one)), key=len, default="")
        if not outer or not mount.beside or mount.source in service.same_everywhere:
            return mount
        return replace(mount, source=posixpath.normpath(moves[outer] + mount.source.removeprefix(outer)))

    return with_mounts(spec, moved)


def with_host_paths(state: State, spec: Spec, completed: Callable[[Spec], Spec]) -> Spec:
    """``spec``, in which services that run with paths of the hosts keep those, unless they change anyway.

    So a file that Gary 0.1 has deployed replaces and moves nothing. ``completed`` adds what else a deploy takes over.
    """
    working = [one for one in state.services.values() if not _has_only_failed(state, one.name)]
    plain = {(one.name, mount.source) for one in working for mount in one.mounts if _is_of_host(mount)}

    def stripped(names: Collection[str]) -> Spec:
        def strip(service: Service, mount: Mount) -> Mount:
            is_plain = service.name in names and (service.name, mount.source) in plain
            return mount.of_the_host() if is_plain else mount

        return with_mounts(spec, strip)

    all_plain = stripped({name for name, _ in plain})
    if all_plain == spec:
        return spec
    running = {specs.fingerprint(one): one for one in working}
    same = {one.name: was for one in completed(all_plain).services if (was := running.get(specs.fingerprint(one)))}
    # Below /tmp or /etc a path of the host is no data, and no reason to hold.
    services = (
        replace(one, partition=same[one.name].partition) if specs.sources(given) and not specs.sources(one) else one
        for one, given in zip(stripped(same).services, spec.services, strict=True)
    )
    return replace(spec, services=tuple(services))


def _has_only_failed(state: State, service: str) -> bool:
    """Then there is nothing to disturb, and a path that the hosts lack may be the cause."""
    promises = [one for one in state.promises if service_of(one.slot) == service and state.is_current(one)]
    has_failed = any(one.state is PromiseState.FAILING or state.failed_at(one.slot) for one in promises)
    return has_failed and not any(one.once_healthy for one in promises)


def with_mounts(spec: Spec, change: Callable[[Service, Mount], Mount]) -> Spec:
    """``spec`` with each mount changed."""
    return revised(spec, lambda one: replace(one, mounts=tuple(change(one, mount) for mount in one.mounts)))


def _is_of_host(mount: Mount) -> bool:
    return mount.type is MountType.BIND and not mount.beside
