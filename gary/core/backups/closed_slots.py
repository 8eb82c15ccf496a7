"""Keep clients from this node's slots that wait for their dumps, from before their start until the load has ended.

Such a slot is not healthy, so no load balancer, proxy or floating address leads to it. The host's firewall closes the
other ways: published ports, and the container's own names and addresses. The rules outlive the agent, but not a reboot.

Loading into a container without ports would not do: replacing that container afterwards would lose what a database has
loaded only into memory.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from gary.core.backups.node_interface import STOP_POLL_S, BackupNode
from gary.core.deployments.backups import restores
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.host_networks import addresses_of, attachments
from gary.core.deployments.volumes.home_nodes import network_owner
from gary.core.io.backup_requests import ClosedContainer, KeepClientsOut
from gary.core.tasks import TaskFailed
from gary.model.identity import Slot, service_of
from gary.model.ipv6_addresses import ipv6_address
from gary.network.base import gateway_of
from gary.spec import PartKind

REPAIR_S = 3.0
"""How often the rules are requested again, in case that has failed or another program has flushed the firewall."""


def peers_of(state: State, slot: Slot) -> list[Slot]:
    """Return the slots that may form a cluster with ``slot``: those with the same image and data in the backup."""
    restore, image = restores.restore_of(state), state.services[service_of(slot)].image
    saved = {each for part in (restore.parts if restore else ()) for each in part.slots}
    return sorted(each for each in saved if (service := state.service(each)) and service.image == image)


class ClosedSlots:
    """``waiting``: the slots that must not start because they are not closed yet, each with the reason."""

    def __init__(self, here: BackupNode, deployment: Deployment) -> None:
        self.waiting: Mapping[Slot, str] = {}
        self._node = here
        self._deployment = deployment
        self._wanted: Mapping[Slot, ClosedContainer] = {}
        self._applied: Mapping[Slot, ClosedContainer] = {}
        restore = restores.restore_of(deployment.state)
        self._is_due = restore is not None and any(part.kind is PartKind.DUMP for part in restore.parts)
        """Whether to send a request even if nothing has changed. An earlier agent may have left rules."""
        self._is_busy = self._has_ended = self._has_timer = False
        self._error = ""

    def is_closed(self, slot: Slot) -> bool:
        """Whether the rules for ``slot`` are in place. They may not admit a new peer yet."""
        wanted, applied = self._wanted.get(slot), self._applied.get(slot)
        return wanted is None or (applied is not None and replace(applied, admitted=wanted.admitted) == wanted)

    def is_open(self, slot: Slot) -> bool:
        return slot not in self._applied and not (self._is_busy or self._is_due or self._error)

    def has_addresses(self, slot: Slot) -> bool:
        return slot in self._wanted and bool(self._wanted[slot].addresses)

    async def wait_until_closed(self, slots: Collection[Slot]) -> None:
        """Raises ``TaskFailed``."""
        while not all(map(self.is_closed, slots)):
            if self._error:
                raise TaskFailed(self._error)
            await self._node.tasks.sleep(STOP_POLL_S)

    def advance(self) -> None:
        deployment, wanted = self._deployment, self._containers()
        if deployment.store.unwritten:  # After a crash, a load is repeated unless its end is on disk.
            wanted = {**self._applied, **wanted}
        self._wanted = wanted
        if not self._is_busy and (self._is_due or (wanted != self._applied and not self._error)):
            self._send(wanted)
        local_slots = deployment.local_slots
        # The rules of an earlier agent are still in place, and a stop could interrupt a database's initialization.
        has_booted = self._node.advertising.host_epoch == self._node.boot_epoch
        known = (slot for slot in wanted if has_booted or self._error or slot in self._applied)
        unclosed = (slot for slot in known if not self.is_closed(slot))
        waiting = dict.fromkeys(unclosed, self._error or restores.RESTORING)
        if waiting != self.waiting:
            others = {slot: reason for slot, reason in local_slots.stopped_for_now.items() if slot not in self.waiting}
            self.waiting, local_slots.stopped_for_now = waiting, {**others, **waiting}
            self._node.evaluate(deployment.id)

    def end(self) -> None:
        """Open all slots, because the application or its backup settings were removed."""
        self._has_ended = True
        if self.waiting:
            self._deployment.local_slots.stopped_for_now = {}
        if self._applied or self._is_busy or self._is_due:
            self._node.questions.ask(KeepClientsOut(self._deployment.id, ()), lambda _: None, self._tell)

    def _send(self, wanted: Mapping[Slot, ClosedContainer]) -> None:
        here, id = self._node, self._deployment.id

        def ended(error: str) -> None:
            if error and error != self._error:
                self._tell(error)
            self._is_busy, self._error = False, error
            self._applied = self._applied if error else wanted
            if (wanted or error) and not (self._has_timer or self._has_ended):
                self._has_timer = True
                here.clock.after(REPAIR_S, repair)
            here.evaluate(id)

        def repair(now: float) -> None:
            self._has_timer, self._is_due = False, True
            here.evaluate(id)

        self._is_busy, self._is_due = True, False
        here.questions.ask(KeepClientsOut(id, tuple(wanted.values())), lambda _: ended(""), ended)

    def _containers(self) -> dict[Slot, ClosedContainer]:
        state, node = self._deployment.state, self._node.node
        if state.drill is not None or not (pending := restores.unfinished(state)):
            return {}  # A drill has no clients but its own services.
        loaded, own = restores.record_of(state, node).loaded, (each.slot for each in state.promises_of(node))
        slots = (slot for slot in own if restores.dump_in(pending.get(slot, {})) and slot not in loaded)
        return {slot: self._container(state, slot) for slot in slots}

    def _container(self, state: State, slot: Slot) -> ClosedContainer:
        here, id, shared = self._node, self._deployment.id, self._node.networks.shared(state)
        owner, peers = _with_network(state, slot), peers_of(state, slot)
        service = state.services[service_of(owner)]
        own = attachments(id, state, here.node, owner, service, here.networks.mtu, shared)
        admitted = {
            address
            for peer in (_with_network(state, each) for each in peers)
            for promise in state.active_promises.get(peer, ())
            for address in addresses_of(
                id, state, promise.node, peer, state.services[service_of(peer)], shared
            ).values()
        }
        is_on_host = service.network_mode == "host"
        # In the host's network, a peer cannot be told from a client.
        ports = () if is_on_host and len(peers) > 1 else service.ports
        addresses, gateways = tuple(each.address for each in own), tuple(gateway_of(each.subnet) for each in own)
        ipv6 = tuple(each.ipv6_address or ipv6_address(each.address) for each in own if each.ipv6 is not False)
        return ClosedContainer(addresses, gateways, tuple(sorted(admitted)), ports, is_on_host, ipv6)

    def _tell(self, error: str) -> None:
        self._node.events.tell("restore", error, deployment=self._deployment.name)


def _with_network(state: State, slot: Slot) -> Slot:
    """Return the slot whose addresses and ports lead to ``slot``."""
    service = state.service(slot)
    owner = network_owner(state, slot, service) if service and service.network_of else ""
    return owner if owner and state.service(owner) else slot
