"""Handles ``gary volumes``: lists the volumes on this host with the replicas that need them, and removes volumes."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.command import Command, failing_as
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replication.stores import is_store_name, list_stores, remove_store
from gary.core.commands.volume_names import names_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import all_copies, stored_data, where
from gary.core.deployments.volumes.run_volumes import run_data_on
from gary.core.io.io_requests import RemoveVolume, VolumesSeen
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.runtime.base import Volume, volume_names
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import RemoveVolumeReply, VolumeRow, VolumesReply


async def volumes(here: CommandedNode, command: Command) -> VolumesReply:
    seen = await here.volumes.look(with_sizes=command["sizes"])
    return {
        "volumes": [row for _, row in _rows(here, seen)],
        "failures": dict(seen.failures),
        **await list_stores(here),
    }


async def remove(here: CommandedNode, command: Command) -> RemoveVolumeReply:
    name = command["volume"]
    await (remove_store if is_store_name(name) else _remove_volume)(here, name)
    return {"removed": name}


async def _remove_volume(here: CommandedNode, name: str) -> None:
    seen = await here.volumes.look()
    found = next(((volume, row) for volume, row in _rows(here, seen) if volume.name == name), None)
    if found is None:
        away = "".join(f"; the {runtime} engine is not responding" for runtime in seen.failures)
        hint = "'gary volumes' lists the volumes that Gary manages"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such volume {name!r}{away}", hint)
    volume, row = found
    if row["needed_by"]:
        replicas = listed([f"replica {row['deployment']}/{slot}" for slot in row["needed_by"]])
        message = f"cannot remove volume {name}: it has the data of {replicas}"
        remove = shell_command("gary remove {}", row["deployment"])
        hint = f"if the data is no longer needed, remove the application first: '{remove}'"
        raise CommandError(ErrorCode.CONFLICT, message, hint)
    with failing_as(ErrorCode.CONFLICT, f"cannot remove volume {name}: "):
        await here.tasks.io(RemoveVolume(row["runtime"], name))
    here.volume_is_gone(_deployment_of(here, volume), volume.application, name)
    of_slot = [each for each, _ in _rows(here, seen) if each.is_anonymous and each.labels == volume.labels]
    if volume.labels is not None and of_slot == [volume]:
        here.volume_is_gone(volume.labels.deployment, volume.application, volume.labels.slot)


def _rows(here: CommandedNode, seen: VolumesSeen) -> Iterable[tuple[Volume, VolumeRow]]:
    """Yield each volume that Gary created, with its table row. Other volumes on the same engine are skipped."""
    mounting: dict[str, list[Deployment]] = {}
    for _, each in sorted(here.deployments.items()):
        for name in {name for service in each.state.services.values() for name in volume_names(each.name, service)}:
            mounting.setdefault(name, []).append(each)
    homes = (home for id in here.retained_data.deployments for home in here.retained_data.of(id))
    retained = {source for home in homes if not home.node for source in home.sources}
    for runtime, volumes in sorted(seen.found.items()):
        for volume in volumes:
            if volume.is_garys and (volume.labels is not None or _is_known(here, volume)):
                yield volume, _row(here, runtime, volume, mounting.get(volume.name, ()), retained)


def _is_known(here: CommandedNode, volume: Volume) -> bool:
    """Whether a deployment has used this unlabelled volume on this host. A matching name is not enough."""
    id = _deployment_of(here, volume)
    deployment = here.deployments.get(id)
    homes = here.retained_data.of(id) if deployment is None else all_copies(deployment.state)
    mounts = () if deployment is None else (m for service in deployment.state.services.values() for m in service.mounts)
    sources = {source for home in homes for source in home.sources} | {mount.source for mount in mounts}
    sources.update(() if deployment is None else run_data_on(deployment.state, here.node))
    return volume.name in names_of(sources, volume.application)


def _row(
    here: CommandedNode, runtime: str, volume: Volume, others: Sequence[Deployment], retained: Container[str]
) -> VolumeRow:
    """A volume's labels name the application that has created it. The ``others`` that mount it may use it now.

    ``retained``: the mount sources that removed applications have left on this host.
    """
    own = here.deployments.get(_deployment_of(here, volume))
    needs = ((each, slots_needing(each.state, here.node, volume)) for each in filter(None, (own, *others)))
    deployment, slots = next((need for need in needs if need[1]), (own, []))
    name = "" if deployment is None else deployment.name
    of_runs = () if own is None else names_of(run_data_on(own.state, here.node), own.name)
    return {
        "name": volume.name,
        "runtime": runtime,
        "size_bytes": volume.size_bytes,
        "deployment": name if slots else volume.application or name,
        "slot": slots[0] if deployment is not own else volume.labels.slot if volume.labels else "",
        "target": volume.target,
        "anonymous": volume.is_anonymous,
        "in_use": volume.in_use,
        "needed_by": slots,
        "is_newest": bool(slots) or volume.name in of_runs or volume.name in retained or _is_retained(here, volume),
    }


def _is_retained(here: CommandedNode, volume: Volume) -> bool:
    """Whether the removed application that has created this volume would continue with it."""
    own, slot = _deployment_of(here, volume), volume.labels.slot if volume.labels and volume.is_anonymous else None
    return any(
        volume.name in names_of(home.sources, volume.application) or home.slot == slot
        for home in here.retained_data.of(own)
        if not home.node
    )


def _deployment_of(here: CommandedNode, volume: Volume) -> DeploymentId:
    return here.enrolment.id_of(volume.application) if volume.labels is None else volume.labels.deployment


def slots_needing(state: State, node: NodeId, volume: Volume) -> list[Slot]:
    """Return the slots (replicas) that would lose their data if ``volume`` were removed from ``node``."""
    if state.effective is None:
        return []
    if volume.is_anonymous:
        slot = "" if volume.labels is None else volume.labels.slot
        runs_here = state.wants(slot) and any(p.slot == slot for p in state.promises_of(node))
        return [slot] if runs_here or node in where(state, slot) else []
    # A volume that no service mounts any more is still needed by the slots that wrote it last.
    claims = [
        c for c in state.data.locations.newest() if c.node == node and volume.name in names_of((c.name,), state.name)
    ]
    stored = (each for each in stored_data(state).values() if claims and each.node == node)
    former = {each.slot for each in stored if volume.name in names_of(each.sources, state.name)}
    needed = ((slot, claim) for slot in state.current_replicas for claim in state.data.locations.needed_by(slot))
    users = {
        slot for slot, claim in needed if claim.node == node and volume.name in names_of((claim.name,), state.name)
    }
    return sorted(users or former)
