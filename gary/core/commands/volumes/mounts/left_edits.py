"""Names the user's edits of a writable relative bind mount that its hosts lack.

An edit is a difference between the user's files and the last upload, or between the last two uploads. So what only the
service has written is not named, and an edit that the user has copied to the host is not named again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.member_engines import rejecting_invalid_arguments
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.carry_over import slots_writing, writable_relative_mounts
from gary.core.commands.volumes.mounts.edit_search import deployed_mount, inspect_host, inspect_hosts, uploaded_files
from gary.core.commands.volumes.mounts.edits import Obstacle, obstacle
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import is_checkout, is_version, uploaded_path, version_of
from gary.core.io.upload_requests import DIRECTORY, InspectedUpload, ListUpload
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.protocol.reading import read
from gary.spec import Mount
from gary.spec.host_data import UNKNOWN, has_initial_contents
from gary.spec.upload_modes import digests_in, modes_in, upload_id

if TYPE_CHECKING:
    from gary.protocol.replies.uploads import LeftEdit, LeftEdits, LeftEditsReply, ListUploadReply

COMPARED_MAX: Final = 2000
NAMED_MAX: Final = 100
_COMPARED: Final = (Obstacle.WRITTEN, Obstacle.CHECKOUT, Obstacle.OLD_MODES)

Files = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Versions:
    """The listings of the user's files, of the last upload, and of the one before, which a write may have kept."""

    own: Files
    last: Files
    previous: Files

    def edited(self) -> dict[str, list[str]]:
        """Return the digests that each edited name has had. Those with only a new mode come last."""
        every = self.own, self.last, self.previous
        names, digests, modes = sorted(set[str]().union(*every)), [*map(digests_in, every)], [*map(modes_in, every)]
        found = {name: sorted({files.get(name, "") for files in digests}) for name in names}
        edited = [name for name in names if len(found[name]) > 1]
        edited += (name for name in names if len({files[name] for files in modes if name in files}) > 1)
        return {name: found[name] for name in edited}

    def left(self, name: str, on_host: str) -> Iterator[LeftEdit]:
        """Yield the edits of a file or directory that a host lacks, if it has ``on_host`` in its listing."""
        values = (*(files.get(name, "") for files in (self.own, self.last, self.previous)), on_host)
        own, last, previous, there = (value.partition(" ")[0] for value in values)
        there = "" if there == DIRECTORY and not own and name in self.own else there
        if _is_left(own, last, previous, there):
            change = "deleted" if not own else "changed" if there or last not in ("", own) else "added"
            yield {"name": name, "change": change, "is_conflict": there not in (last, previous)}
        is_same_type = bool(own) == bool(last) == bool(there)
        own, last, previous, there = (value.partition(" ")[2] for value in values)
        if is_same_type and own and last and there and _is_left(own, last, previous, there):
            yield {"name": name, "change": "mode", "is_conflict": False}


def _is_left(own: str, last: str, previous: str, on_host: str) -> bool:
    return on_host != own and (own != last or on_host == previous)


async def left_edits(here: CommandedNode, command: Command, deployment: Deployment) -> LeftEditsReply:
    """``files``, ``modes`` and ``identity`` describe the user's copy, as in ``InspectedUpload``."""
    mount = deployed_mount(deployment, command["path"])
    with rejecting_invalid_arguments():
        own = None if command["files"] is None else read(dict[str, str], command["files"], "files")
    imprint, modes = command["imprint"], command["modes"] or ""
    return {"hosts": await find_left_edits(here, deployment, mount, imprint, modes, own, command["identity"])}


