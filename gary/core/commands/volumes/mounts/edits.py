"""Decides whether a deploy sends the user's edits of a writable relative bind mount. No IO.

A path that still has the contents of an upload has not been written, and gets the new upload. Any other is the
service's data, unless the file lists it as ``code``. The host checks that again before each start
(``gary.uploads.edits``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto
from typing import Final

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.carry_over import writable_relative_mounts
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import is_checkout, is_version, later_versions, version_of
from gary.core.volumes.path_search import OTHER
from gary.model.identity import NodeId
from gary.spec import Mount, Spec
from gary.spec.files import shown_path
from gary.spec.host_data import FILE, UNKNOWN

VERSIONS_MAX: Final = 16
"""How many earlier versions of a path are remembered. A host whose copy is older treats it as written."""

Seen = Mapping[NodeId, str | None]
"""For each host on which a service writes to a path, ``InspectedUpload.version``, or None if it has not answered.

If only modes are edited, a host that already has them has their hash instead.
"""


class Obstacle(StrEnum):
    """Why a host lacks an edit."""

    WRITTEN = auto()
    CHECKOUT = auto()
    UNREADABLE = auto()
    OTHER_TYPE = auto()
    NOT_RESTARTED = auto()
    OLD_MODES = auto()

    def describe(self, hosts: str) -> str:
        return {
            Obstacle.WRITTEN: f"it has been written on {hosts}",
            Obstacle.CHECKOUT: f"it was deployed from the checkout on {hosts}, which no other checkout overwrites",
            Obstacle.UNREADABLE: f"on {hosts} it is a symbolic link, unreadable, or too large to check for writes",
            Obstacle.OTHER_TYPE: f"one of your copy and that on {hosts} is a file, and the other is a directory",
            Obstacle.NOT_RESTARTED: f"on {hosts} it is edited when the service next starts",
            Obstacle.OLD_MODES: f"{hosts} still has the earlier modes",
        }[self]


@dataclass(slots=True)
class EditPlan:
    """``kept``: the paths whose edits some host may not get. ``updated``: those whose edits the hosts are to apply.

    ``needless``: those that the client can skip uploading.
    """

    kept: list[str] = field(default_factory=list)
    updated: list[str] = field(default_factory=list)
    needless: set[str] = field(default_factory=set)


def edited_mounts(old: Spec | None, spec: Spec) -> list[Mount]:
    """Return the mounts whose contents the user has edited, or whose modes may differ from the last upload."""
    known, mounts = writable_relative_mounts(old), writable_relative_mounts(spec)
    return [
        mount
        for path, mount in mounts.items()
        if (before := known.get(path))
        if _has_new_contents(before, mount) or _may_have_new_modes(before, mount)
    ]


def _has_new_contents(before: Mount, mount: Mount) -> bool:
    """Whether the user's copy of a path exists, and differs from its last upload."""
    return is_version(mount.imprint) and mount.imprint != version_of(before)


def _may_have_new_modes(before: Mount, mount: Mount) -> bool:
    is_same = before.payload is not None and mount.imprint == before.imprint
    return is_same and mount.modes not in ("", before.modes)


def uploaded_versions(state: State, mount: Mount) -> tuple[str, ...]:
    """Return the content hashes that the path of a deployed mount may have without any write, oldest first."""
    earlier = (*mount.replaces, *sorted(later_versions(state, mount).difference(mount.replaces)))
    return tuple(filter(is_version, (*earlier, version_of(mount))))


def obstacle(
    state: State, before: Mount, imprint: str, node: NodeId, version: str | None, modes: str = ""
) -> Obstacle | None:
    """Return why ``node``, which has ``version`` at the path of ``before``, would not get the contents ``imprint``.

    ``modes``: the hash of the user's modes, if only those are edited.
    """
    is_file = imprint.startswith(FILE)
    if version == (modes or imprint):
        return None
    if is_checkout(state, before, node):
        return Obstacle.CHECKOUT
    if version and is_version(version):
        return None if version.startswith(FILE) == is_file else Obstacle.OTHER_TYPE
    return {OTHER: Obstacle.WRITTEN, UNKNOWN: Obstacle.UNREADABLE}.get(version or "")


def choose_version(
    state: State,
    before: Mount,
    mount: Mount,
    seen: Seen | None,
    client: NodeId,
    name: Callable[[NodeId], str],
    plan: EditPlan,
    *,
    is_code: bool,
) -> tuple[Mount, list[str]]:
    """Return the last upload of a path or the user's ``mount``, with notes. ``client``: the deploy's host.

    ``seen`` is None if the search has found no edit.
    """
    path, imprint = shown_path(mount.beside), mount.imprint
    if seen is None:
        if imprint == before.imprint and before.replaces:
            plan.updated.append(mount.beside)  # A write may have come before the last edit.
        return before, _notes_without_edit(before, mount)
    versions = uploaded_versions(state, before)
    modes = "" if _has_new_contents(before, mount) else mount.modes
    blocked = {node: why for node in seen if (why := obstacle(state, before, imprint, node, seen[node], modes))}
    plan.kept += [mount.beside] if blocked else []
    blocked = {node: why for node, why in blocked.items() if not (is_code and why is Obstacle.WRITTEN)}
    # On such a host, the path may be the user's only copy, or the service may have written it.
    having = {
        node
        for node, version in seen.items()
        if version == (modes or imprint) and (version not in versions or node == before.original_at)
    }
    # A container sees an edit in its directory at once, but an editor may have replaced its single file.
    waiting = seen.keys() - blocked.keys() - (set() if imprint.startswith(FILE) and not modes else having)
    if Obstacle.CHECKOUT in blocked.values() or (seen and not waiting):
        return before, []
    plan.updated.append(mount.beside)
    unseen = sorted(name(node) for node in waiting if seen[node] is None)
    proviso = f"; on {listed(unseen)} it is used only if the service has not written there" if unseen else ""
    if modes:
        having = {node for node in having if is_checkout(state, before, node)}
    edited = replace(
        mount,
        replaces=() if having and having == seen.keys() else versions[-VERSIONS_MAX:],
        in_place=imprint if having else "",
        original_at=client if client in having else "",
    )
    return edited, [f"{path} has changed and will be uploaded{proviso}"]


def _notes_without_edit(before: Mount, mount: Mount) -> list[str]:
    if mount.imprint == UNKNOWN:
        cause = "your copy is too large or unreadable, so no edit is uploaded"
    elif version_of(mount) != version_of(before):
        cause = "it has no files here"
    else:
        return []
    return [f"{shown_path(mount.beside)} keeps its contents, because {cause}"]
