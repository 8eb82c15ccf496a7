"""Track which disks stored a command's change when it was acknowledged. It must survive while one of them does."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from gary.core.access.trust.keys import KeyPair, node_id_of
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, Generation, NodeId
from gary.spec import FailureAction, Spec, from_json
from gary.storage.base import Table
from simulations.checkers.disk_records import DiskRecords, removed_instances
from simulations.checkers.expected import version_of
from simulations.host import Host
from simulations.operator_commands import IssuedCommand

_WEEK_S = 7 * 24 * 3600


@dataclass(frozen=True, slots=True)
class _Copy:
    """A host that stored a command's change. ``losses`` counts its disk's earlier data losses for deployment ``id``."""

    host: Host
    id: DeploymentId
    node: NodeId
    losses: int


@dataclass(slots=True)
class _Before:
    """The state of an application on all disks just before an operator command was issued."""

    ids: frozenset[DeploymentId]
    generations: frozenset[Generation]
    removed: frozenset[str]


class DurableCopies:
    """Observes operator commands, and records the disks that stored each acknowledged change."""

    def __init__(self, disk_log: DiskRecords) -> None:
        self._disk_log = disk_log
        self._names: dict[DeploymentId, str] = {}
        self._before: dict[IssuedCommand, _Before] = {}
        self._copies: dict[IssuedCommand, list[_Copy]] = {}
        self._instances: dict[IssuedCommand, frozenset[str]] = {}
        self._ignored: set[IssuedCommand] = set()

    def given(self, order: IssuedCommand) -> None:
        if order.app:
            ids = self._ids_named(order.app)
            states = [state for id in ids for host in self._hosts(id) if (state := self._disk_log.on_disk(host, id))]
            generations = frozenset(generation for state in states for generation in state.specs)
            self._before[order] = _Before(ids, generations, frozenset().union(*(state.removed for state in states)))

    def told(self, order: IssuedCommand) -> None:
        before = self._before.pop(order, None)
        if before is not None and order.is_acknowledged and order.operation in ("deploy", "scale", "remove"):
            copies = self._copies[order] = []
            instances: set[str] = set()
            for id in self._ids_named(order.app):
                for host in self._hosts(id):
                    stored = self._stored_instances(host, id, order, before)
                    instances |= stored
                    if stored:
                        copies.append(_Copy(host, id, _node_on(host), host.storage.losses_count(id)))
            self._instances[order] = frozenset(instances)
            if not copies and not order.was_deferred and not self._may_have_been_stored(order):
                self._ignored.add(order)

    def was_ignored(self, order: IssuedCommand) -> bool:
        """Whether the command was acknowledged although no disk had ever stored what it asked for."""
        return order in self._ignored

    def still_stored(self, order: IssuedCommand, expelled: Collection[NodeId]) -> bool:
        """Whether a host with the command's change has lost no data since, and is neither expelled nor forgotten."""
        return any(
            copy.host.storage.losses_count(copy.id) == copy.losses
            and copy.node not in expelled
            and not self._is_forgotten(copy)
            for copy in self._copies.get(order, ())
        )

    def _is_forgotten(self, copy: _Copy) -> bool:
        """Whether the other members have removed the node after a week without contact, and so refuse its changes."""
        if copy.host.clock_ahead_s < _WEEK_S:
            return False
        states = filter(None, (self._disk_log.on_disk(host, copy.id) for host in self._hosts(copy.id)))
        return any((member := state.members.get(copy.node)) and member.role is MemberRole.FORGOTTEN for state in states)

    def saw_change(self, order: IssuedCommand) -> bool:
        """Whether a disk stored the change that the command asked for, and no disk had it before the command."""
        return bool(self._instances.get(order))

    def share_instance(self, one: IssuedCommand, other: IssuedCommand) -> bool:
        """Whether two commands applied to the same instance of a deployment, as far as is known.

        Deploying on both sides of a partition creates two instances.
        """
        first, second = self._instances.get(one), self._instances.get(other)
        return not (first and second) or not first.isdisjoint(second)

    def _may_have_been_stored(self, order: IssuedCommand) -> bool:
        """Whether a disk has the requested state, or may have had it before a data loss, removal or compaction."""
        for id in self._ids_named(order.app):
            for host in self._hosts(id):
                state = self._disk_log.on_disk(host, id) or State()
                if host.storage.losses_count(id) or removed_instances(host, id) or state.removed or state.superseded:
                    return True
                if order.operation != "remove" and any(matches_command(order, spec) for spec in state.specs.values()):
                    return True
        return False

    def _stored_instances(self, host: Host, id: DeploymentId, order: IssuedCommand, before: _Before) -> set[str]:
        """Return the deployment instances for which the disk of ``host`` has newly stored the command's change."""
        state = self._disk_log.on_disk(host, id)
        if order.operation == "remove":
            removed = frozenset() if state is None else state.removed
            return {*removed, *removed_instances(host, id)} - before.removed
        news = (
            {} if state is None else {key: spec for key, spec in state.specs.items() if key not in before.generations}
        )
        return {generation.instance for generation, spec in news.items() if matches_command(order, spec)}

    def _ids_named(self, app: str) -> frozenset[DeploymentId]:
        """Return the IDs of the deployments named ``app``, in any cluster."""
        for id in self._disk_log.hosts.keys() - self._names.keys():
            states = (self._disk_log.on_disk(host, id) for host in self._hosts(id))
            name = next((state.name for state in states if state is not None and state.name), None)
            if name is not None:
                self._names[id] = name
        return frozenset(id for id, name in self._names.items() if name == app)

    def _hosts(self, id: DeploymentId) -> Collection[Host]:
        return self._disk_log.hosts[id].values()


def _node_on(host: Host) -> NodeId:
    """Return the node ID stored on the host's disk, or an empty string if there is none."""
    seed = host.storage.record(Table.NODE, "seed") or b""
    return node_id_of(KeyPair(seed).public) if seed else ""


def matches_command(order: IssuedCommand, spec: Spec, rolled_back: Collection[str] = ()) -> bool:
    """Whether ``spec`` matches what the deploy or scale command ``order`` asked for.

    The rolled-back services in ``rolled_back`` may have another version, if the command allows automatic rollback.
    """
    services = {service.name: service for service in spec.services}
    if order.operation == "scale":
        sizes = order.arguments["services"]
        return all(services[name].replicas == size for name, size in sizes.items() if name in services)
    ordered = from_json(order.arguments["spec"])
    if ordered.value != spec.value:
        return False
    wanted = {service.name: service for service in ordered.services}
    may_roll_back = {
        name for name, service in wanted.items() if service.update.failure_action is FailureAction.ROLLBACK
    }
    excused = may_roll_back.intersection(rolled_back)
    return services.keys() == wanted.keys() and all(
        services[name].replicas == service.replicas
        and (version_of(services[name]) == version_of(service) or name in excused)
        for name, service in wanted.items()
    )
