"""Names the user's edits of a writable relative bind mount that its hosts lack.

An edit is a difference between the user's files and the last upload, or between the last two uploads. So what only the
service has written is not named, and an edit that the user has copied to the host is not named again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.carry_over import slots_writing, writable_relative_mounts
from gary.core.commands.volumes.mounts.edit_search import ANSWER_WAIT_S, deployed_mount, inspect_host, inspect_hosts
from gary.core.commands.volumes.mounts.edits import Obstacle, obstacle
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import is_version, uploaded_path, version_of
from gary.core.io.upload_requests import LISTED_BYTES_MAX, InspectedUpload, ListUpload
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.protocol import operations as ops
from gary.protocol.reading import read, read_or_none
from gary.spec import Mount
from gary.spec.host_data import EMPTY, UNKNOWN, has_initial_contents

if TYPE_CHECKING:
    from gary.protocol.replies.uploads import LeftEdit, LeftEdits, LeftEditsReply, ListUploadReply

COMPARED_MAX: Final = 2000
NAMED_MAX: Final = 100
ASKED_MAX: Final = 8

Files = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Versions:
    """The digests of the user's files, of the last upload, and of the one before, which a write may have kept."""

    own: Files
    last: Files
    previous: Files

    def edited(self) -> dict[str, list[str]]:
        """Return the digests that each edited file has had."""
        every = self.own, self.last, self.previous
        found = {name: {files.get(name, "") for files in every} for name in sorted(set[str]().union(*every))}
        return {name: sorted(digests) for name, digests in found.items() if len(digests) > 1}

    def left(self, name: str, on_host: str) -> LeftEdit | None:
        """Return the edit of a file that a host with the digest ``on_host`` lacks, if any."""
        own, last, previous = (files.get(name, "") for files in (self.own, self.last, self.previous))
        if on_host == own or (own == last and on_host != previous):
            return None
        change = "deleted" if not own else "changed" if on_host or last not in ("", own) else "added"
        return {"name": name, "change": change, "is_conflict": on_host not in (last, previous)}


async def left_edits(here: CommandedNode, command: Command, deployment: Deployment) -> LeftEditsReply:
    """``files`` and ``identity`` describe the user's copy, as in ``InspectedUpload``."""
    state, imprint = deployment.state, command["imprint"]
    mount = deployed_mount(deployment, command["path"])
    with rejecting_invalid_arguments():
        own = None if command["files"] is None else read(dict[str, str], command["files"], "files")
    hosts = await inspect_hosts(here, deployment, mount, imprint)
    blocked = dict(_obstacles(state, mount, imprint, command["identity"], hosts))
    versions = await _versions(here, deployment, mount, imprint, own) if blocked and own is not None else None
    edited = dict(list(versions.edited().items())[:COMPARED_MAX]) if versions else {}
    arguments = {"path": mount.beside, "imprint": imprint, "files": edited}
    asked = [node for node, why in blocked.items() if edited and why in (Obstacle.WRITTEN, Obstacle.CHECKOUT)]
    compared = await here.tasks.all_of({node: inspect_host(here, deployment, node, arguments) for node in asked})
    rows = []
    for node, why in blocked.items():
        found = compared.get(node)
        if versions is not None and found is not None and found.version != UNKNOWN:
            edits = [edit for name in edited if (edit := versions.left(name, found.files.get(name, "")))]
            is_left = bool(edits) or len(edited) == COMPARED_MAX
        elif versions is not None and why is not Obstacle.NOT_RESTARTED:
            edits = [edit for name in edited if (edit := versions.left(name, versions.last.get(name, "")))]
            is_left = bool(edits)
        else:
            edits, is_left = [], why is Obstacle.NOT_RESTARTED or imprint != mount.imprint
        if is_left:
            rows.append(_row(state, mount, node, here.cluster.display_name(node), why, edits))
    return {"hosts": rows}


async def list_upload(here: CommandedNode, command: Command, deployment: Deployment) -> ListUploadReply:
    for mount in _uploads(deployment.state):
        if mount.payload is not None and mount.payload.digest == command["digest"]:
            inner = uploaded_path(deployment.state, mount.source).inner
            return {"files": dict(await here.tasks.io(ListUpload(deployment.id, mount.payload, inner)))}
    raise CommandError(ErrorCode.NOT_FOUND, f"{deployment.name} has no such upload")


def _obstacles(
    state: State, mount: Mount, imprint: str, identity: str | None, hosts: Mapping[NodeId, InspectedUpload | None]
) -> Iterator[tuple[NodeId, Obstacle]]:
    for node, found in hosts.items():
        if found is None or found.version in ("", imprint) or found.identity == identity:
            continue
        if why := obstacle(state, mount, imprint, node, found.version):
            yield node, why
        elif imprint == mount.imprint and is_version(found.version):
            yield node, Obstacle.NOT_RESTARTED


async def _versions(
    here: CommandedNode, deployment: Deployment, mount: Mount, imprint: str, own: Files
) -> Versions | None:
    """Return None if the last upload cannot be listed."""
    if (last := own if imprint == mount.imprint else await _files_of(here, deployment, mount)) is None:
        return None
    replaced = [each for each in mount.replaces if is_version(each)][-1:]
    earlier = (each for each in _uploads(deployment.state) if each.source == mount.source)
    before = next((each for each in earlier if version_of(each) in replaced), None)
    previous = None if before is None else await _files_of(here, deployment, before)
    return Versions(own, last, last if previous is None else previous)


async def _files_of(here: CommandedNode, deployment: Deployment, mount: Mount) -> Files | None:
    """Ask the members in turn for the files of a mount's upload. Not all of them have a large one."""
    if mount.payload is None:
        return {} if version_of(mount) == EMPTY else None
    peers = deployment.sync.live_peers()[:ASKED_MAX]
    arguments = {"deployment": deployment.id, "digest": mount.payload.digest}
    for node in (here.node, *peers) if mount.payload.size_bytes <= LISTED_BYTES_MAX else ():
        with suppress(CommandError):
            reply = await here.tasks.call(node, ops.LIST_UPLOAD, arguments, ANSWER_WAIT_S)
            return read_or_none(dict[str, str], reply.get("files"))
    return None


def _uploads(state: State) -> list[Mount]:
    return [mount for spec in state.specs.values() for mount in writable_relative_mounts(spec).values()]


def _row(state: State, mount: Mount, node: NodeId, host: str, why: Obstacle, edits: list[LeftEdit]) -> LeftEdits:
    slot = slots_writing(state, mount, {})[node]
    service = state.services[service_of(slot)]
    mounts = (each for each in service.mounts if each.beside == mount.beside and has_initial_contents(service, each))
    return {
        "path": mount.beside,
        "node_name": host,
        "cause": str(why),
        "reason": why.describe(host),
        "slot": slot,
        "target": next(mounts).target,
        "count": len(edits),
        "edits": sorted(edits, key=lambda edit: not edit["is_conflict"])[:NAMED_MAX],
    }
