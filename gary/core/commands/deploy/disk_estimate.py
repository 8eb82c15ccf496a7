"""Tells ``gary deploy --dry-run`` how much disk space replication will need, by asking the nodes that have the data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.deploy.replication_check import newly_replicated
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import data_mounts
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.io.data_requests import DataOwner, FindData
from gary.core.tasks import TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.protocol import operations as ops
from gary.spec import Service, Spec
from gary.volumes.replication.snapshots import HEADROOM_BYTES, ample_bytes

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import MeasureDataReply

MEASURE_WAIT_S: Final = 10.0


async def disk_notes(here: CommandedNode, deployment: Deployment | None, spec: Spec) -> list[str]:
    """Return a note for each place where ``spec`` begins to replicate data."""
    state = State() if deployment is None else deployment.state

    async def note(group: Sequence[Service], node: NodeId, slots: Sequence[Slot]) -> str:
        if deployment is None or not node:
            return _note(group, "its host", 0)
        return _note(group, here.cluster.display_name(node), await _size_on(here, deployment, node, slots))

    notes = (
        note(group, node, slots)
        for group in newly_replicated(state.spec, spec)
        for node, slots in _slots_by_home(state, group).items() or (("", []),)
    )
    return list((await here.tasks.all_of(dict(enumerate(notes)))).values())


async def _size_on(here: CommandedNode, deployment: Deployment, node: NodeId, slots: Sequence[Slot]) -> int | str:
    """Return the size of the data in bytes, or the reason why it is unknown."""
    if node not in here.cluster.alive:
        return "the host is unreachable"
    request = here.tasks.call(
        node, ops.MEASURE_DATA, {"deployment": deployment.id, "slots": list(slots)}, MEASURE_WAIT_S
    )
    try:
        answer = await here.tasks.timeout(request, MEASURE_WAIT_S, TimedOut("measuring it takes too long"))
    except CommandError as error:
        return error.message
    size_bytes = answer.get("size_bytes")
    return size_bytes if isinstance(size_bytes, int) and size_bytes >= 0 else "its response is invalid"


async def measure(here: CommandedNode, command: Command, deployment: Deployment) -> MeasureDataReply:
    """Tell a member how much data some slots have on this host."""
    slots, state = command["slots"], deployment.state
    if not all(slot in state.replicas for slot in slots):
        raise CommandError(ErrorCode.NOT_FOUND, "the host does not know these replicas")
    owner = DataOwner(deployment.id, deployment.name, here.node, services_of(state, slots))
    data = await here.tasks.io(FindData(owner, data_mounts(state, slots), may_be_shared=True))
    return {"size_bytes": sum(each.size_bytes for each in data)}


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
    copy_bytes = ample_bytes(size + min(settings.history_bytes, size))
    needed = _gigabytes(max(copy_bytes, settings.size_bytes and settings.size_bytes + HEADROOM_BYTES))
    others = "the host with the copy" if settings.copies == 1 else f"each of the {settings.copies} hosts with a copy"
    copies = f"{_gigabytes(copy_bytes)} on {others}"
    if not size:
        return f"{subject} {place}; it needs about {needed} there and {copies}, and more as it grows"
    return f"{subject} ({_gigabytes(size)}) {place}; it needs about {needed} more there, and {copies}"


def _gigabytes(size_bytes: float) -> str:
    return f"{max(0.1, size_bytes / 10**9):.1f} GB"
