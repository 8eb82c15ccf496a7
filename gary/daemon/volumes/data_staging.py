"""The target's side of a copy: create its staging areas, check the destinations, and put the data in place.

Each step of a switch is one rename. The records and the files tell which steps are done, so it can be repeated after a
crash. Only one method may run at a time for each copy. Methods raise ``DataError``, ``RuntimeFailure`` or ``OSError``.

An existing volume keeps its name, so that a slot cannot choose an older anonymous volume later. On Podman, new volumes
get ``o=uid=…,gid=…``, or the first start would reset the owner of their root.
"""

from __future__ import annotations

import asyncio
import os
import stat
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from posixpath import normpath

from gary.core.io.data_requests import DataOwner, PrepareCopy
from gary.daemon.volumes.data_locations import DataLocator
from gary.daemon.volumes.volume_holds import VolumeHolds
from gary.runtime import volume_links
from gary.runtime.base import VolumeLabels, volume_name, with_confined_label
from gary.runtime.volume_store import VolumeStore
from gary.spec import Mount, MountType
from gary.text.printable import printable
from gary.volumes import disk_roots, local_users, paths
from gary.volumes.base import DataKind, FoundData
from gary.volumes.errors import DataError
from gary.volumes.staging import Copy, CopyRecords, StagedMount, mount_key, short_hash
from gary.volumes.usage import Usage, have_same_contents, measure

COMPOSE_LABEL = "com.docker.compose."
_BEFORE = ".before-"


