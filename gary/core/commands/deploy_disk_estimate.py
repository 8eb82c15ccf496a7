"""Tells ``gary deploy --dry-run`` how much disk space replication will need, by asking the nodes that have the data."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from gary import formats
from gary.core.commands.command import Command, Json
from gary.core.commands.deploy_replication import newly_replicated
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.data_requests import DataOwner, FindData
from gary.core.deployments.data.data_mounts import data_mounts
from gary.core.deployments.data.data_moves import services_of
from gary.core.deployments.data.home_nodes import home_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.data.base import FoundData
from gary.data.snapshots import FULL_AFTER_GROWTH, HEADROOM_BYTES, LIVE_HEADROOM_BYTES
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot, service_of
from gary.spec import Service, Spec

MEASURE_DATA: Final = "measure_data"
MEASURE_WAIT_S: Final = 10.0


class DiskEstimate:
    """Calls ``done`` with ``planned``, after adding a note for each place where ``spec`` begins to replicate data."""

    def __init__(
        self, here: CommandedNode, deployment: Deployment | None, planned: Json, done: Callable[[Json], None]
    ) -> None:
        self._node = here
        self._deployment = deployment
        self._done = done
        self._planned = planned
        self._notes: list[str] = []

    def begin(self, spec: Spec) -> None:
        here, state = self._node, State() if self._deployment is None else self._deployment.state
        places = [
            (group, node, slots)
            for group in newly_replicated(state.spec, spec)
            for node, slots in _slots_by_home(state, group).items() or (("", []),)
        ]
        self._notes = [""] * len(places)
        if not places:
            self._done(self._planned)
        for index, (group, node, slots) in enumerate(places):
            host = here.cluster.display_name(node) if node else "its host"
            done = partial(self._add_note, index, group, host)
            if node:
                self._measure(node, slots, done)
            else:
                done(0)

    def _measure(self, node: NodeId, slots: Sequence[Slot], done: Callable[[int | str], None]) -> None:
        """Call ``done`` with the size of the data in bytes, or with the reason why it is unknown."""
        here, deployment = self._node, self._deployment
        assert deployment is not None

        def answered(answer: Mapping[str, Any]) -> None:
            size_bytes = answer.get("size_bytes")
            done(size_bytes if isinstance(size_bytes, int) and size_bytes >= 0 else "its response is invalid")

        if node == here.node:
            here.clock.after(MEASURE_WAIT_S, lambda now: done("measuring it takes too long"))
            _measure_locally(here, deployment, slots, done, done)
        elif node not in here.cluster.alive:
            done("the host is unreachable")
        elif here.cluster.reads(node) < formats.REPLICATION:
            done("the host runs an older Gary")
        else:
            here.requests.ask_once(
                node,
                MEASURE_DATA,
                {"deployment": deployment.id, "slots": list(slots)},
                here.clock.now,
                timeout_s=MEASURE_WAIT_S,
                answered=answered,
                failed=lambda error: done(error.message),
            )

    def _add_note(self, index: int, group: Sequence[Service], host: str, size: int | str) -> None:
        if self._notes[index]:
            return
        self._notes[index] = _note(group, host, size)
        if all(self._notes):
            self._done({**self._planned, "notes": [*self._planned["notes"], *self._notes]})


def answer_measurement(here: CommandedNode, command: Command, deployment: Deployment) -> None:
    """Tell a member how much data some slots have on this host."""
    slots, state, responder = command.arguments.get("slots"), deployment.state, command.responder
    if not isinstance(slots, list | tuple) or not all(slot in state.replicas for slot in map(str, slots)):
        raise CommandError(ErrorCode.NOT_FOUND, "the host does not know these replicas")
    _measure_locally(
        here,
        deployment,
        slots,
        lambda size_bytes: responder.end({"size_bytes": size_bytes}),
        lambda reason: responder.fail(CommandError(ErrorCode.UNAVAILABLE, reason)),
    )


def _measure_locally(
    here: CommandedNode,
    deployment: Deployment,
    slots: Sequence[Slot],
    measured: Callable[[int], None],
    failed: Callable[[str], None],
) -> None:
    def found(data: tuple[FoundData, ...]) -> None:
        measured(sum(each.size_bytes for each in data))

    owner = DataOwner(deployment.id, deployment.name, here.node, services_of(deployment.state, slots))
    request = FindData(owner, data_mounts(deployment.state, slots), may_be_shared=True)
    here.questions.ask(request, found, failed)


def _slots_by_home(state: State, group: Sequence[Service]) -> dict[NodeId, list[Slot]]:
    """Return the group's current slots by the node that has their data. Anonymous volumes are where the slot runs."""
    names, found = {service.name for service in group}, dict[NodeId, list[Slot]]()
    for slot in (slot for slot in state.replicas if service_of(slot) in names):
        if node := home_of(state, slot) or next((promise.node for promise in state.active_promises.get(slot, ())), ""):
            found.setdefault(node, []).append(slot)
    return found


def _note(group: Sequence[Service], host: str, size: int | str) -> str:
    settings = group[0].replicate
    assert settings is not None
    subject = f"the data of {listed([service.name for service in group])}"
    place = f"will be in the agent's replication_dir (default: STATE_DIR/replication) on {host}"
    if isinstance(size, str):
        return f"{subject} {place}; its size is unknown: {size}"
    used_bytes = size + settings.history_bytes
    copy_bytes = max(used_bytes / FULL_AFTER_GROWTH, used_bytes + HEADROOM_BYTES)
    needed = _gigabytes(max(copy_bytes, used_bytes + LIVE_HEADROOM_BYTES, settings.size_bytes + HEADROOM_BYTES))
    others = "the host with the copy" if settings.copies == 1 else f"each of the {settings.copies} hosts with a copy"
    copies = f"{_gigabytes(copy_bytes)} on {others}"
    if not size:
        return f"{subject} {place}; it needs about {needed} there and {copies}, and more as it grows"
    return f"{subject} ({_gigabytes(size)}) {place}; it needs about {needed} more there, and {copies}"


def _gigabytes(size_bytes: float) -> str:
    return f"{max(0.1, size_bytes / 10**9):.1f} GB"
