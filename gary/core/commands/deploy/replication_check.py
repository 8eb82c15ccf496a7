"""The checks and messages of ``gary deploy`` about replicated data. No IO."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.core.commands.deploy.warnings import bound_services
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import replica_with_same_paths, replicated_slots
from gary.core.deployments.scheduling.data_affinity import declares_data
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.data_mounts import OmittedMount, data_mounts, omitted_mounts, uncopied_data
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import Profile
from gary.core.replication.failover.protocol import VOTERS_MIN
from gary.core.replication.prediction import Obstacle, planned_obstacle
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, service_of
from gary.spec import Partition, Service, Spec, has_home
from gary.spec.caches import is_cache
from gary.spec.host_data import group_name, is_within
from gary.spec.replication_faults import replicated_groups, unfenced
from gary.spec.ties import sharing
from gary.text.shell_commands import shell_command
from gary.volumes.base import DataKind, DataMount

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import HostLossRow


class HostLoss(StrEnum):
    """What happens to a stateful service when the host with its data is lost."""

    CACHE = "cache"
    FAILS_OVER = "fails_over"
    NEEDS_PROMOTE = "needs_promote"
    NO_OTHER_HOST = "no_other_host"
    NOT_REPLICATED = "not_replicated"
    WAITS = "waits"


def participants(profiles: Iterable[Profile | None]) -> list[AvailableResources]:
    """Return the resources of the nodes that could keep a copy or vote, which are those that take work."""
    return [each.room for each in profiles if each and each.room.accepting]


def check_failover_possible(old: Spec | None, new: Spec, rooms: Sequence[AvailableResources]) -> None:
    """Raise ``CommandError`` if ``new`` turns on failover for a group, and ``rooms`` are too few for its voters."""
    before = _failover_services(() if old is None else old.services)
    groups = (_failover_services(group) for group in replicated_groups(new))
    added = sorted(name for names in groups if names.isdisjoint(before) for name in names)
    if added and len(rooms) < VOTERS_MIN:
        available = f"only {listed(sorted(room.name for room in rooms))}" if rooms else "no node"
        message = (
            f"cannot use partition: failover for {listed(added)}: it needs {VOTERS_MIN} nodes, so that a majority can "
            f"tell a failed host from a broken link, but {available} can take part"
        )
        hint = (
            "add nodes that are up and not drained; "
            "a small machine is enough with 'gary setup --voter HOST'; "
            "or use partition: hold, and run 'gary promote APP/SERVICE' when a host is lost"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)


def check_separate_homes(state: State, new: Spec) -> None:
    """Raise ``CommandError`` if ``new`` turns replication on or off for two replicas that have the same home."""
    for service in filter(has_home, new.services):
        old = state.services.get(service.name)
        is_changed = old is not None and (old.replicate is None) != (service.replicate is None)
        for slot in (f"{service.name}/{index}" for index in range(2, service.replicas + 1) if is_changed):
            is_still_replicated = service.replicate is not None and slot in replicated_slots(state)
            other = replica_with_same_paths(state, (slot, *slots_on_same_host(state, slot)))
            if other and not is_still_replicated:
                message = (
                    f"cannot turn replication {'off' if service.replicate is None else 'on'} for {service.name}: "
                    f"{other} and {slot} have the same host, where replicas share their ordinary volumes"
                )
                hint = shell_command("first reduce the replicas, or run: gary move {}/{}", state.name, slot)
                raise CommandError(ErrorCode.REFUSED, message, hint)


def check_exclusions(old: Spec | None, new: Spec) -> None:
    """Raise ``CommandError`` if ``new`` excludes data that would stay in replicated storage, out of its reach."""
    replicated = _replicated(old)
    for service in (service for group in replicated_groups(new) for service in group):
        for _, name in (place_of(new.name, mount) for mount in service.mounts if mount.target in service.exclude_data):
            if any(is_within(name, outer.name) for outer in replicated):
                message = f"cannot exclude {name} of {service.name}: its data is in replicated storage"
                hint = "first deploy with 'replicate: false' and no failover, which puts the data back; then undo that"
                raise CommandError(ErrorCode.REFUSED, message, hint)


def _failover_services(services: Iterable[Service]) -> set[str]:
    return {service.name for service in services if service.partition is Partition.FAILOVER}


def host_loss(spec: Spec, rooms: Sequence[AvailableResources], waiting: Collection[str]) -> list[HostLossRow]:
    """Return the ``HostLoss`` of each stateful service, for the deploy's response. ``waiting``: see ``Coverage``."""
    groups = {service.name: group for group in replicated_groups(spec) for service in group}
    voting, tied = [room.node for room in rooms], sharing(spec)
    bound = {*bound_services(spec, rooms), *(other for name in waiting for other in tied.get(name, ()))}

    def row(service: Service) -> HostLossRow:
        if service.name in waiting or uncopied_data(groups.get(service.name, ())):
            return {"service": service.name, "outcome": HostLoss.WAITS.value}
        if is_cache(service):
            outcome = HostLoss.WAITS if service.name in bound else HostLoss.CACHE
            return {"service": service.name, "outcome": outcome.value}
        if service.replicate is None:
            return {"service": service.name, "outcome": HostLoss.NOT_REPLICATED.value}
        group = groups[service.name]
        hosts = [room.node for room in rooms if all(is_suitable(each, room, is_running_there=False) for each in group)]
        if (obstacle := planned_obstacle(service.partition, hosts, voting)) is Obstacle.NO_COPY:
            return {"service": service.name, "outcome": HostLoss.NO_OTHER_HOST.value}
        if obstacle is None:
            return {"service": service.name, "outcome": HostLoss.FAILS_OVER.value}
        if unfenced(group):
            return {"service": service.name, "outcome": HostLoss.NEEDS_PROMOTE.value, "lacks": "private_network"}
        if planned_obstacle(Partition.FAILOVER, hosts, voting) is not None:
            return {"service": service.name, "outcome": HostLoss.NEEDS_PROMOTE.value, "lacks": "third_node"}
        return {"service": service.name, "outcome": HostLoss.NEEDS_PROMOTE.value}

    running = (each for each in spec.services if each.replicas)
    stateful = (each for each in running if declares_data(each) or is_cache(each) or each.name in waiting)
    return list(map(row, stateful))


