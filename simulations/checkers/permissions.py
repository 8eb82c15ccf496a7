"""Match each operator command to the one start of a replicated slot that it permits."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from gary.core.io.snapshot_requests import SnapshotRequest, StartFromSnapshot
from gary.core.replication.failover.records import read_snapshot, short_id
from gary.model.identity import DeploymentId, Slot, service_of
from simulations.checkers.expected import colocated_slots
from simulations.checkers.replicated_writes import ReplicatedWrites, Writer, Writes, writes_in
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand

PROMOTION_S: Final = 120.0
"""A promotion has failed if its target has not begun to use a snapshot after this time."""
_REPLACING: Final = ("promote", "release", "restore_snapshot")


class Permissions:
    """A command permits one start of each slot in the group that it names.

    - ``promote``, ``release`` and ``move`` permit a start on their target, or on any host if they name none.
    - ``restore_snapshot`` permits a start from its snapshot.
    - ``drain`` and ``leave`` permit a start in place of their host.

    A target may fail before it serves. So a start elsewhere counts too, if it has the data that the target had chosen.
    """

    def __init__(self, cluster: Cluster, writes: ReplicatedWrites, orders: CommandLog) -> None:
        self._cluster = cluster
        self._writes = writes
        self._orders = orders
        self._chosen: dict[IssuedCommand, Writes] = {}
        self._used: set[tuple[IssuedCommand, DeploymentId, Slot]] = set()
        cluster.transfer_service.stores.watch(self._note_chosen_data)

    def commands(self, app: str) -> Iterator[IssuedCommand]:
        """Yield the commands for ``app`` or for hosts that may have had an effect."""
        return (order for order in self._orders.given if order.app in ("", app) and not order.is_rejected)

    def use(self, writer: Writer, before: Writer) -> list[IssuedCommand]:
        """Return the commands that permit ``writer`` to follow ``before``. They permit no later start of the slot."""
        unused = (o for o in self.commands(writer.request.application) if (o, *writer.slot) not in self._used)
        found = [order for order in unused if self._permits(order, writer, before)]
        self._used.update((order, *writer.slot) for order in found)
        return found

    def _permits(self, order: IssuedCommand, writer: Writer, before: Writer) -> bool:
        has_moved = writer.host is not before.host
        if order.operation in ("drain", "leave"):
            named = order.arguments.get("node") or order.host
            return has_moved and named in (before.node, before.host.name)
        if order.operation not in (*_REPLACING, "move") or not _names(order, writer.host, *writer.slot):
            return False
        if order in self._chosen and self._starts_from(writer, self._chosen[order]):
            return True
        if order.operation == "restore_snapshot" or self._has_failed(order):
            return False
        if target := _target(order):
            return target == writer.host.name
        return has_moved or self._writes.lost_s(before.had, writer.had) > 0

    def _has_failed(self, order: IssuedCommand) -> bool:
        is_late = self._cluster.clock.now > order.at_s + PROMOTION_S
        return order.operation == "promote" and is_late and order not in self._chosen

    def _starts_from(self, writer: Writer, snapshot: Writes) -> bool:
        chosen = {run: until_s for run, until_s in snapshot.items() if run.slot == writer.run.slot}
        had = {run: until_s for run, until_s in writer.had.items() if run != writer.run}
        return not self._writes.lost_s(chosen, had) and not self._writes.lost_s(had, chosen)

    def _note_chosen_data(self, host: Host, request: SnapshotRequest) -> None:
        if not isinstance(request, StartFromSnapshot):
            return
        store = request.store
        snapshot, tree = host.data.stores[store].snapshots[request.name]
        for order in self.commands(store.application):
            if order.operation == "restore_snapshot":
                is_its_own = order.arguments["id"] == short_id(read_snapshot(snapshot).position)
            else:
                is_its_own = order.operation in _REPLACING and _target(order) in ("", host.name)
            if is_its_own and not self._has_failed(order) and _names(order, host, store.deployment, store.name):
                self._chosen.setdefault(order, writes_in(tree.contents.values()))


def accepts_loss(order: IssuedCommand) -> bool:
    """Whether the start that ``order`` permits may lack writes."""
    return order.operation in _REPLACING or bool(order.arguments.get("abandon_data"))


def accepts_two_homes(order: IssuedCommand) -> bool:
    """Whether the old home may continue beside the start that ``order`` permits."""
    return order.operation == "release" or bool(order.arguments.get("force") or order.arguments.get("abandon_data"))


def _target(order: IssuedCommand) -> str:
    """Return the name of the host that the operator has asked for or was told, or an empty string."""
    return str(order.arguments.get("to") or order.reply.get("to") or "")


def _names(order: IssuedCommand, host: Host, id: DeploymentId, slot: Slot) -> bool:
    """Whether ``order`` names ``slot``, or a slot that shares its data in a spec that ``host`` knows."""
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    specs = () if deployment is None else filter(None, deployment.state.specs.values())
    group = {slot, *(other for spec in specs for other in colocated_slots(spec, slot))}
    return slot in order.reply.get("slots", ()) or order.arguments["slot"] in {*group, *map(service_of, group)}