class Staging:
    """``locate`` returns a ``DataLocator`` for the engine's current state. ``reserve_bytes`` must stay free."""

    def __init__(
        self,
        records: CopyRecords,
        volumes: Callable[[], VolumeStore],
        holds: VolumeHolds,
        locate: Callable[[], Awaitable[DataLocator]],
        reserve_bytes: int,
    ) -> None:
        self._records = records
        self._volumes = volumes
        self._holds = holds
        self._locate = locate
        self._reserve_bytes = reserve_bytes

    async def free_bytes(self, directory: Path) -> int:
        """Return the free space in ``directory``, less the reserve."""
        disk = await asyncio.to_thread(os.statvfs, directory)
        return max(0, disk.f_bavail * disk.f_frsize - self._reserve_bytes)

    async def prepare(self, request: PrepareCopy) -> None:
        """See ``PrepareCopy``."""
        locator, before = await self._locate(), await asyncio.to_thread(self._records.get, request.copy)
        copy = await asyncio.to_thread(self._plan, locator, request, before)
        for stage in () if before is None else before.stages:
            await asyncio.to_thread(self._records.forget_staged, copy, stage)
            if all(stage.directory != kept.directory for kept in copy.stages):
                await stage.remove()
            elif stage.directory.name in locator.storage.volumes:
                await stage.remove()
                await self._volumes().remove(stage.directory.name)
        await self._check_space(copy, request.data)
        await asyncio.to_thread(self._create, copy)

    @asynccontextmanager
    async def filling(self, id: str, *, is_final: bool) -> AsyncIterator[Copy]:
        """Yield a prepared copy. The block writes ``StagedMount.data`` of all its stages, and flushes them.

        The copy can be switched to only if the last such block was final and succeeded.
        """
        copy = await self._prepared(id)
        for stage in copy.stages:
            await asyncio.to_thread(stage.mark, is_complete=False)
        yield copy
        locator = await self._locate()
        for stage in copy.stages:
            await asyncio.to_thread(_check_staged, locator, stage)
            await asyncio.to_thread(_check_can_hide, locator, stage)
            if stage.is_file:  # Only now can it be compared with the file at the destination.
                await self._must_set_aside(locator, copy, stage)
        for stage in copy.stages if is_final else ():
            await asyncio.to_thread(stage.mark, is_complete=True)

    async def switch(self, id: str) -> tuple[str, ...]:
        """See ``SwitchToCopy``."""
        copy, locator = await self._prepared(id), await self._locate()
        await asyncio.to_thread(_resume, copy)
        pending = await asyncio.to_thread(self._pending, locator, copy)
        for stage, sets_aside in [(stage, await self._must_set_aside(locator, copy, stage)) for stage in pending]:
            await self._put_in_place(locator, copy, stage, sets_aside=sets_aside)
        return await asyncio.to_thread(self._confirm, await self._locate(), await self._prepared(id))

    async def discard(self, id: str) -> None:
        """Delete a copy's staging areas and its record, if it has any."""
        if (copy := await asyncio.to_thread(self._records.get, id)) is not None:
            await asyncio.to_thread(_resume, copy)
            for stage in copy.stages:
                await asyncio.to_thread(self._records.forget_staged, copy, stage)
                await stage.remove()
                await asyncio.to_thread(_repair_volume, stage)
            await asyncio.to_thread(self._records.drop, id)

    async def set_aside(self, locator: DataLocator, copy: Copy, stage: StagedMount) -> None:
        """Rename the data at the destination to ``stage.aside``. A volume is left without its directory."""
        aside = Path(stage.aside)
        if stage.volume:
            # With Compose's labels, Compose could take it for the project's volume.
            plain = replace(stage, labels=tuple(each for each in stage.labels if not each[0].startswith(COMPOSE_LABEL)))
            aside = await self._provide(locator, copy, plain, stage.aside, like=stage.destination)
        await asyncio.to_thread(_set_aside, stage, aside)
        await asyncio.to_thread(self._records.forget, copy, stage)

    async def _prepared(self, id: str) -> Copy:
        if (copy := await asyncio.to_thread(self._records.get, id)) is None:
            raise DataError("this host has no staging area for the copy")
        return copy

    def _plan(self, locator: DataLocator, request: PrepareCopy, before: Copy | None) -> Copy:
        owner = request.owner
        earlier = {} if before is None else {(stage.mount, stage.destination): stage for stage in before.stages}
        stages = []
        for found in request.data:
            if found.owner_offset != locator.owner_offset:
                raise DataError(
                    f"cannot copy {found.mount}: a container's root has user ID {found.owner_offset} on its host and "
                    f"{locator.owner_offset} here; give both engines the same userns-remap range"
                )
            stage = new_stage(locator, request, found)
            if kept := earlier.get((stage.mount, stage.destination)):
                stage = replace(stage, directory=kept.directory, aside=kept.aside)
            stages.append(stage)
        copy = Copy(request.copy, owner.deployment, owner.application, owner.node, tuple(stages))
        _resume(copy)
        for stage in stages:
            check_destination(locator, copy, stage)
            if (found_there := _at_destination(stage)) is None:
                continue
            may_be_equal = stage.is_file and stat.S_ISREG(found_there.st_mode)
            if not (
                may_be_equal or disk_roots.is_vacant(stage.destination) or self._is_earlier_copy(locator, copy, stage)
            ):
                raise _other_data(stage)
        locator.check_other_mounts(owner, [stage.mount for stage in stages])
        return copy

    async def _check_space(self, copy: Copy, data: tuple[FoundData, ...]) -> None:
        disks: defaultdict[int, list[tuple[StagedMount, FoundData, Usage]]] = defaultdict(list)
        for stage, found in zip(copy.stages, data, strict=True):
            device, present = await asyncio.to_thread(self._find_staged, copy, stage)
            disks[device].append((stage, found, Usage() if present is None else await measure(present)))
        for entries in disks.values():
            directory = entries[0][0].directory.parent
            disk = await asyncio.to_thread(os.statvfs, directory)
            # The final pass writes each file under a temporary name, before it replaces the earlier version.
            needed = sum(max(0, found.size_bytes - staged.size_bytes) for _, found, staged in entries)
            needed += max(found.largest_bytes for _, found, _ in entries)
            if needed > (free := max(0, disk.f_bavail * disk.f_frsize - self._reserve_bytes)):
                raise DataError(
                    f"not enough disk space in {directory}: the copy needs {-(-needed // 10**6)} MB, and "
                    f"{free // 10**6} MB are free beyond the setting disk_free_mb"
                )
            files = sum(found.files - staged.files for _, found, staged in entries)
            if disk.f_files and files > disk.f_favail:
                raise DataError(
                    f"not enough inodes in {directory}: the copy needs {files}, and {disk.f_favail} are free"
                )

    def _find_staged(self, copy: Copy, stage: StagedMount) -> tuple[int, Path | None]:
        """Return the device of a stage, and the path of what has been copied for it so far."""
        present = stage.destination if self._is_placed(copy, stage) else stage.data
        return stage.directory.parent.stat().st_dev, None if paths.status(present) is None else present

    def _create(self, copy: Copy) -> None:
        self._records.put(copy)
        for stage in copy.stages:
            stage.create()
            if self._is_placed(copy, stage):
                stage.mark(is_complete=False)
                if _is_disk_root(stage):
                    self._records.forget(copy, stage)  # It names the mount point's inode, which stays.
                    disk_roots.move_out(stage.destination, stage.data)
                else:
                    paths.rename(stage.destination, stage.data)
            _repair_volume(stage)

    def _is_placed(self, copy: Copy, stage: StagedMount) -> bool:
        has_moved = paths.status(stage.data) is None and _at_destination(stage) is not None
        return has_moved and self._records.placed_by(copy, stage) == copy.id

    def _is_earlier_copy(self, locator: DataLocator, copy: Copy, stage: StagedMount) -> bool:
        volume = locator.storage.volumes.get(stage.volume)
        is_labelled = volume is not None and volume.deployment == copy.deployment
        return stage.is_former or is_labelled or self._records.placed_by(copy, stage) is not None

    def _pending(self, locator: DataLocator, copy: Copy) -> list[StagedMount]:
        """Return the stages that are not in place yet, after checking them."""
        pending = [stage for stage in copy.stages if not self._is_placed(copy, stage)]
        for stage in pending:
            _check_staged(locator, stage)
            if not stage.is_complete():
                raise DataError(f"the copy of {stage.mount} is not complete")
            path = (
                locator.volume_path(stage.volume, copy.deployment)
                if stage.volume
                else locator.host_path(stage.mount.name, copy.application)
            )
            if path != stage.destination:
                raise DataError(f"{stage.mount} led to {stage.destination} when the copy began, and now to {path}")
            check_destination(locator, copy, stage)
        return pending

    async def _must_set_aside(self, locator: DataLocator, copy: Copy, stage: StagedMount) -> bool:
        """Whether the destination has an earlier copy, rather than nothing worth keeping. Raises for other data."""
        found = await asyncio.to_thread(_at_destination, stage)
        if found is None or await asyncio.to_thread(disk_roots.is_vacant, stage.destination):
            return False
        if stage.is_file and stat.S_ISREG(found.st_mode) and await have_same_contents(stage.data, stage.destination):
            return False
        if not await asyncio.to_thread(self._is_earlier_copy, locator, copy, stage):
            raise _other_data(stage)
        return True

    async def _put_in_place(self, locator: DataLocator, copy: Copy, stage: StagedMount, *, sets_aside: bool) -> None:
        if sets_aside:
            await self.set_aside(locator, copy, stage)
        if stage.volume:
            async with self._holds.placing:
                if await self._provide(locator, copy, stage, stage.volume, like=stage.data) != stage.destination:
                    raise DataError(f"the engine did not create the volume {stage.volume} at {stage.destination}")
                await asyncio.to_thread(_repair_volume, stage)
                await self._holds.hold(copy.deployment, stage.mount.slot, stage.volume)
        await asyncio.to_thread(self._rename_staged, copy, stage)

    async def _provide(self, locator: DataLocator, copy: Copy, stage: StagedMount, name: str, like: Path) -> Path:
        root = await asyncio.to_thread(like.lstat)
        mount = Mount(MountType.VOLUME, "", stage.target, external_name=name, labels=stage.labels)
        slot = VolumeLabels(copy.deployment, stage.mount.slot, copy.node)
        path = Path(await self._volumes().provide(slot, copy.application, mount, (root.st_uid, root.st_gid)))
        path = await asyncio.to_thread(path.parent.resolve) / path.name
        if not locator.owner_offset:  # With userns-remap, a container's root must pass through it.
            await asyncio.to_thread(local_users.close, path.parent)
        await asyncio.to_thread(paths.flush, path.parent.parent)  # The engine does not flush a new volume's directory.
        return path

    def _rename_staged(self, copy: Copy, stage: StagedMount) -> None:
        if _is_disk_root(stage):
            disk_roots.begin_arrival(stage.destination, stage.data)
            self._records.place(copy, stage, stage.destination.lstat().st_ino)
            disk_roots.resume(stage.destination)
            return
        paths.make_parents(stage.destination, stage.closed_depth)
        if not stage.volume and local_users.exposed_file(stage.data, stage.destination) is not None:
            stage = self._hide(copy.id, stage)
        self._records.place(copy, stage, stage.data.lstat().st_ino)
        _clear(stage.destination)
        paths.rename(stage.data, stage.destination)

    def _hide(self, id: str, stage: StagedMount) -> StagedMount:
        """Make the destination a symbolic link into a closed directory. Return the stage with its new destination."""
        hidden, copy = replace(stage, destination=_hidden_path(stage)), self._records.get(id)
        assert copy is not None
        link = os.urandom(8).hex()
        local_users.make_closed_directory(hidden.destination.parent)
        with paths.directory(stage.directory) as directory:
            os.symlink(hidden.destination.relative_to(stage.destination.parent), link, dir_fd=directory)
        _clear(stage.destination)
        paths.rename(stage.directory / link, stage.destination)
        self._records.put(replace(copy, stages=tuple(hidden if each == stage else each for each in copy.stages)))
        return hidden

    def _confirm(self, locator: DataLocator, copy: Copy) -> tuple[str, ...]:
        """Check that all data is in place, and return the names of the earlier copies that were set aside."""
        volumes = locator.storage.volumes
        for stage in copy.stages:
            if not self._is_placed(copy, stage) or (stage.volume and stage.volume not in volumes):
                raise DataError(f"{stage.mount} was removed during the switch")
        return tuple(s.aside for s in copy.stages if (s.aside in volumes if s.volume else os.path.lexists(s.aside)))


