"""Decide at deploy time which mounts replication covers, and which services must wait for their host. No IO.

A service fails over with all its data, or not at all. The decisions go into the spec as ``include_data``,
``exclude_data``, ``replicate`` and ``partition``. So all members agree on them, and a stored spec keeps its meaning.

Replication renames the original of a path. If others may use that path, its whole group stays unreplicated until the
file lists it under ``include_data`` or ``exclude_data``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.path_owners import PathOwners, is_drop_folder
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import is_replicated_path, uncopied_data
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.spec import Mode, Mount, MountType, Partition, Replicate, RuntimeName, Service, Spec, sources
from gary.spec.caches import as_cache, is_cache
from gary.spec.host_data import host_path_of, is_among_system_files, is_system_path, is_within, source_of, written_data
from gary.spec.replication_defaults import replicates_by_default
from gary.spec.replication_faults import replication_faults, unfenced
from gary.spec.ties import groups_of, required_ties, sharing, without_optional_ties

_CHOOSE = "list it in the service's x-gary.include_data to replicate it, or in exclude_data to fail over without it"


@dataclass(slots=True)
class Coverage:
    """The ``spec`` to deploy. ``waiting``: the services that cannot fail over as asked; the ``warnings`` say why."""

    spec: Spec
    waiting: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)


def paths_to_judge(state: State, spec: Spec) -> list[Mount]:
    """Return a mount for each path that must be looked up on the hosts before ``plan_coverage``."""
    if not _asks_for_replication(spec):
        return []
    mounts = (mount for service in spec.services for mount in _undecided(service))
    paths = {host_path_of(mount) for mount in mounts if not is_system_path(mount)}
    paths.update(path for service in spec.services for path in _written_paths(service))
    return [Mount(MountType.BIND, path, path) for path in sorted(paths) if not is_replicated_path(state, path)]


def plan_coverage(state: State, spec: Spec, owners: PathOwners) -> Coverage:
    """Complete a spec from a client.

    Raises ``CommandError`` if the settings of services that share data conflict, or if replication would take a path
    from others and cannot be left off.
    """
    planner = _Planner(state, spec, owners)
    coverage, services = Coverage(spec), dict(planner.given)
    for group in planner.groups() if _asks_for_replication(spec) else ():
        services |= {service.name: service for service in planner.covered(group, coverage)}
    coverage.spec = replace(spec, services=tuple(replace(each, data_defaults=None) for each in services.values()))
    for fault in replication_faults(coverage.spec):
        raise CommandError(ErrorCode.REFUSED, f"{'.'.join(fault.keys)}: {fault.reason}", fault.hint)
    return coverage


class _Planner:
    """``given``: the client's services by name, with the data that earlier deploys have included."""

    def __init__(self, state: State, spec: Spec, owners: PathOwners) -> None:
        self._state = state
        self._owners = owners
        self._with_image_data = {service.name for service in spec.services if _has_image_data(state, service)}
        self.given = {service.name: _carried_over(state, service) for service in spec.services}

    def groups(self) -> list[list[Service]]:
        """Return the sets of services that would share a store, with the mounts selected for that."""
        services = [self._with_own_paths(service) for service in self.given.values() if _can_replicate(service)]
        written = {path for service in services for path in _written_paths(service)}
        services = [self._with_paths_near(service, written) for service in services]
        written = {path for service in services for path in _written_paths(service)}
        services = [self._without_drop_folders_in(service, written) for service in services]
        shared = _units(services)
        services = [_with_ties(each, [s for s in services if s.name not in shared[each.name]]) for each in services]
        tied = sharing(_as_writers(services))
        groups = sorted({tuple(sorted(tied.get(service.name, {service.name}))) for service in services})
        return [[service for service in services if service.name in names] for names in groups]

    def _with_own_paths(self, service: Service) -> Service:
        """Exclude the service's drop folders, and include its data among system files."""
        writable = [mount for mount in _undecided(service) if not mount.read_only]
        dropped = [mount.target for mount in writable if self._is_drop_folder(mount)]
        data = (mount for mount in writable if is_among_system_files(mount) and mount.target not in dropped)
        return replace(_including(service, data), exclude_data=tuple(sorted({*service.exclude_data, *dropped})))

    def _is_drop_folder(self, mount: Mount) -> bool:
        path = host_path_of(mount)
        if is_system_path(mount) or not is_drop_folder(path) or is_replicated_path(self._state, path):
            return False
        return not any(
            outer and is_within(path, outer) and (outer != path or other.target in service.include_data)
            for service in self.given.values()
            for other in written_data(service)
            for outer in (host_path_of(other),)
        )

    def _with_paths_near(self, service: Service, written: set[str]) -> Service:
        """Include the system paths inside ``written`` data, and the directories around it that nobody else has."""

        def is_needed(mount: Mount) -> bool:
            is_in_system = is_system_path(mount) or is_among_system_files(mount)
            if is_in_system and any(is_within(mount.source, outer) for outer in written):
                return True
            return _reads_around(mount, written) and self._is_free(mount)

        return _including(service, filter(is_needed, _undecided(service)))

    def _without_drop_folders_in(self, service: Service, written: set[str]) -> Service:
        """Treat a drop folder as data after all if a directory around it has become data."""
        inside = {m.target for m in service.mounts if any(is_within(host_path_of(m), outer) for outer in written)}
        inside.difference_update(self.given[service.name].exclude_data)
        return replace(service, exclude_data=tuple(target for target in service.exclude_data if target not in inside))

    def _is_free(self, mount: Mount) -> bool:
        return self._owners.is_nowhere(mount) and not self._owners.why_shared(mount)

    def covered(self, group: Sequence[Service], coverage: Coverage) -> Sequence[Service]:
        """Return the services of ``group`` that change, and add the reasons to wait to ``coverage``."""
        units = {name: [s for s in group if s.name in names] for name, names in _units(group).items()}
        caches = {s.name for s in group if is_cache(s) and _settings(units[s.name]) is None}
        with_files = {name for name, unit in units.items() if any(each.replicate or sources(each) for each in unit)}
        writers = {s.name for s in group if sources(s) or s.name in self._with_image_data - with_files} - caches
        settings = _settings([service for service in group if service.name not in caches])
        if settings is None or not (with_files - caches or writers):
            return ()
        if obstacles := list(self._obstacles(group)):
            group = self._left_in_place(group, obstacles[0])
            if any(self._separate_stores(group, self._chosen_paths())):  # A tie would make them one group.
                group = list(map(without_optional_ties, group))
        else:
            group = [_adopting(service, *settings) if service.name in writers else service for service in group]
        if any(service.replicate for service in group):
            group = [_outside_the_store(service) if service.name in caches else service for service in group]
        if not (reasons := [*obstacles, *_reasons_to_hold(group)]):
            return group
        names = [service.name for service in group]
        effect = "fail over" if any(service.replicate for service in group) else "be replicated or fail over"
        coverage.warnings += [f"{listed(names)} will not {effect}: {reason}" for reason in dict.fromkeys(reasons)]
        coverage.waiting.update(names)
        return [each if each.name in caches else replace(each, partition=Partition.HOLD) for each in group]

    def _obstacles(self, group: Sequence[Service]) -> Iterator[str]:
        """Yield the reasons not to move the group's paths into replicated storage."""
        new = {path for service in group for path in self._new_paths(service)}
        chosen = self._chosen_paths()
        for mount in (mount for service in group for mount in written_data(service)):
            if (path := host_path_of(mount)) in new - chosen and (why := self._owners.why_shared(mount)):
                yield f"{path} {why}, and replication would rename it; {_CHOOSE}"
        written = {path for service in group for path in _written_paths(service)}
        for other in self.given.values():
            for mount in _undecided(other):
                path = host_path_of(mount)
                is_inside = not _can_replicate(other) and any(is_within(path, outer) for outer in new)
                if is_inside or (_reads_around(mount, written) and _reads_around(mount, new)):
                    fix = _CHOOSE if _can_replicate(other) else "list it in that service's x-gary.exclude_data to go on"
                    yield f"{other.name} mounts {path}, and would not see the replicated data there; {fix}"
        yield from self._separate_stores(group, chosen)

    def _chosen_paths(self) -> set[str]:
        return {host_path_of(m) for s in self.given.values() for m in s.mounts if m.target in s.include_data}

    def _separate_stores(self, group: Sequence[Service], chosen: set[str]) -> Iterator[str]:
        """Yield the nested paths that are replicated in separate stores. Only their user can merge the files."""
        state, wanted = self._state, {path for service in group for path in _written_paths(service)}
        stored = [(s.name, path) for s in state.services.values() if s.replicate for path in _written_paths(s)]
        units = groups_of(required_ties(state.spec)) if state.spec else {}
        for (one, outer), (other, inner) in permutations((each for each in stored if each[1] in wanted), 2):
            if is_within(inner, outer) and outer not in chosen and other not in units.get(one, {one}):
                yield (
                    f"{one} and {other} have separate copies of {inner}; make them equal with 'gary cp', and then list "
                    f"{outer} in x-gary.include_data of {one}"
                )

    def _new_paths(self, service: Service) -> list[str]:
        return [path for path in _written_paths(service) if not is_replicated_path(self._state, path)]

    def _left_in_place(self, group: Sequence[Service], obstacle: str) -> list[Service]:
        """Return the group so that no further path is renamed. Replication that is already on stays on."""
        given = [self.given[service.name] for service in group]
        running = [old for s in group if (old := self._state.services.get(s.name)) and old.replicate]
        if not running or (settings := _settings(group)) is None:
            return [replace(service, replicate=None) for service in given]
        names = [service.name for service in running]
        if any(map(self._new_paths, given)):
            message = f"cannot add to the replicated data of {listed(names)}: {obstacle}"
            raise CommandError(ErrorCode.REFUSED, message, "nothing was deployed")
        return [_adopting(service, *settings) if service.name in names else service for service in given]


