"""Asks the hosts of a writable relative bind mount whether it still has the contents of an upload.

Only members may ask. They could mount the path anyway, and learn only whether it has contents that they know.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.carry_over import slots_writing, writable_relative_mounts
from gary.core.commands.volumes.mounts.edits import Seen, uploaded_versions
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.initial_contents import uploaded_path, version_of
from gary.core.io.upload_requests import INSPECTION_S, LISTED_BYTES_MAX, InspectedUpload, InspectUpload
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read, read_or_none
from gary.spec import Mount, SpecError
from gary.spec.files import shown_path
from gary.spec.host_data import EMPTY, FILE, UNKNOWN
from gary.spec.upload_modes import hash_modes

if TYPE_CHECKING:
    from gary.protocol.replies.uploads import InspectUploadReply

ANSWER_WAIT_S: Final = 2 * INSPECTION_S
ASKED_MAX: Final = 8
_LARGER_BYTES_MAX: Final = 1 << 30


async def search_edited(here: CommandedNode, deployment: Deployment, edited: Sequence[Mount]) -> dict[str, Seen]:
    """Return what the hosts have at the path of each of the ``edited`` mounts, if it does differ from its upload."""
    found = await here.tasks.all_of({mount.beside: _search(here, deployment, mount) for mount in edited})
    return {path: seen for path, seen in found.items() if seen is not None}


async def _search(here: CommandedNode, deployment: Deployment, mount: Mount) -> Seen | None:
    before = deployed_mount(deployment, mount.beside)
    modes = mount.modes if mount.imprint == before.imprint else None
    if modes and not before.modes:
        files = await uploaded_files(here, deployment, before)
        if files is None or hash_modes(files) == modes:
            return None
    hosts = await inspect_hosts(here, deployment, before, mount.imprint)
    return {node: (modes if each.modes == modes else each.version) if each else None for node, each in hosts.items()}


async def uploaded_files(here: CommandedNode, deployment: Deployment, mount: Mount) -> Mapping[str, str] | None:
    """Ask the members in turn for the files of a mount's upload. Not all of them have a large one."""
    if mount.payload is None:
        return {} if version_of(mount) == EMPTY else None
    peers = deployment.peers.live()[:ASKED_MAX]
    arguments = {"deployment": deployment.id, "digest": mount.payload.digest}
    for node in (here.node, *peers) if mount.payload.size_bytes <= LISTED_BYTES_MAX else ():
        with suppress(CommandError):
            reply = await here.tasks.call(node, ops.LIST_UPLOAD, arguments, ANSWER_WAIT_S)
            return read_or_none(dict[str, str], reply.get("files"))
    return None


async def inspect_hosts(
    here: CommandedNode, deployment: Deployment, mount: Mount, imprint: str
) -> dict[NodeId, InspectedUpload | None]:
    """Compare a deployed mount with its uploads and the user's ``imprint``, on each host that writes to it."""
    nodes = slots_writing(deployment.state, mount, {})

    async def ask(node: NodeId) -> InspectedUpload | None:
        # The user's own copy may have grown. For a directory, that matters only if other hosts need the edit.
        may_be_larger = imprint.startswith(FILE) or (node == here.node and len(nodes) > 1)
        arguments = {"path": mount.beside, "imprint": imprint, "may_be_larger": may_be_larger}
        return await inspect_host(here, deployment, node, arguments)

    return await here.tasks.all_of({node: ask(node) for node in nodes})


async def inspect_host(
    here: CommandedNode, deployment: Deployment, node: NodeId, arguments: Mapping[str, object]
) -> InspectedUpload | None:
    """Return None if the host does not answer."""
    if node != here.node and node not in here.cluster.alive:
        return None
    try:
        request = here.tasks.call(node, ops.INSPECT_UPLOAD, {**arguments, "deployment": deployment.id}, ANSWER_WAIT_S)
        reply = await (here.tasks.timeout(request, ANSWER_WAIT_S) if node == here.node else request)
        return read(InspectedUpload, reply)
    except (SpecError, CommandError):
        return None


async def inspect(here: CommandedNode, command: Command, deployment: Deployment) -> InspectUploadReply:
    state, mount = deployment.state, deployed_mount(deployment, command["path"])
    with rejecting_invalid_arguments():
        files = read(dict[str, list[str]], command["files"] or {}, "files")
    path = uploaded_path(state, mount.source)
    if command.has_flag("may_be_larger"):
        path = replace(path, size_bytes_max=max(path.size_bytes_max, _LARGER_BYTES_MAX))
    versions = (command["imprint"], *uploaded_versions(state, mount))
    try:
        found = await here.tasks.io(InspectUpload(path, versions, files, here.replicator.live_stores(deployment.id)))
    except CommandError as error:
        here.events.tell("volumes", f"cannot check {mount.source} for writes: {error.message}", deployment=state.name)
        found = InspectedUpload(UNKNOWN)
    return {
        "version": found.version,
        "identity": found.identity,
        "files": dict(found.files),
        "modes": found.modes,
        "applied": found.applied,
    }


def deployed_mount(deployment: Deployment, path: str) -> Mount:
    """Return the writable mount with the relative ``path``. Raises ``CommandError``."""
    if (mount := writable_relative_mounts(deployment.state.spec).get(path)) is None:
        raise CommandError(ErrorCode.NOT_FOUND, f"{deployment.name} has no writable mount of {shown_path(path)}")
    return mount