def new_stage(locator: DataLocator, request: PrepareCopy, found: FoundData) -> StagedMount:
    mount, owner = found.mount, request.owner
    name = f".gary-copy-{short_hash(request.copy, mount_key(mount))}"
    suffix = f"{_BEFORE}{time.strftime('%Y%m%d')}-{name[-6:]}"
    written, is_former = _written_as(owner, found), mount in request.former
    if mount.kind is DataKind.PATH:
        path = locator.host_path(mount.name, owner.application)
        if disk_roots.is_root(path) and not found.is_file:
            return StagedMount(mount, path / name, path, str(disk_roots.new_aside(path)), False, is_former)
        parent = next(parent for parent in path.parents if paths.status(parent) is not None)
        # As for initial contents: on the user's machine, only the project's directory may have protected the files.
        depth = max(1, sum(part != ".." for part in Path(written.beside).parts)) if written.beside else 0
        return StagedMount(mount, parent / name, path, f"{path}{suffix}", found.is_file, is_former, closed_depth=depth)
    volume = mount.name
    if mount.kind is DataKind.ANONYMOUS:
        slot = VolumeLabels(owner.deployment, mount.slot, owner.node)
        new = "".join(short_hash(name, str(part)) for part in range(4))
        volume = locator.storage.labelled.get(slot, {}).get(mount.name, new)
    aside = (volume if mount.kind is DataKind.VOLUME else f"{owner.application}_{volume[:12]}") + suffix
    # Docker takes every directory among its volumes for a volume when it starts, so stage beside them if possible.
    volumes = locator.volumes_dir
    parent = volumes.parent if _can_rename(volumes.parent, volumes) else volumes
    path = locator.volume_path(volume, owner.deployment, owner.services.values())
    return StagedMount(
        mount, parent / name, path, aside, False, is_former, volume, normpath(written.target), written.labels
    )


