"""Plans the writable relative bind mounts of a rollback, like a deploy of the earlier files."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from gary.core.client.code_edits import staying_behind
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.carry_over import writable_relative_mounts
from gary.core.commands.volumes.mounts.edit_search import search_edited, uploaded_files
from gary.core.commands.volumes.mounts.edits import EditPlan, Seen, choose_version, edited_mounts
from gary.core.commands.volumes.mounts.initial_contents import with_uploads
from gary.core.commands.volumes.mounts.left_edits import find_left_edits
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.initial_contents import is_version, later_versions, version_of
from gary.spec import Mount, Spec, fingerprint
from gary.spec.files import shown_path
from gary.spec.host_data import code_paths

if TYPE_CHECKING:
    from gary.protocol.replies.uploads import LeftEdits


@dataclass(slots=True)
class RolledBackEdits:
    """``spec``: the one to deploy. ``left``: the earlier files that hosts do not get."""

    spec: Spec
    notes: list[str] = field(default_factory=list)
    left: list[LeftEdits] = field(default_factory=list)


async def plan_edits(here: CommandedNode, deployment: Deployment, target: Spec) -> RolledBackEdits:
    """A path keeps its current upload unless a host may take that of ``target``, so that nothing restarts in vain."""
    state, result, edits = deployment.state, RolledBackEdits(target), EditPlan()
    current, earlier = writable_relative_mounts(state.spec), writable_relative_mounts(target)
    paths = [path for path, mount in earlier.items() if path in current and _is_comparable(current[path], mount)]
    edited = [mount for mount in edited_mounts(state.spec, target) if mount.beside in paths]
    found, chosen = await search_edited(here, deployment, edited) if edited else {}, dict(earlier)
    code = code_paths(target.services)
    for path in paths:
        before, mount, seen = current[path], earlier[path], found.get(path)
        chosen[path], _ = choose_version(
            state, before, mount, seen, "", here.cluster.display_name, edits, is_code=path in code
        )
        not_rolled_back = f"{shown_path(path)} is not rolled back, because"
        if seen is None:
            if version_of(mount) != version_of(before):
                result.notes.append(f"{not_rolled_back} that generation has no upload of it")
        elif chosen[path] is not before and _already_replaces(state, mount, seen):
            chosen[path] = mount  # Replicas that have not been updated yet keep their containers.
        elif chosen[path] is not before and before.in_place:
            chosen[path] = before
            result.notes.append(f"{not_rolled_back} it was edited on its host")
    for path in edits.kept:
        mount = earlier[path]
        files = await uploaded_files(here, deployment, mount)
        rows = await find_left_edits(here, deployment, current[path], mount.imprint, mount.modes, files)
        result.left += staying_behind(rows, code)
    if chosen != earlier and not _may_need_snapshot(state, target, spec := with_uploads(target, chosen)):
        result.spec = spec
    return result


def _is_comparable(before: Mount, mount: Mount) -> bool:
    """Without a hash of an upload's modes, only its host can tell whether they differ for the same contents."""
    has_unknown_modes = mount.imprint == before.imprint and mount.payload != before.payload and not mount.modes
    return mount.source == before.source and not has_unknown_modes


def _already_replaces(state: State, mount: Mount, seen: Seen) -> bool:
    """Whether the unchanged ``mount`` of an earlier generation edits all the unwritten versions that hosts have."""
    known = {mount.imprint, *mount.replaces, *later_versions(state, mount)}
    return known.issuperset(version for version in seen.values() if version and is_version(version))


def _may_need_snapshot(state: State, target: Spec, planned: Spec) -> bool:
    """Whether a replicated service that fails, or is replaced anyway, would not get exactly its version in ``target``.

    The snapshot from before its update belongs to that version. After a restore, any other would edit it again.
    """
    return any(
        state.is_failing or new.name not in state.services or fingerprint(new) != fingerprint(state.services[new.name])
        for old, new in zip(target.services, planned.services, strict=True)
        if old.replicate and old != new
    )
