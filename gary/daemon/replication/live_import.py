"""Copy a group's ordinary volumes and paths into its live data, and back out.

An import copies every mount into a stage, flushes it, sets the original aside, and only then puts the stage in place.
So an original never remains beside an entry that containers write to, and a repeated import cannot bring it back.
An export is a ``Staging`` copy whose ID is kept in the live data, so a repeated export skips what it has placed.

Only one method may run at a time for each store. Methods raise ``DataError``, ``RuntimeFailure`` or ``OSError``.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from posixpath import normpath

from gary.config import AgentConfig
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.io.data_requests import DataOwner, PrepareCopy
from gary.core.io.snapshot_requests import ExportedData, anonymous_volumes_of
from gary.daemon.volumes.data_host import DataHost
from gary.daemon.volumes.data_locations import DataLocator, slots_of
from gary.daemon.volumes.data_staging import COMPOSE_LABEL, Staging, check_destination, earlier_copies, new_stage
from gary.model.identity import service_of
from gary.runtime.errors import EngineUnavailable
from gary.spec import Mount, MountType, Service, sources
from gary.spec.host_data import host_path_of, source_of
from gary.system.syscalls import syncfs
from gary.uploads.network_storage import is_on_network
from gary.volumes import disk_roots, paths, rsync
from gary.volumes.base import DataKind, DataMount, FoundData
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import Entry, LiveData, Origin, covers
from gary.volumes.sandbox_check import check_copying
from gary.volumes.staging import Copy, CopyRecords, StagedMount, short_hash
from gary.volumes.usage import measure

_log = logging.getLogger("gary")


@dataclass(frozen=True, slots=True)
class Original:
    """An ordinary volume or path on this host. ``stage`` has its place, and the name that it gets when set aside.

    ``placed_by``: the ID of the restore, move or export that has put it there, if any.
    """

    copy: Copy
    stage: StagedMount
    is_vacant: bool
    placed_by: str | None


def data_mount_of(application: str, slot: str, mount: Mount) -> DataMount | None:
    """Return the data that a slot's mount uses, or None if it cannot be replicated."""
    if mount.type is MountType.TMPFS:
        return None
    kind, name = place_of(application, mount)
    if kind is DataKind.VOLUME and (mount.driver not in ("", "local") or mount.options):
        return None
    return DataMount(kind, name, slot) if name else DataMount(DataKind.ANONYMOUS, normpath(mount.target), slot)


def origin_of(owner: DataOwner, mount: DataMount, owner_offset: int) -> Origin:
    for slot, service in owner.services.items():
        for written in service.mounts:
            if (used := data_mount_of(owner.application, slot, written)) and covers(used, mount):
                origin = Origin(mount, owner.node, owner_offset, written.target, written.beside, written.labels)
                return replace(origin, key=written.source) if mount.kind is DataKind.VOLUME else origin
    return Origin(mount, owner.node, owner_offset, mount.name if mount.kind is DataKind.ANONYMOUS else "/")


def check_parents(owner: DataOwner, mounts: Collection[DataMount]) -> None:
    """Raise if a service mounts a directory around replicated data, because it would not see that data there."""
    for slot, service in owner.services.items():
        for written in service.mounts:
            used = data_mount_of(owner.application, slot, written)
            if used is None or source_of(written) not in sources(service, read_only=written.read_only):
                continue
            if inner := [mount for mount in mounts if covers(used, mount) and not covers(mount, used)]:
                raise DataError(
                    f"{service.name} mounts {used}, which contains the replicated {inner[0]}; mount that path itself"
                )