def earlier_copies(locator: DataLocator, stage: StagedMount) -> tuple[str, ...]:
    """Return the volumes or paths to which data at the stage's destination has been set aside."""
    prefix, parent = stage.aside.rpartition(_BEFORE[1:])[0] + _BEFORE[1:], Path(stage.aside).parent
    names = locator.storage.volumes if stage.volume else map(str, parent.iterdir())
    return tuple(sorted(name for name in names if name.startswith(prefix)))


def _written_as(owner: DataOwner, found: FoundData) -> Mount:
    """Return the service's mount for the data. A volume that only the image declares gets a plain one."""
    mount, service = found.mount, owner.services.get(found.mount.slot)
    for written in () if service is None else service.mounts:
        names = {
            DataKind.PATH: written.source,
            DataKind.VOLUME: volume_name(owner.application, written),
            DataKind.ANONYMOUS: normpath(written.target),
        }
        if service is not None and names[mount.kind] == mount.name:
            return with_confined_label(owner.application, service, written)
    return Mount(MountType.VOLUME, "", mount.name)


def _can_rename(one: Path, other: Path) -> bool:
    """Whether entries can be renamed between two directories: they are on one mount, and in one btrfs subvolume."""
    points = paths.mount_points()
    mounts = [{point for point in points if path.is_relative_to(point)} for path in (one, other)]
    return mounts[0] == mounts[1] and one.stat().st_dev == other.stat().st_dev