def _asks_for_replication(spec: Spec) -> bool:
    return any(service.replicate or replicates_by_default(service) for service in spec.services)


def _can_replicate(service: Service) -> bool:
    return service.mode is Mode.REPLICATED and service.runtime is RuntimeName.DOCKER


def _has_image_data(state: State, service: Service) -> bool:
    """Whether the image declares a volume that the file does not mount. ``resolve`` lists those in ``include_data``."""
    if service.is_job or service.schedule:
        return False
    before = state.services.get(service.name)
    return (
        not {mount.target for mount in service.mounts}.issuperset(service.include_data)
        or (before is not None and before.replicate is not None and not sources(before))
        or any(promise.has_anonymous_data for promise in state.promises if service_of(promise.slot) == service.name)
    )


def _carried_over(state: State, service: Service) -> Service:
    """Include the paths that any service has included before. They still hold data if replication is turned off."""
    before = state.services.get(service.name, Service(service.name))
    earlier = state.services.values() if _can_replicate(service) else ()
    included = {
        (host_path_of(m), m.read_only) for each in earlier for m in each.mounts if m.target in each.include_data
    }
    included -= {(host_path_of(mount), mount.read_only) for mount in _undecided(before)}
    kept = [mount for mount in _undecided(service) if (host_path_of(mount), mount.read_only) in included]
    own = (mount for mount in service.mounts if mount.target in service.include_data)
    carried = _including(replace(service, include_data=()), (*own, *kept))
    return (
        replace(carried, partition=Partition.HOLD) if kept and not (sources(service) or service.replicate) else carried
    )


