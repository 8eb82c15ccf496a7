"""Measure the volumes and paths of a drill, and those of its original on the hosts that serve them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from gary.core.backups.job import Job
from gary.core.backups.replicated_data import groups_with, hold_snapshot
from gary.core.commands.command import Command
from gary.core.commands.drills.data.sources import DrillSource, find_data, slots_with_data
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.replication.operations import SnapshotHold
from gary.model.errors import CommandError
from gary.model.identity import Slot, slot_order
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.drills import MeasureLiveReply
from gary.spec import PartKind
from gary.volumes.base import DataKind, DataMount, FoundData

if TYPE_CHECKING:
    from gary.protocol.replies.drills import ComparedData

MEASURE_S_MAX = 120.0


class Size(NamedTuple):
    """``files`` counts all entries, directories too, except the root directory."""

    size_bytes: int
    files: int


@dataclass(frozen=True, slots=True)
class Measured:
    """``failures``: why the data of a slot was not measured."""

    sizes: dict[DataMount, Size] = field(default_factory=dict)
    failures: dict[Slot, str] = field(default_factory=dict)


async def measure_here(here: CommandedNode, command: Command, deployment: Deployment) -> MeasureLiveReply:
    """Reply with the sizes of the data that this node serves.

    Replicated data is measured in a new snapshot, because a reader of the live data could delay a handover.
    """
    slots = [slot for slot, node in slots_with_data(deployment).items() if node == here.node]
    found, holds = list[FoundData](), list[SnapshotHold]()
    try:
        for group in groups_with(here, deployment, slots):
            snapshot = await hold_snapshot(Job(here), group, holds)
            found += await find_data(here, deployment, group.local.data_slots, snapshot)
            slots = [slot for slot in slots if slot not in group.local.data_slots]
    finally:
        for hold in holds:
            hold.end()
        here.replicator.look_soon(deployment.id)
    found += await find_data(here, deployment, slots) if slots else ()
    return {
        "data": [
            [it.mount.kind.value, it.mount.name, it.mount.slot, it.size_bytes, max(0, it.files - (not it.is_file))]
            for it in found
        ]
    }


async def measure_everywhere(here: CommandedNode, deployment: Deployment) -> Measured:
    nodes, measured = slots_with_data(deployment), Measured()
    asked = sorted({node for node in nodes.values() if node in here.cluster.alive})
    replies = await ask_each(here, asked, ops.MEASURE_LIVE, {"deployment": deployment.id}, MEASURE_S_MAX)
    for slot, node in nodes.items():
        reply, name = replies.get(node), here.cluster.display_name(node)
        if reply is None:
            measured.failures[slot] = f"{name} is down"
        elif isinstance(reply, CommandError):
            measured.failures[slot] = f"{name}: {reply.message}"
        elif (sizes := _sizes_in(reply)) is None:
            measured.failures[slot] = f"{name} sent an invalid response"
        else:
            measured.sizes.update(sizes)
    return measured


def _sizes_in(reply: MeasureLiveReply) -> dict[DataMount, Size] | None:
    if (valid := read_or_none(MeasureLiveReply, reply)) is None:
        return None
    sizes = {}
    for row in valid["data"]:
        match row:
            case [str(kind), str(name), str(slot), int(size_bytes), int(files), *_] if kind in list(DataKind):
                sizes[DataMount(DataKind(kind), name, slot)] = Size(size_bytes, files)
            case _:
                return None
    return sizes


async def compare(
    here: CommandedNode, original: Deployment, drill: Deployment, source: DrillSource
) -> list[ComparedData]:
    """Return a row for each restored or live volume and path, under the original's names.

    A size is None if that side has no such data, or for the reason in ``unavailable``.
    """
    both = await here.tasks.all_of({each: measure_everywhere(here, each) for each in (original, drill)})
    live, restored = both[original], both[drill]
    rows: list[ComparedData] = []
    mounts = {*live.sizes, *(data_of(part).mount for part in source.parts if part.kind is not PartKind.DUMP)}
    for mount in sorted(mounts, key=lambda each: (slot_order(each.slot), each)):
        own = source.mount_in_drill(mount)
        size = next((size for other, size in restored.sizes.items() if own and _is_same(own, other)), None)
        live_size = live.sizes.get(mount)
        failures = live.failures.get(mount.slot), restored.failures.get(own.slot) if own else None
        rows.append(
            {
                "name": mount.name,
                "slot": mount.slot,
                "size_bytes": None if size is None else size.size_bytes,
                "files": None if size is None else size.files,
                "live_size_bytes": None if live_size is None else live_size.size_bytes,
                "live_files": None if live_size is None else live_size.files,
                "unavailable": "; ".join(filter(None, failures)) or None,
            }
        )
    return rows


def _is_same(one: DataMount, other: DataMount) -> bool:
    """Whether two mounts on one host are the same data."""
    return one == other if one.kind is DataKind.ANONYMOUS else (one.kind, one.name) == (other.kind, other.name)
