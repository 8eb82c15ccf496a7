"""Follow what binds this node's slots to particular hosts: their ``slot_needs`` and their ``loopback_hosts``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from gary.core.deployments.backups.backup_history import backup_writer
from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.loopback_hosts import (
    loopback_host,
    may_use_programs,
    set_loopback_host,
    why_it_stays,
)
from gary.core.deployments.scheduling.slot_needs import WITHOUT_FILES, addresses_of, backup_needs, files_of, needs_of
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.data_places import data_on
from gary.core.deployments.volumes.home_nodes import home_of, places, slots_on_same_host
from gary.core.deployments.volumes.move_records import MoveResult
from gary.core.nodes.inventory import STALE_S
from gary.model.identity import NodeId, Slot, service_of
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import ContainerState
from gary.spec.host_needs import Need, address_needs
from gary.text.shell_commands import shell_command

WATCH_S: Final = 10.0
"""The interval in which a node looks whether its host still has the addresses of its slots."""
SEARCH_S: Final = 300.0
"""The interval in which a node whose slot reads an empty directory asks the other hosts whether they have files."""


class Anchors:
    def __init__(self, here: MemberNode) -> None:
        self._node = here

    def _renew(self, state: State, node: NodeId, needs: Sequence[Need], age_s: float = STALE_S) -> None:
        here = self._node
        here.inventory.renew(node, needs, age_s, lambda: here.evaluate(here.enrolment.id_of(state.name)))

    # This host

    def findings(self, state: State, wake_up: WakeUp) -> Iterator[DataFinding]:
        """Look at this host when that is due, and yield what it lacks for its slots."""
        if state.has_host_addresses:
            yield from self._missing_addresses(state, wake_up)
        if state.has_host_needs:
            yield from self._empty_paths(state, wake_up)
        if state.backups and (needs := backup_needs(state)):
            yield from self._missing_backups(state, needs, wake_up)

    def _missing_addresses(self, state: State, wake_up: WakeUp) -> Iterator[DataFinding]:
        here, own = self._node, state.promises_of(self._node.node)
        wanted = (need for promise in own if (each := state.service(promise.slot)) for need in address_needs(each))
        used = {promise.slot: address_needs(each) for promise in own if (each := state.versions.promised(promise))}
        copied = (
            slot for entry in state.data.group_entries.values() if here.node in entry.nodes for slot in entry.slots
        )
        of_groups = (need for slot in (*used, *copied) for need in addresses_of(state, slot))
        if needs := sorted({*wanted, *of_groups}.union(*used.values())):
            self._renew(state, here.node, needs, WATCH_S)
            wake_up.by(here.clock.now + WATCH_S)
        for slot, addresses in used.items():
            if lack := here.inventory.lack(here.node, sorted(addresses)):
                cause = f"{service_of(slot)} publishes a port on {lack.name}, and the host does not have that address"
                fix = "add the address again, or change it in the Compose file"
                yield DataFinding(here.node, slot, ProblemCode.ADDRESS_MISSING, lack.name, cause, fix)

    def _empty_paths(self, state: State, wake_up: WakeUp) -> Iterator[DataFinding]:
        here, inventory = self._node, self._node.inventory
        for slot, needs in ((own.slot, files_of(state, own.slot)) for own in state.promises_of(here.node)):
            lack = inventory.lack(here.node, needs)
            self._renew(state, here.node, needs, WATCH_S if lack else STALE_S / 2)
            if empty := [need for need in needs if inventory.answer(here.node, need) is False]:
                for node in sorted(here.cluster.alive):
                    self._renew(state, node, empty, WATCH_S if lack and inventory.answer(node, lack) else SEARCH_S)
            if lack:
                wake_up.by(here.clock.now + WATCH_S)
                hosts = ", ".join(sorted(map(here.cluster.display_name, inventory.hosts_with(lack)))[:3])
                cause = f"{lack.name} is empty on {here.settings.name}, but has files on {hosts}"
                fix = f"mount or copy the files there; if {service_of(slot)} can do without them, {WITHOUT_FILES}"
                yield DataFinding(here.node, slot, ProblemCode.PATH_EMPTY, lack.name, cause, fix)

    def with_filled_paths(self, state: State, stated: Promise) -> Promise:
        """Return ``stated`` with the needed paths that have files here. Until that is known, it keeps its own."""
        answers = ((need.name, self._node.inventory.answer(stated.node, need)) for need in files_of(state, stated.slot))
        paths = tuple(path for path, has in answers if has or (has is None and path in stated.filled_paths))
        return stated if paths == stated.filled_paths else replace(stated, filled_paths=paths)

    def _missing_backups(self, state: State, needs: Sequence[Need], wake_up: WakeUp) -> Iterator[DataFinding]:
        """A failover takes the data to a host that may not have the directory."""
        here, writer = self._node, backup_writer(state)
        slot = next((slot for slot in sorted(data_on(state, here.node)) if home_of(state, slot) == here.node), "")
        if not slot or writer in ("", here.node):
            return
        self._renew(state, here.node, needs, WATCH_S if here.inventory.lack(here.node, needs) else STALE_S)
        if lack := here.inventory.lack(here.node, needs):
            wake_up.by(here.clock.now + WATCH_S)
            name = here.cluster.display_name(writer)
            cause = f"the data of {slot} is on {here.settings.name}, but {lack} are on {name}"
            move = shell_command("gary move {}/{} --to {}", state.name, slot, name)
            fix = f"run '{move}'; or copy that directory to {here.settings.name}, or use an SFTP or S3 repository"
            yield DataFinding(here.node, slot, ProblemCode.BACKUPS_ELSEWHERE, lack.name, cause, fix)

    def record(self, state: State, view: ClusterView, containers: Containers, draft: Draft) -> None:
        """Make this node the loopback host of the slots that have first run here, or were moved here with data."""
        here = self._node
        for own in state.promises_of(here.node):
            last = state.loopback_hosts.get(own.slot)
            if service_of(own.slot) not in state.loopback_services and client_here(here, state, own.slot) != own.slot:
                if last and last.node and state.versions.is_current(own):
                    set_loopback_host(state, draft, [own.slot], "", "")
            elif last and last.node:
                if last.node != here.node and _was_moved(state, own.slot, last.node, here.node):
                    set_loopback_host(state, draft, [own.slot], here.node, here.settings.name)
            elif not own.yielding and own in live_promises(state, view, own.slot)[:1]:
                has_run = any(each.state is not ContainerState.CREATED for each in containers.get(own.slot, ()))
                allowed = places(state, view, own.slot)  # A new tie may be about to take it to another host.
                if has_run and state.versions.is_current(own) and (not allowed or here.node in allowed):
                    set_loopback_host(state, draft, [own.slot], here.node, here.settings.name)

    # Other hosts

    def must_leave(self, state: State, slot: Slot) -> bool:
        """Whether ``slot`` belongs elsewhere, because this host lacks its address or files, or its host is back."""
        here = self._node
        if state.has_host_addresses and here.inventory.lack(here.node, addresses_of(state, slot)):
            return True
        if state.has_host_needs and here.inventory.lack(here.node, files_of(state, slot)):
            return True
        record = loopback_host(state, slot)
        if record is None or record.node == here.node or record.node not in here.cluster.alive:
            return False
        room = here.cluster.room(record.node)
        is_able = fault_fitness(here.cluster, record.node, state.service(slot)).grade is not Grade.UNABLE
        return room is not None and room.accepting and is_able

    def reason_to_stay(self, state: State, slot: Slot) -> str | None:
        """Return why no other node can take ``slot``. It is empty if one may, and None until they have answered."""
        here = self._node
        if (record := loopback_host(state, slot)) and record.node == here.node:
            return why_it_stays(state, record)
        if record is None and (client := client_here(here, state, slot)):  # Its record may not be written yet.
            return may_use_programs(state, service_of(client), here.settings.name)
        needs, lacks = needs_of(state, [slot]), set[Need]()
        for node in sorted(node for node in here.cluster.alive if node != here.node) if needs else ():
            self._renew(state, node, needs)
            if (lack := here.inventory.lack(node, needs)) is None:
                return None if here.inventory.is_unasked(node, needs) else ""
            lacks.add(lack)
        return f"no other host has {' and '.join(map(str, sorted(lacks)))}" if lacks else ""


def client_here(here: MemberNode, state: State, slot: Slot) -> Slot:
    """Return ``slot`` or one that runs with it, if it may use another application's loopback port on this host."""
    if not state.loopback_clients:
        return ""
    together = (slot, *slots_on_same_host(state, slot))
    client = min((each for each in together if service_of(each) in state.loopback_clients), default="")
    for other in (each.state for each in here.deployments.values() if client and each.state.name != state.name):
        served = (each for each in other.loopback_hosts.values() if service_of(each.slot) in other.loopback_ports)
        if not other.is_removed and any(record.node == here.node for record in served):
            return client
    return ""


def _was_moved(state: State, slot: Slot, source: NodeId, target: NodeId) -> bool:
    moves = state.data_moves
    own = (move for move in moves.all if slot in move.slots)
    last = max(own, key=lambda move: move.number, default=None)
    return last is not None and (last.source, last.target, moves.result(last)) == (source, target, MoveResult.DONE)