async def find_left_edits(
    here: CommandedNode,
    deployment: Deployment,
    mount: Mount,
    imprint: str,
    modes: str,
    own: Files | None,
    identity: str | None = None,
) -> list[LeftEdits]:
    """Return what each host of the deployed ``mount`` lacks of the version with these hashes and the files ``own``."""
    state = deployment.state
    hosts = await inspect_hosts(here, deployment, mount, imprint)
    blocked = dict(_obstacles(state, mount, imprint, modes, identity, hosts))
    is_uploaded = imprint == mount.imprint and modes in ("", mount.modes)
    versions = None
    if blocked and own is not None:
        versions = await _versions(here, deployment, mount, own, is_uploaded=is_uploaded)
    edited = dict(list(versions.edited().items())[:COMPARED_MAX]) if versions else {}
    arguments = {"path": mount.beside, "imprint": imprint, "files": edited}
    asked = [node for node, why in blocked.items() if edited and why in _COMPARED]
    compared = await here.tasks.all_of({node: inspect_host(here, deployment, node, arguments) for node in asked})
    rows = []
    for node, why in blocked.items():
        found = compared.get(node)
        if versions is not None and found is not None and found.version != UNKNOWN:
            has_last = found.applied == upload_id(mount) and why is not Obstacle.OLD_MODES
            since = replace(versions, previous=versions.last) if has_last else versions
            edits = [edit for name in edited for edit in since.left(name, found.files.get(name, ""))]
            is_left = bool(edits) or (len(edited) == COMPARED_MAX and why is not Obstacle.OLD_MODES)
        elif versions is not None and why is not Obstacle.NOT_RESTARTED:
            edits = [edit for name in edited for edit in versions.left(name, versions.last.get(name, ""))]
            is_left = bool(edits)
        else:
            is_edited = imprint != mount.imprint or (not is_uploaded and mount.modes != "")
            edits, is_left = [], why is Obstacle.NOT_RESTARTED or is_edited
        if is_left:
            rows.append(_row(state, mount, node, here.cluster.display_name(node), why, edits))
    return rows


async def list_upload(here: CommandedNode, command: Command, deployment: Deployment) -> ListUploadReply:
    for mount in _uploads(deployment.state):
        if mount.payload is not None and mount.payload.digest == command["digest"]:
            inner = uploaded_path(deployment.state, mount.source).inner
            return {"files": dict(await here.tasks.io(ListUpload(deployment.id, mount.payload, inner)))}
    raise CommandError(ErrorCode.NOT_FOUND, f"{deployment.name} has no such upload")


def _obstacles(
    state: State,
    mount: Mount,
    imprint: str,
    modes: str,
    identity: str | None,
    hosts: Mapping[NodeId, InspectedUpload | None],
) -> Iterator[tuple[NodeId, Obstacle]]:
    for node, found in hosts.items():
        if found is None or not found.version or found.identity == identity:
            continue
        if found.version == imprint:
            is_own = is_checkout(state, mount, node)
            if modes not in ("", found.modes) and (is_own or (imprint, modes) == (mount.imprint, mount.modes)):
                yield node, Obstacle.CHECKOUT if is_own else Obstacle.OLD_MODES
        elif why := obstacle(state, mount, imprint, node, found.version, modes if imprint == mount.imprint else ""):
            yield node, why
        elif imprint == mount.imprint and is_version(found.version):
            yield node, Obstacle.NOT_RESTARTED


async def _versions(
    here: CommandedNode, deployment: Deployment, mount: Mount, own: Files, *, is_uploaded: bool
) -> Versions | None:
    """Return None if the last upload cannot be listed."""
    if (last := own if is_uploaded else await uploaded_files(here, deployment, mount)) is None:
        return None
    earlier = (
        each for each in _uploads(deployment.state) if each.source == mount.source and each.payload != mount.payload
    )
    before = next((each for each in earlier if version_of(each) in mount.replaces[-1:]), None)
    previous = None if before is None else await uploaded_files(here, deployment, before)
    return Versions(own, last, last if previous is None else previous)


def _uploads(state: State) -> list[Mount]:
    """Return the writable mounts of all specs, newest first."""
    generations = sorted(state.specs, key=lambda each: each.order, reverse=True)
    return [mount for each in generations for mount in writable_relative_mounts(state.specs[each]).values()]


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
        "edits": sorted(edits, key=lambda edit: (not edit["is_conflict"], edit["change"] == "mode"))[:NAMED_MAX],
    }
