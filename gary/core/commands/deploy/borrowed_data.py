"""Plan a deploy around the volumes and paths that other applications use too, or refuse it. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NoReturn

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.carry_over import former_sources, with_sources
from gary.core.commands.volumes.mounts.existing_data import planned_nodes, replicas_by_services, why_apart
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.borrowed_data import (
    NamedData,
    lender_name,
    loan_of,
    loan_records,
    named_data,
    node_of,
    nodes_of_other_data,
)
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.volumes.data_users import DataUse
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, Generation, NodeId, service_of
from gary.spec import Spec

_OWN_COPY = "if each host has its own on purpose, list it in x-gary.same_everywhere"


def sought_users(state: State, spec: Spec) -> dict[str, bool]:
    """Return the data whose other users matter, and for each whether it can be on a host that is no member."""
    before, original = named_data(state.spec), original_of(state)
    return {
        name: old is None or not old.is_lasting or data.is_replicated > old.is_replicated
        for name, data in named_data(spec).items()
        if (old := before.get(name)) is None
        or data.is_replicated > old.is_replicated
        or (original and data.writers and not old.writers)
        or (data.is_explicit and data.may_be_borrowed and not loan_of(state, data))
    }


def original_of(state: State) -> str:
    """Return the name of the application from whose backup this one was restored, if any."""
    return state.original or (state.spec.copy_of if state.spec else "")


@dataclass(frozen=True, slots=True)
class OtherUsers:
    """The ``uses`` of each name by other applications. ``original``: the ID for ``original_of``."""

    id: DeploymentId
    original: DeploymentId
    state: State
    hosts: Hosts
    uses: Mapping[str, Sequence[DataUse]]
    clock: int

    def check_apart_from_original(self, spec: Spec) -> None:
        """The original's file may name a path or a volume of which its duplicate has got a copy."""
        if not self.original:
            return
        state = self.state
        for name, data in named_data(with_sources(spec, former_sources(state, spec), state.spec)).items():
            if data.writers and any(use.writes and use.deployment == self.original for use in self.uses.get(name, ())):
                hint = f"mount its restored data instead, which is in {listed(sorted(named_data(state.spec)))}"
                self._refuse(state, f"it would write to {name}, the live data of {original_of(state)}", hint)

    def plan_loans(self, spec: Spec, plan: MountPlan, compose: NodeId) -> Iterator[VolumeClaim]:
        """Send the users of another application's data to its host. ``compose``: the node of a take-over."""
        for coming, data in self._shared(spec):
            if not data.may_be_borrowed or (lender := self._lender(coming, data)) is None:
                continue
            if compose in ("", lender.node):
                name = lender_name(lender.deployment, lender.index)
                yield from loan_records(coming, data, name, lender.node, self.clock)
                plan.notes.append(
                    f"another application writes {data.name} on {self.hosts.name(lender.node)}, so its users run there "
                    "and follow that application"
                )

    def plan_lending(self, spec: Spec, plan: MountPlan) -> None:
        """Begin to write new data where other applications already read it. ``spec`` has its planned mounts."""
        borrowed = {each.name for each in plan.locations if each.lender}
        for coming, data in self._shared(spec):
            uses = [use for use in self.uses[data.name] if use.is_inside and use.node and not use.is_replicated]
            if data.is_replicated:
                self._check_unshared(coming, data, uses)
            elif data.is_lasting and self._is_new(data) and data.key not in borrowed:
                readers = sorted({use.node for use in uses if not use.is_lasting and not use.lender})
                self._join_readers(with_locations(coming, plan.locations), data, readers, plan)

    def _shared(self, spec: Spec) -> Iterator[tuple[State, NamedData]]:
        if any(self.uses.values()):
            coming = replace(self.state, specs={Generation("", 0, "0"): spec}, groups=())
            yield from ((coming, data) for name, data in named_data(spec).items() if self.uses.get(name))

    def _is_new(self, data: NamedData) -> bool:
        return data.name not in named_data(self.state.spec)

    def _reaches(self, coming: State, data: NamedData, node: NodeId) -> bool:
        return self.hosts.can_run(data.services, node) and nodes_of_other_data(coming, data) <= {node}

    def _lender(self, coming: State, data: NamedData) -> DataUse | None:
        """On another host, the same path is often other data. So a path that is out of reach is no error."""
        writers = [use for use in self.uses[data.name] if use.writes and use.covers and use.node]
        followed = {self.id, *(use.deployment for use in writers)}
        writers = [use for use in writers if use.lender not in followed and (use.is_lasting or not data.writers)]
        if data.is_lasting:
            writers = self._with_same_data(coming, data, writers)
        reachable = {use.node: use for use in reversed(writers) if self._reaches(coming, data, use.node)}
        if not self._is_new(data) and data.is_path:
            reachable = {node: use for node, use in reachable.items() if not use.is_replicated}
        if any(use.is_replicated for use in reachable.values()):
            hint = f"put both services into one application, or list {data.name} in that one's x-gary.exclude_data"
            self._refuse(coming, f"another application has {data.name} in its replicated storage", hint)
        if len(reachable) == 1:
            return next(iter(reachable.values()))
        if len(reachable) > 1 and self._is_new(data):
            cause = f"other applications write {data.name} on {self.hosts.named(list(reachable))}"
            hint = f"choose one with the constraint 'node.hostname == HOST' in {data.services[0].name}; {_OWN_COPY}"
            self._refuse(coming, cause, hint)
        for use in () if reachable else writers:
            is_on_old_copy = any(self._reaches(coming, data, node) for node in use.former)
            if is_on_old_copy or (self._is_new(data) and not data.is_path):
                self._check_may_be_apart(coming, data, "writes", use.node)
        return None

    def _with_same_data(self, coming: State, data: NamedData, writers: Sequence[DataUse]) -> list[DataUse]:
        """Return the ``writers`` that a writing service can join without leaving writes of its own behind."""
        retained = {*self.hosts.owners, *(home.node or self.hosts.node for home in self.hosts.retained)}
        own = {node} if (node := node_of(coming, data)) else retained
        ordinary = [use for use in writers if not use.is_replicated]  # ``data_choice`` refuses the others.
        for use in (each for each in ordinary if own.intersection(each.former)):
            if not self.hosts.allows_new_data:
                old, new = self.hosts.named(sorted(own.intersection(use.former))), self.hosts.name(use.node)
                cause = f"it has written {data.name} on {old}, and another application has moved that data to {new}"
                hint = f"to continue with the data on {new}, add --new-data, which deletes nothing; {_OWN_COPY}"
                self._refuse(coming, cause, hint)
        return [use for use in ordinary if not own or own.intersection((use.node, *use.former))]

    def _join_readers(self, coming: State, data: NamedData, readers: Sequence[NodeId], plan: MountPlan) -> None:
        for groups in replicas_by_services(coming) if readers else ():
            if data.writers[0].name not in map(service_of, groups[0]):
                continue
            services = [coming.services[service_of(slot)] for slot in groups[0]]
            used = planned_nodes(coming, groups, plan)
            node = next((each for each in readers if self.hosts.can_run(services, each)), "")
            if node and not used and not self.hosts.have_homes:
                plan.homes |= {slot: node for slot in groups[0] if coming.data.has_data(slot)}
                plan.notes.append(f"another application uses {data.name} on {self.hosts.name(node)}, so it goes there")
            elif used.isdisjoint(readers) and not data.is_path and not self.hosts.have_homes:
                self._check_may_be_apart(coming, data, "uses", readers[0])

    def _check_may_be_apart(self, coming: State, data: NamedData, verb: str, node: NodeId) -> None:
        reason = why_apart(data.services, [node], self.hosts)
        cause = f"another application {verb} {data.name} on {self.hosts.name(node)}, but {reason}"
        self.hosts.check_may_start_without(coming.name, cause, "let it run there, or bring both to one host first")

    def _check_unshared(self, coming: State, data: NamedData, uses: Sequence[DataUse]) -> None:
        """Replicated data is mounted only into the application's own containers."""
        own = node_of(coming, data)
        for use in uses:
            is_beside = use.node == own if own else self.hosts.can_run(data.services, use.node)
            if use.lender == self.id or is_beside:
                cause = f"another application on {self.hosts.name(use.node)} would lose {data.name} to replication"
                hint = "put both services into one application, or list the mount in the service's x-gary.exclude_data"
                self._refuse(coming, cause, hint)

    def _refuse(self, coming: State, cause: str, hint: str) -> NoReturn:
        raise CommandError(ErrorCode.CONFLICT, f"cannot deploy {coming.name}: {cause}", hint)