class Importer:
    """Imports and exports the live data of this host's stores."""

    def __init__(self, config: AgentConfig, host: DataHost) -> None:
        self._host = host
        copies = config.copies_dir.resolve()
        # Exports have their own records, because ``KeepCopies`` ends every copy that the core does not know.
        self._records = CopyRecords(copies.with_name("exports"), copies.with_name("placed"))
        self._staging = Staging(self._records, host.volume_store, host.holds, host.locator, config.disk_free_mb * 10**6)

    async def prepare(self, owner: DataOwner, mounts: Collection[DataMount]) -> int:
        """Check that the mounts and the anonymous volumes can be imported once the owner stops. Return their size.

        The volumes are held, because the import would take a pruned one for a new one.
        """
        await check_copying("rsync")
        check_parents(owner, mounts)
        locator = await self._host.locator()
        originals = await self.originals(locator, owner, {*mounts, *locator.anonymous_mounts(owner)})
        storage = locator.storage
        others = tuple(used for used in storage.mounts if used.slot not in slots_of(owner))
        once_stopped = await self._host.locator(replace(storage, mounts=others))
        for original in originals:
            await asyncio.to_thread(_check_local, owner, original.stage)
            await asyncio.to_thread(check_destination, once_stopped, original.copy, original.stage)
        written = {used.volume for used in storage.mounts if used.is_running}
        for stage in (each.stage for each in originals if not each.is_vacant or each.stage.volume in written):
            if stage.volume:
                await self._host.holds.hold(owner.deployment, stage.mount.slot, stage.volume)
        return await size_of(originals)

    async def originals(self, locator: DataLocator, owner: DataOwner, mounts: Iterable[DataMount]) -> list[Original]:
        """Return the ordinary volumes and paths that this host has for ``mounts``."""
        found = [await asyncio.to_thread(self._original, locator, owner, mount) for mount in sorted(mounts)]
        return [original for original in found if original is not None]

    async def replacing(self, live: LiveData, owner: DataOwner, mounts: Collection[DataMount]) -> list[Original]:
        """Return the originals that ``ImportData`` copies."""
        locator = await self._host.locator()
        check_unused(locator, live)
        await self.recover(locator, live, owner)

        def is_wanted(original: Original) -> bool:
            # The engine creates empty volumes by itself, and a slot's older anonymous volume follows the imported one.
            is_doubtful = original.is_vacant or original.stage.mount.kind is DataKind.ANONYMOUS
            return not is_doubtful or original.placed_by is not None or live.covering(original.stage.mount) is None

        originals = await self.originals(locator, owner, {*mounts, *locator.anonymous_mounts(owner)})
        return await asyncio.to_thread(lambda: list(filter(is_wanted, originals)))

    async def exported(self, locator: DataLocator, live: LiveData, owner: DataOwner) -> list[Original]:
        """Return what this host has exported since the live data was last used. Services may have written to it."""
        if not (id := await asyncio.to_thread(live.export_id)):
            return []
        entries = await asyncio.to_thread(live.filled)
        originals = await self.originals(locator, _recorded(owner, entries), (entry.mount for entry in entries))
        return [original for original in originals if original.placed_by == id]

    async def stage(self, live: LiveData, owner: DataOwner, originals: Collection[Original]) -> dict[Origin, Original]:
        """Copy ``originals`` into their entries' stages, durably, for ``finish``. A failure leaves no stage."""
        if not originals:
            return {}
        await check_copying("rsync")
        locator, entries = await self._check(originals), []
        try:
            for original in originals:
                origin = origin_of(owner, original.stage.mount, locator.owner_offset)
                entries.append(
                    entry := await asyncio.to_thread(live.add, replace(origin, volume=original.stage.volume))
                )
                await asyncio.to_thread(entry.stage.create)
                await copy_to_stage(original.stage.destination, entry.stage)
            await self._check(originals)
        except Exception:
            for entry in entries:
                await entry.stage.remove()
            raise
        for entry in entries:
            await asyncio.to_thread(entry.stage.mark, is_complete=True)
        return {entry.origin: original for entry, original in zip(entries, originals, strict=True)}

    async def finish(self, live: LiveData, staged: Mapping[Origin, Original]) -> None:
        """Set the staged originals aside and put their copies in place. The live data is then newer than any export."""
        for origin, original in staged.items():
            entry = live.entry(origin)
            await self._set_aside(original)
            await asyncio.to_thread(entry.place_staged)
            await entry.stage.remove()
        await asyncio.to_thread(live.merge_nested)
        if id := await asyncio.to_thread(live.export_id):
            await self._staging.discard(id)
            await asyncio.to_thread(live.end_export)

    async def recover(self, locator: DataLocator, live: LiveData, owner: DataOwner) -> None:
        """Finish the interrupted import of each mount whose original was set aside, and undo those of the others."""
        for entry in await asyncio.to_thread(live.entries):
            if await asyncio.to_thread(entry.stage.is_complete):
                is_local = entry.origin.node == owner.node
                left = await self.originals(locator, owner, [entry.mount] if is_local else [])
                if all(original.is_vacant or original.stage.volume != entry.origin.volume for original in left):
                    await asyncio.to_thread(entry.place_staged)
            await entry.stage.remove()

    async def export(
        self, live: LiveData, owner: DataOwner, owned: Collection[str], kept: Collection[str] = ()
    ) -> None:
        """See ``ExportData``."""
        await check_copying("rsync")
        locator = await self._host.locator()
        check_unused(locator, live)
        await self.recover(locator, live, owner)
        await asyncio.to_thread(live.merge_nested)
        if not (id := await asyncio.to_thread(live.export_id)):
            await asyncio.to_thread(live.begin_export, id := os.urandom(8).hex())
        done = {original.stage.mount for original in await self.exported(locator, live, owner)}
        entries = await asyncio.to_thread(live.filled)
        pending = {entry.mount: entry for entry in entries if entry.mount not in done}
        for mount in pending:
            await asyncio.to_thread(_check_exportable, locator, owner, owned, mount)
        for mount in [mount for mount in pending if _name_of(mount) in kept]:
            beside = _beside(owner, pending.pop(mount), id)
            pending[beside.mount] = beside
        data = tuple([await measured(entry, entry.mount) for entry in pending.values()])
        try:
            await self._staging.prepare(PrepareCopy(id, _recorded(owner, pending.values()), data, frozenset(pending)))
            async with self._staging.filling(id, is_final=True) as copy:
                for stage in copy.stages:
                    await copy_to_stage(pending[stage.mount].data, stage)
            await self._staging.switch(id)
        finally:
            await self._staging.discard(id)

    async def find_exported(self, data: LiveData, owner: DataOwner) -> tuple[ExportedData, ...]:
        """See ``FindExported``."""
        locator, entries = await self._host.locator(), await asyncio.to_thread(data.filled)
        beside = {entry.mount: entry.origin.beside for entry in entries}
        stages = [original.stage for original in await self.originals(locator, _recorded(owner, entries), beside)]
        earlier = [await asyncio.to_thread(earlier_copies, locator, stage) for stage in stages]
        return tuple(ExportedData(s.mount, s.volume, beside[s.mount], e) for s, e in zip(stages, earlier, strict=True))

    def _original(self, locator: DataLocator, owner: DataOwner, mount: DataMount) -> Original | None:
        if not locator.has(owner, mount):
            return None
        location, id = locator.source(owner, mount), os.urandom(8).hex()
        stage = new_stage(locator, PrepareCopy(id, owner, (), frozenset()), FoundData(mount, is_file=location.is_file))
        stage = replace(stage, destination=location.path, volume=location.volume)
        copy = Copy(id, owner.deployment, owner.application, owner.node, (stage,))
        disk_roots.resume(location.path)
        is_vacant = disk_roots.is_vacant(location.path)
        # An emptied mount point keeps its inode, so a crash can leave a record that matches it.
        is_emptied = is_vacant and disk_roots.is_root(location.path)
        return Original(copy, stage, is_vacant, None if is_emptied else self._records.placed_by(copy, stage))

    async def _check(self, originals: Collection[Original]) -> DataLocator:
        locator = await self._host.locator()
        for original in originals:
            await asyncio.to_thread(check_destination, locator, original.copy, original.stage)
        return locator

    async def _set_aside(self, original: Original) -> None:
        copy, stage = original.copy, original.stage
        if not original.is_vacant:
            await self._staging.set_aside(await self._host.locator(), copy, stage)
            _log.info("%s is now replicated; the original is kept as %s", stage.mount, stage.aside)
        elif not stage.volume and not await asyncio.to_thread(disk_roots.is_root, stage.destination):
            await asyncio.to_thread(paths.remove_vacant, stage.destination)
        await asyncio.to_thread(self._records.forget, copy, stage)
        if stage.volume:
            await asyncio.to_thread(paths.make_directory, stage.destination, 0o755)
            await self._host.holds.release(copy.deployment, stage.volume)
            try:
                await self._host.volume_store().remove(stage.volume)
            except EngineUnavailable as error:  # A stopped container may still mount it.
                _log.warning("cannot remove the empty volume %s: %s", stage.volume, error.detail)