def failing_over(rows: Sequence[HostLossRow]) -> list[str]:
    """Return the services that fail over, according to the result of ``host_loss``."""
    return [row["service"] for row in rows if row["outcome"] == HostLoss.FAILS_OVER]


def newly_replicated(old: Spec | None, new: Spec) -> list[tuple[Service, ...]]:
    """Return the sets of services whose data ``new`` begins to replicate together."""
    before = [set(map(group_name, group)) for group in _writers(old)]
    return [group for group in _writers(new) if set(map(group_name, group)) not in before]


def replication_notes(old: Spec | None, new: Spec) -> list[str]:
    """Return a note for each change to which data is replicated."""
    running = {service.name: service for service in old.services} if old else {}
    notes = []
    for group in newly_replicated(old, new):
        existing = [running[service.name] for service in group if service.name in running]
        names = listed(_names(group))
        if any(service.replicate is not None for service in existing):
            notes.append(f"replication begins again for {names}, because the data has other writers now: one restart")
        elif existing:
            notes.append(
                f"replication is turned on for {names}: one restart, while the data is copied to replicated storage; "
                "the original is set aside"
            )
    unreplicated = (service for service in new.services if service.replicate is None and service.name in running)
    if ended := [service.name for service in unreplicated if running[service.name].replicate is not None]:
        notes.append(
            f"replication is turned off for {listed(ended)}: one restart, while the data is copied back to ordinary "
            "volumes and paths; anything that is there is set aside"
        )
    before = _replicated(old)
    notes += [
        f"{mount.name} of {service_of(mount.slot)} moves into replicated storage, and what a host has at that path is "
        "renamed; if other programs use it there, list it in x-gary.exclude_data"
        for mount in _replicated(new)
        if mount.kind is DataKind.PATH and not any(is_within(mount.name, outer.name) for outer in before)
    ]
    return notes + [_omission(mount) for mount in _newly_omitted(old, new)]


def replication_warnings(spec: Spec) -> list[str]:
    """Return a warning for each way in which a service could have two writers despite its settings."""
    fenced = (service for group in replicated_groups(spec) if _failover_services(group) for service in group)
    return [
        f"{service.name} may change its network addresses, and can then keep serving after a failover; "
        f"remove {'privileged' if service.privileged else 'NET_ADMIN'} if it is not needed"
        for service in fenced
        if service.may_configure_network
    ]


def _writers(spec: Spec | None) -> Iterator[tuple[Service, ...]]:
    for group in () if spec is None else replicated_groups(spec):
        yield tuple(service for service in group if service.replicate is not None)


def _names(services: Iterable[Service]) -> list[str]:
    return [service.name for service in services]


def _replicated(spec: Spec | None) -> tuple[DataMount, ...]:
    slots = [f"{service.name}/1" for group in _writers(spec) for service in group]
    return data_mounts(State(specs={Generation("", 0, "0"): spec}), slots) if spec and slots else ()


def _omitted(spec: Spec) -> tuple[OmittedMount, ...]:
    slots = [f"{service.name}/1" for service in spec.services if service.replicate is not None]
    return omitted_mounts(State(specs={Generation("", 0, "0"): spec}), slots) if slots else ()


def _newly_omitted(old: Spec | None, new: Spec) -> list[OmittedMount]:
    before = () if old is None else _omitted(old)
    return [mount for mount in _omitted(new) if mount not in before]


def _omission(mount: OmittedMount) -> str:
    return f"{mount.name} of {service_of(mount.slot)} is not replicated: {mount.reason}"
