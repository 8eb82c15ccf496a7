"""Check that promises, specs and removals are written to disk before another node or the user sees them (rule 3)."""

from __future__ import annotations

from gary.core.deployments.documents.promises import PromiseState
from gary.core.io.effects import CreateContainer, Effect, StartContainer
from gary.core.messaging.messages import Invitation, LedgerStatements, Message, Snapshot, Sync
from gary.model.identity import ONE_OFF_INDEX, DeploymentId, Slot
from gary.storage.base import Table
from gossip import Lane, Send
from gossip.transport import GUEST
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords, checksum_of
from simulations.checkers.frames import changes_of, messages
from simulations.cluster import Cluster
from simulations.host import Host


class Durability(Checker):
    """Checks that a host sends only changes stored on its disk, and starts containers only for stored promises."""

    name = "durability"
    about = "a node writes a change to disk before it sends the change or acts on it"
    watches = (Send, CreateContainer, StartContainer)

    def __init__(self, disk_log: DiskRecords) -> None:
        super().__init__()
        self._disk_log = disk_log

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, Send):
            if effect.lane is Lane.BULK and not effect.peer.node.startswith(GUEST):
                for message in messages(effect.frame):
                    self._check_message(cluster, host, message)
        elif isinstance(effect, CreateContainer | StartContainer):
            self._check_start(cluster, host, effect.request.labels.deployment, effect.request.labels.slot)

    def _check_message(self, cluster: Cluster, host: Host, message: Message) -> None:
        match message:
            case Invitation(_, id) | Snapshot(id) | Sync(id):
                durable = self._disk_log.durable.get((host.name, id), set())
                unwritten = sum(checksum_of(change) not in durable for change in changes_of(message))
                if unwritten:
                    self.found(cluster, f"{host.name} sent {unwritten} document changes before writing them to disk")
            case LedgerStatements(statements):
                unstored = set(statements) - set(host.storage.load().records[Table.TRUST].values())
                if unstored:
                    self.found(
                        cluster, f"{host.name} sent {len(unstored)} trust ledger entries before writing them to disk"
                    )
            case _:
                pass

    def _check_start(self, cluster: Cluster, host: Host, id: DeploymentId, slot: Slot) -> None:
        if slot.endswith(f"/{ONE_OFF_INDEX}"):
            return  # A one-off container is no replica, and has no promise.
        state = self._disk_log.on_disk(host, id)
        mine = None if state is None else state.promise(host.node, slot)
        if mine is None or mine.state is PromiseState.WITHDRAWN:
            self.found(cluster, f"{host.name} started {slot} before it saved on disk that it runs this replica")
