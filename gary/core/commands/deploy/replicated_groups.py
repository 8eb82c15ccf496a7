"""Decide at deploy time which replicated services form one group, and record that in ``Service.group``. No IO.

A *unit* is the services that must be a group anyway, because they are tied (see ``gary.spec.ties``). A
unit that begins to be replicated joins the first group that is like it, unless that would restart the group or separate
a service from its data. It stays there until ``x-gary.group`` names another group, or an edit gives it other settings
or several replicas.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import product

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.coverage import Coverage, plan_coverage
from gary.core.commands.volumes.mounts.hosts import Hosts
from gary.core.commands.volumes.mounts.initial_contents import capacity_after
from gary.core.commands.volumes.mounts.path_owners import PathOwners
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.scheduling.data_affinity import are_counterparts
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.deployments.volumes.data_places import where, with_retained
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, service_of
from gary.spec import Service, Spec
from gary.spec.host_data import EMPTY, group_name, host_path_of, source_of, written_data
from gary.spec.replication_faults import replicated_groups as groups_of
from gary.spec.replication_faults import replication_faults, unfenced, units_of, with_groups
from gary.spec.ties import groups_of as tied_groups
from gary.spec.ties import required_ties

Services = Sequence[Service]


def plan_replication(state: State, spec: Spec, hosts: Hosts, found: PathSearchResult) -> tuple[Coverage, list[str]]:
    """Decide what replication covers, and then the groups. Return that with notes. Raises ``CommandError``."""
    coverage = plan_coverage(state, spec, PathOwners(found, (*hosts.rooms, *hosts.other_rooms)))
    spec, notes = plan_groups(state, coverage.spec, hosts, found, coverage.waiting)
    return replace(coverage, spec=spec), notes


def plan_groups(
    state: State, given: Spec, hosts: Hosts, found: PathSearchResult, waiting: Collection[str] = ()
) -> tuple[Spec, list[str]]:
    """Return ``given`` with its groups, and notes about them. Raises ``CommandError`` if a named group is invalid.

    ``waiting``: the services that cannot fail over as their file asks.
    """
    if not any(service.replicate for service in given.services):
        return given, []
    state = with_retained(state, hosts.retained, hosts.node)
    may_join = bool(hosts.retained) or len(hosts.owners) < 2  # Otherwise it is unknown which host has which data.
    named = {service.name for unit in units_of(given) if any(each.group for each in _writers(unit)) for service in unit}
    for fault in replication_faults(given):
        raise CommandError(ErrorCode.REFUSED, f"{'.'.join(fault.keys)}: {fault.reason}", fault.hint)
    spec = _with_earlier_groups(given, _recorded(state, given, named))
    planner = _Planner(state, hosts, found, waiting)
    settled = {name for name, service in state.services.items() if service.replicate} | planner.with_stores(spec)
    new = [unit for unit in units_of(spec) if (settled | named).isdisjoint(_names(unit))]
    unplaced = {name for unit in new for name in _names(unit)}
    for unit in new:
        placed = (group for group in groups_of(spec) if unplaced.isdisjoint(_names(group)) and may_join)
        joined = (planner.joined(spec, unit, group, named) for group in placed)
        spec = next(filter(None, joined), spec)
        unplaced.difference_update(_names(unit))
    spec = _with_ties_named(spec, settled)
    return spec, list(planner.notes(spec, named))


def _with_ties_named(spec: Spec, settled: Collection[str]) -> Spec:
    """Give one name to each group that only optional ties hold together, so that every version derives the same ID."""
    required = tied_groups(required_ties(spec))
    for writers in map(_writers, groups_of(spec)):
        if not required.get(writers[0].name, {writers[0].name}) >= set(_names(writers)):
            first = min(writers, key=lambda service: service.name not in settled)
            others = (service for service in writers if group_name(service) != group_name(first))
            spec = with_groups(spec, {service.name: group_name(first) for service in others})
    return spec


def _with_earlier_groups(spec: Spec, recorded: Mapping[str, str]) -> Spec:
    """Return ``spec`` with each unit in its ``recorded`` group if it still fits. Those that leave one stay together."""
    if not any(replication_faults(unchanged := with_groups(spec, recorded))):
        return unchanged
    successors: defaultdict[str, list[str]] = defaultdict(list)
    for unit in units_of(spec):
        groups = {name: recorded[name] for name in _names(unit) if name in recorded}
        left = successors[min(groups.values(), default="")]
        choices = (with_groups(spec, each) for each in (groups, *(dict.fromkeys(groups, name) for name in left)))
        if fitting := next((each for each in choices if not any(replication_faults(each))), None):
            spec = fitting
        else:
            left.append(group_name(_writers(unit)[0]))
    return spec


def _recorded(state: State, spec: Spec, named: Collection[str]) -> dict[str, str]:
    """Return the groups that earlier deploys have decided, for the services whose group the file does not name.

    A group that loses the service after which it is named takes the name of another member. A new writer of a group's
    data gets that group's name, so that the group keeps its ID and its snapshots.
    """
    before = {name: service for name, service in state.services.items() if service.replicate}
    staying = before.keys() & {service.name for service in _writers(spec.services) if service.name not in named}
    recorded: dict[str, str] = {}
    for unit in units_of(spec):
        for name in sorted(staying.intersection(_names(unit))):
            group = before[name].group
            if group in before.keys() - staying:
                group = min(staying & state.data.sharing[name])
            recorded |= {name: group} | {other: group or name for other in _names(unit) if other not in before}
        for group in sorted({each.group for each in _writers(unit) if each.group and each.name in before}):
            unnamed = (each.name for each in _writers(unit) if not each.group)
            recorded |= {name: group for name in unnamed if name not in before or before[name].group == group}
    return recorded


class _Planner:
    def __init__(self, state: State, hosts: Hosts, found: PathSearchResult, waiting: Collection[str]) -> None:
        self._state = state
        self._hosts = hosts
        self._found = found
        self._waiting = waiting

    def _after(self, spec: Spec) -> State:
        return replace(self._state, specs={Generation("", 0, "0"): spec})

    def with_stores(self, spec: Spec) -> set[str]:
        """Return the services that have their own group in the stores of a removed deployment."""
        groups = replicated_groups(self._after(spec)).values()
        return {service_of(slot) for group in groups if group.id in self._hosts.stores for slot in group.writers}

    def joined(self, spec: Spec, unit: Services, group: Services, named: Collection[str]) -> Spec | None:
        """Return ``spec`` with ``unit`` in ``group``, or None if it must stay apart."""
        founder = next((service for service in _writers(group) if service.name not in named), None)
        if founder is None or self._why_apart(spec, unit, group):
            return None
        both, before = (*unit, *group), self._after(spec)
        places = set(self._places(before, both))
        if len(places) > 1 or not all(nodes & self._fitting(both) for nodes in places):
            return None
        joined = with_groups(spec, dict.fromkeys(_names(unit), group_name(founder)))
        running = {id for id in replicated_groups(before) if is_replicating(before, id)}
        return joined if running <= replicated_groups(self._after(joined)).keys() else None

    def _why_apart(self, spec: Spec, one: Services, other: Services) -> str:
        """Return why two sets of services ask for different things, or would fail over worse together; empty if not."""
        both, first = (*one, *other), _writers(one)[0]
        assert first.replicate is not None
        if any(each.replicas != 1 for each in _writers(both)):
            return "a service with several replicas joins no other"
        if any((each.replicate, each.partition) != (first.replicate, first.partition) for each in _writers(both)):
            return "their replicate or partition differ; one group needs the same settings"
        if _placement(one) != _placement(other):
            return "their constraints or placement preferences differ; one group needs the same ones"
        if any(are_counterparts(a, b) for a, b in product(_writers(one), _writers(other))):
            return "they look like servers of the same kind; if they are not, give both the same x-gary.group"
        hosts_needed = min(1 + first.replicate.copies, max(1, len(self._fitting(one)), len(self._fitting(other))))
        if len(self._fitting(both)) < hosts_needed:
            return "too few hosts could run both; compare their reservations and published ports"
        if self._waits_for_host(spec, both):
            return "the mounts or the network of one could keep both waiting for their host"
        return ""

    def _waits_for_host(self, spec: Spec, services: Services) -> bool:
        """An external volume counts, because a deploy does not know which host has it."""
        return bool(
            any(service.name in self._waiting for service in services)
            or any(mount.is_external for service in services for mount in written_data(service))
            or unfenced(services)
            or data_left_behind(self._after(spec), [f"{service.name}/1" for service in services])
        )

    def _fitting(self, services: Services) -> set[NodeId]:
        replicas = [service for service in services for _ in range(service.replicas)]
        return {room.node for room in self._hosts.capacities if capacity_after(replicas, room)}

    def _places(self, state: State, services: Services) -> Iterator[frozenset[NodeId]]:
        """Yield the hosts that have each piece of the services' data, as far as it exists."""
        for service in services:
            yield from (frozenset((node,)) for node in where(state, f"{service.name}/1"))
            for mount in written_data(service):
                imprints = self._found.imprints.get(mount.beside or host_path_of(mount), {})
                having = frozenset(node for node, imprint in imprints.items() if imprint != EMPTY)
                if having and not state.data.locations.claims_to((source_of(mount),), "1"):
                    yield having

    def notes(self, spec: Spec, named: Collection[str]) -> Iterator[str]:
        """Yield a note for each group that is new, or that could join another one."""
        before = [_names(group) for group in groups_of(self._state.spec)] if self._state.spec else []
        groups, units = groups_of(spec), [_names(unit) for unit in units_of(spec)]
        chosen = [group for group in groups if not set(_names(group)) <= set(named)]
        for group in groups:
            names = _names(group)
            earlier = chosen[: chosen.index(group)] if group in chosen else []
            alike = next((other for other in earlier if not self._why_apart(spec, group, other)), None)
            if names not in before and names not in units:
                yield f"{listed(names)} are one group: they run on one host, fail over together and share each snapshot"
            if alike is not None:
                yield (
                    f"{_separately(group, alike)}; to join them with one restart, "
                    "bring them to one host with "
                    f"'gary move', and set x-gary.group: {group_name(_writers(alike)[0])} on {listed(names)}"
                )
            elif earlier and names not in before:
                yield f"{_separately(group, earlier[0])}, because {self._why_apart(spec, group, earlier[0])}"


def _separately(group: Services, other: Services) -> str:
    return (
        f"the data of {listed(_names(group))} can fail over separately from that of {listed(_names(other))}, and to "
        "another moment"
    )


def _placement(services: Services) -> set[object]:
    return {rule for service in services for rule in (*service.constraints, *service.spread)}


def _writers(services: Services) -> list[Service]:
    return [service for service in services if service.replicate is not None]


def _names(services: Services) -> list[str]:
    return [service.name for service in _writers(services)]