def _host_mounts(service: Service) -> list[Mount]:
    """Return the mounts whose contents come from a path on the service's host."""
    local = (mount for mount in service.mounts if source_of(mount) not in service.same_everywhere)
    return [mount for mount in local if host_path_of(mount) and not (mount.read_only and mount.payload)]


def _undecided(service: Service) -> list[Mount]:
    return [m for m in _host_mounts(service) if m.target not in (*service.include_data, *service.exclude_data)]


def _written_paths(service: Service) -> list[str]:
    return list(filter(None, map(host_path_of, written_data(service))))


def _reads_around(mount: Mount, written: set[str]) -> bool:
    """Whether ``mount`` only reads a directory that has ``written`` data inside, but is not part of such data."""
    path = host_path_of(mount)
    is_reader = mount.read_only and not is_system_path(mount) and not any(is_within(path, outer) for outer in written)
    return is_reader and any(is_within(inner, path) for inner in written)


def _including(service: Service, mounts: Iterable[Mount]) -> Service:
    return replace(service, include_data=tuple(sorted({*service.include_data, *(mount.target for mount in mounts)})))


def _as_writers(services: Sequence[Service]) -> Spec:
    return Spec("", tuple(replace(service, partition=Partition.HOLD, group="") for service in services))


def _units(services: Sequence[Service]) -> dict[str, frozenset[str]]:
    """Map each service to those with which it shares data, a network namespace or an address."""
    shared = groups_of(required_ties(_as_writers(services)))
    return {service.name: shared.get(service.name, frozenset({service.name})) for service in services}


def _with_ties(service: Service, others: Sequence[Service]) -> Service:
    """Include the directories of which ``others`` mount a part. ``sharing`` then keeps those services together."""
    inner = [host_path_of(mount) for other in others for mount in _host_mounts(other)]
    paths = (mount for mount in written_data(service) if host_path_of(mount))
    return _including(service, (m for m in paths if any(is_within(path, host_path_of(m)) for path in inner)))


def _settings(group: Sequence[Service]) -> tuple[Replicate, Partition] | None:
    """Return the settings of the group's first replicated service, or else the top-level ones."""
    own = [(service.replicate, service.partition) for service in group]
    defaults = [(found.replicate, found.partition) for service in group if (found := service.data_defaults)]
    is_exempt = any(sources(each) and each.data_defaults and not replicates_by_default(each) for each in group)
    candidates = own if is_exempt else own + defaults
    return next(((replicate, partition) for replicate, partition in candidates if replicate), None)


def _adopting(service: Service, replicate: Replicate, partition: Partition) -> Service:
    """Return ``service`` with its group's settings, unless the file gives it others or exempts it."""
    if service.replicate or (service.data_defaults and not replicates_by_default(service)):
        return service
    return replace(service, replicate=replicate, partition=partition)


def _outside_the_store(cache: Service) -> Service:
    """A cache that is only tied to replicated services fails over with them, and starts empty."""
    targets = {mount.target for mount in written_data(cache)}.difference(cache.include_data)
    return as_cache(replace(cache, exclude_data=tuple(sorted(targets.union(cache.exclude_data)))))


def _reasons_to_hold(group: Sequence[Service]) -> Iterator[str]:
    if reason := uncopied_data(group):
        yield (
            f"{reason}; list it in x-gary.same_everywhere if all hosts see the same data in it, or in the service's "
            "x-gary.exclude_data to fail over without it"
        )
    if any(service.partition is Partition.FAILOVER for service in group) and (names := unfenced(group)):
        yield (
            f"the network_mode of {listed(names)} keeps Gary from cutting off a replaced host; use a private network, "
            "or run 'gary promote APP/SERVICE' when the host is lost"
        )