def _name_of(mount: DataMount) -> str:
    """Return the name of a mount in the lists of ``ExportData``."""
    return anonymous_volumes_of(mount.slot) if mount.kind is DataKind.ANONYMOUS else mount.name


def _beside(owner: DataOwner, entry: Entry, export_id: str) -> Entry:
    """Return ``entry`` with the destination of data that is set aside, and without Compose's labels."""
    mount = entry.mount
    suffix = f".before-{time.strftime('%Y%m%d')}-{short_hash(export_id, mount.slot, mount.name)[:6]}"
    if mount.kind is DataKind.ANONYMOUS:
        mount = DataMount(DataKind.VOLUME, f"{owner.application}_{service_of(mount.slot)}", mount.slot)
    return replace(entry, origin=replace(entry.origin, mount=replace(mount, name=mount.name + suffix), key=""))


def _check_exportable(locator: DataLocator, owner: DataOwner, owned: Collection[str], mount: DataMount) -> None:
    """Raise unless ``mount`` is ``owned``, or is a volume of the application that has no data on this host."""
    is_anonymous = mount.kind is DataKind.ANONYMOUS
    if _name_of(mount) in owned:
        return
    if is_anonymous or mount.name.startswith(f"{owner.application}_"):
        if not locator.has(owner, mount):
            return
        found = locator.source(owner, mount)  # An interrupted export may have created it.
        if locator.storage.volumes[found.volume].deployment == owner.deployment and paths.is_vacant(found.path):
            return
    raise DataError(
        f"cannot export {mount}: this host has never seen the replicated services mount it; if it is theirs, deploy "
        "once with that mount; otherwise turn replicate on again, and restore an earlier snapshot"
    )