def _at_destination(stage: StagedMount) -> os.stat_result | None:
    """Return the status of what the stage would replace. A linked volume counts as missing."""
    return None if stage.volume and volume_links.target_of(stage.destination) else paths.status(stage.destination)


def _is_disk_root(stage: StagedMount) -> bool:
    """Whether the destination is a mount point, which has its stage inside."""
    return stage.directory.parent == stage.destination


def _resume(copy: Copy) -> None:
    for stage in filter(_is_disk_root, copy.stages):
        disk_roots.resume(stage.destination)


def check_destination(locator: DataLocator, copy: Copy, stage: StagedMount) -> None:
    path = stage.destination
    locator.check_unused(stage.mount, path)
    fixed = paths.mount_points() - ({path} if _is_disk_root(stage) else set())
    if points := sorted(point for point in fixed if point.is_relative_to(path)):
        raise DataError(
            f"cannot replace {stage.mount}: {points[0]} is a mount point, which cannot be renamed; mount that file "
            "system on a parent directory instead"
        )
    parent = next(parent for parent in path.parents if paths.status(parent) is not None)
    if not _is_disk_root(stage) and not _can_rename(stage.directory.parent, parent):
        raise DataError(f"cannot replace {stage.mount}: {parent} is on another file system than {stage.directory}")
    if stage.mount.kind is DataKind.ANONYMOUS:
        slot = VolumeLabels(copy.deployment, stage.mount.slot, copy.node)
        for used in locator.storage.mounts:
            if (used.slot, used.target) == (slot, stage.mount.name) and used.volume != stage.volume:
                raise DataError(f"the container {used.container} has another volume at {used.target}; remove it")


def _check_staged(locator: DataLocator, stage: StagedMount) -> None:
    stage.check()
    if stage.directory.name in locator.storage.volumes:
        raise DataError(f"the engine lists {stage.directory} as a volume since its restart, and may have pruned it")
    found = paths.status(stage.data)
    if found is None or not (stat.S_ISREG if stage.is_file else stat.S_ISDIR)(found.st_mode):
        raise DataError(f"the staged copy of {stage.mount} is missing or is of the wrong type")


def _hidden_path(stage: StagedMount) -> Path:
    closed = f".gary-private-{short_hash(stage.directory.name)}"
    return stage.destination.with_name(closed) / stage.destination.name


def _check_can_hide(locator: DataLocator, stage: StagedMount) -> None:
    """Raise if the staged data would give local users privileges, and its path cannot become a symbolic link."""
    is_fixed = not stage.volume and (_is_disk_root(stage) or not locator.allows(_hidden_path(stage)))
    if is_fixed and (file := local_users.exposed_file(stage.data, stage.destination)) is not None:
        name = printable(str(stage.destination / file.relative_to(stage.data)))
        raise DataError(
            f"cannot copy {stage.mount}: {name} is a device, or has a setuid or setgid bit or capabilities, and this "
            f"host's users could use it; remove that, or make sure that only root can enter {stage.destination.parent}"
        )


def _clear(destination: Path) -> None:
    if paths.is_vacant(destination):
        paths.remove_vacant(destination)


def _other_data(stage: StagedMount) -> DataError:
    what = f"the volume {stage.volume}" if stage.volume else stage.destination
    return DataError(f"{what} already has data that is not an earlier copy of Gary's; move it away or remove it")


def _set_aside(stage: StagedMount, aside: Path) -> None:
    if _is_disk_root(stage):
        disk_roots.move_out(stage.destination, aside if paths.is_vacant(aside) else disk_roots.new_aside(aside.parent))
        return
    if not paths.is_vacant(aside):
        raise DataError(f"cannot set {stage.mount} aside: {stage.aside} already exists")
    (paths.rename if stage.volume else local_users.set_aside)(stage.destination, aside)


def _repair_volume(stage: StagedMount) -> None:
    """Give a volume an empty directory if its own was renamed. The engine cannot mount it without one."""
    if stage.volume and paths.status(stage.destination.parent) is not None:
        paths.make_directory(stage.destination, 0o755)
