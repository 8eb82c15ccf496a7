"""Finds the slot that a user means. People call the replica of a global service by its node's name, not its ID."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.node_names import ID_LENGTH_MIN, listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import is_wanted, wanted_slots
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.current_problems import with_last_known_names
from gary.core.deployments.status.problems import Naming
from gary.core.deployments.volumes.data_places import stored_data
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, index_of, is_node_id, normalized_name, service_of, slot_order
from gary.text.shell_commands import shell_command


def find_slot(state: State, view: ClusterView, names: Naming, service: str, replica: str) -> Slot:
    """Return the slot of ``service`` that a user called ``replica``. It need not be running.

    ``replica`` is an index or, for a global service, a node's name, its ID or the start of its ID. ``names`` returns
    the name of a node. Raises ``CommandError``: ``NOT_FOUND`` for an unknown service or replica, and ``CONFLICT`` if
    several nodes match.
    """
    names = with_last_known_names(state, names)
    exact = f"{service}/{replica}"
    if exact in state.by_slot or exact in stored_data(state) or is_wanted(state, view, exact):
        return exact
    current = _of_service(service, (*wanted_slots(state, view), *state.active_promises, *stored_data(state)))
    # A host that was set up again has its old name and a new ID. The name then means the live node.
    live = [slot for slot in current if index_of(slot) in view.alive]
    candidates = (live, current, _of_service(service, state.by_slot))
    found = next(filter(None, (_named(slots, names, replica) for slots in candidates)), [])
    found = found or _with_id_prefix(sorted({*current, *candidates[-1]}), replica)
    if len(found) == 1:
        return found[0]
    if found:
        message = f"ambiguous replica {exact!r}: {len(found)} nodes match {replica!r}"
        raise CommandError(ErrorCode.CONFLICT, message, f"use one of these node IDs: {listed([*map(index_of, found)])}")
    if service not in state.services and not current:
        hint = f"the services of {state.name} are {listed(sorted(state.services))}"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service!r}", hint)
    known = sorted(current, key=slot_order)
    choices = listed([f"{service}/{names(index)}" if is_node_id(index := index_of(slot)) else slot for slot in known])
    status = shell_command("gary status {}", state.name)
    hint = f"the replicas of {service} are {choices}" if known else f"{service} has no replicas; see '{status}'"
    raise CommandError(ErrorCode.NOT_FOUND, f"no such replica {exact!r}", hint)


def _of_service(service: str, slots: Iterable[Slot]) -> list[Slot]:
    return sorted({slot for slot in slots if service_of(slot) == service})


def _named(slots: list[Slot], names: Naming, name: str) -> list[Slot]:
    """Return the global ``slots`` whose node has this ``name``. The CLI normalizes it as it does a service's name."""
    nodes = {slot: index_of(slot) for slot in slots if is_node_id(index_of(slot))}
    return [slot for slot, node in nodes.items() if normalized_name(names(node)) == normalized_name(name)]


def _with_id_prefix(slots: list[Slot], prefix: str) -> list[Slot]:
    of_nodes = (slot for slot in slots if is_node_id(index_of(slot)))
    return [slot for slot in of_nodes if len(prefix) >= ID_LENGTH_MIN and index_of(slot).startswith(prefix)]