def _check_local(owner: DataOwner, stage: StagedMount) -> None:
    """Raise for a path on network storage that the file has not included. The deploy may not have reached this host."""
    included = {host_path_of(m) for s in owner.services.values() for m in s.mounts if m.target in s.include_data}
    if not stage.volume and stage.mount.name not in included and is_on_network(str(stage.destination)):
        raise DataError(
            f"cannot replicate {stage.mount}: it is on network storage, where others may use it; list it in "
            "x-gary.same_everywhere, or in the service's x-gary.include_data"
        )


def check_unused(locator: DataLocator, live: LiveData) -> None:
    """Raise if a running container mounts a part of the live data."""
    for used in locator.storage.mounts:
        if used.is_running and Path(used.source).is_relative_to(live.directory):
            raise DataError(f"the running container {used.container} uses the replicated data")


async def size_of(originals: Iterable[Original]) -> int:
    return sum([(await measure(original.stage.destination)).size_bytes for original in originals])


def _recorded(owner: DataOwner, entries: Iterable[Entry]) -> DataOwner:
    """Return ``owner`` with services that mount only ``entries``, as they did when those were added."""
    mounts: dict[str, list[Mount]] = {}
    for entry in entries:
        mount, origin = entry.mount, entry.origin
        if mount.kind is DataKind.PATH:
            written = Mount(MountType.BIND, mount.name, origin.target, beside=origin.beside)
        else:
            name = mount.name if mount.kind is DataKind.VOLUME else ""
            labels = (*origin.labels, *_compose_labels(owner.application, origin))
            written = Mount(MountType.VOLUME, "", origin.target, external_name=name, labels=labels)
        mounts.setdefault(mount.slot, []).append(written)
    return replace(owner, services={slot: Service(slot, mounts=tuple(own)) for slot, own in mounts.items()})


def _compose_labels(application: str, origin: Origin) -> tuple[tuple[str, str], ...]:
    """Return the labels without which Compose warns that a volume is not its own. An external volume needs none.

    Compose offers to recreate a volume whose ``config-hash`` label differs from the file, but accepts one without it.
    """
    key = origin.mount.name.removeprefix(f"{application}_") if origin.key is None else origin.key
    if origin.mount.kind is not DataKind.VOLUME or not key:
        return ()
    return (f"{COMPOSE_LABEL}project", application), (f"{COMPOSE_LABEL}volume", key)


async def measured(entry: Entry, mount: DataMount) -> FoundData:
    """Measure ``mount``, which is all or a part of ``entry``."""
    path = await asyncio.to_thread(entry.path_of, mount)
    used, is_file = await measure(path), await asyncio.to_thread(path.is_file)
    return FoundData(mount, "", used.size_bytes, used.files, is_file, entry.origin.owner_offset)


async def copy_to_stage(path: Path, stage: StagedMount) -> None:
    # The stage is opened first, because syncfs reports only the write errors that occurred since then.
    async with (
        paths.in_thread(paths.directory(stage.writable)) as target,
        paths.in_thread(paths.opened(path)) as source,
    ):
        skipped = disk_roots.OWN if await asyncio.to_thread(disk_roots.is_root, path) else ()
        try:
            await rsync.copy_locally(source, target, skipped)
        except DataError as error:
            raise DataError(f"cannot copy {stage.mount}: {error}") from error
        await asyncio.to_thread(syncfs, target)
