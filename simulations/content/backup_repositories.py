"""Simulate restic repositories, and the requests that use them (``gary.core.io.backup_requests``)."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from gary.core.io.backup_requests import (
    Access,
    CheckRepository,
    ClosedContainer,
    DatabaseFiles,
    EndJob,
    ForgetSnapshots,
    HasRepository,
    KeepClientsOut,
    ListSnapshots,
    LoadDump,
    LocateDatabase,
    MeasureJob,
    ReadManifest,
    ResticSnapshot,
    RestoreContent,
    RestoreData,
    RunCheck,
    SaveContent,
    Saved,
    SaveData,
    SaveDump,
    SaveManifest,
)
from gary.core.io.saved_file_requests import OfferBackupFiles, OfferedFiles, OfferSnapshotFiles
from gary.daemon.backups.old_manifests import current_manifest
from gary.runtime.base import Container, ContainerState
from gary.spec.host_data import EMPTY, TREE
from gary.spec.repositories import PASSWORD, Backend
from gary.transfer.base import Ticket
from simulations.clock import Clock
from simulations.content.data_copies import SIZE_BYTES, STEP_S, Steps, users_of
from simulations.content.host_data import TORN, Contents, Run, key_of
from simulations.content.images import ContentFailed, Registry
from simulations.host import Host

OPEN_S: Final = 0.5
CREATE_S: Final = 2.0
"""Two hosts that create a repository within this time corrupt it."""
TRANSFER_S: Final = 2.0
DATABASE_DIRECTORY: Final = "/data/"


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    tags: tuple[str, ...]
    contents: Contents = ()
    manifest: bytes = b""
    time_s: int | None = None


@dataclass(eq=False)
class SimulatedRepository:
    """While ``hangs`` is set, no request ends. While ``error`` is set, every request fails with it.

    ``check_error`` fails only the checks. ``damaged_packs`` has the first byte of each such pack's ID, which determines
    its subset. ``checks`` lists the subsets that were read.
    """

    password: str
    snapshots: dict[str, StoredSnapshot] = field(default_factory=dict)
    hangs: bool = False
    error: str = ""
    saved: int = 0
    check_error: str = ""
    damaged_packs: set[int] = field(default_factory=set)
    checks: list[str] = field(default_factory=list)


class BackupRepositories:
    """The handlers of all hosts. ``repositories`` is keyed by address, with the host's name before a directory's.

    ``creators`` lists the hosts that began to create one. ``loads`` has each dump that was loaded, with its host.
    ``check_output`` returns what a drill's check prints in a container. While ``firewall_error`` is set, no container
    can be closed or opened. ``offers`` has the paths of each valid ticket for ``gary cp``, by job. While
    ``are_databases_empty``, all dumps are tiny.
    """

    def __init__(self, clock: Clock, registry: Registry) -> None:
        self.repositories: dict[str, SimulatedRepository] = {}
        self.creators: list[str] = []
        self.loads: list[tuple[str, Contents]] = []
        self.check_output: Callable[[Container], str] = lambda container: ""
        self.firewall_error = ""
        self.are_databases_empty = False
        self.offers: dict[str, tuple[str, ...]] = {}
        self._closed: dict[tuple[Host, int, str], tuple[ClosedContainer, ...]] = {}
        self._clock = clock
        self._registry = registry
        self._jobs: set[str] = set()
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            ListSnapshots: self._list,
            HasRepository: self._exists,
            CheckRepository: self._check,
            SaveData: self._save_data,
            LocateDatabase: self._locate_database,
            SaveDump: self._save_dump,
            SaveContent: self._save_content,
            SaveManifest: self._save_manifest,
            ForgetSnapshots: self._forget,
            ReadManifest: self._read_manifest,
            RestoreContent: self._restore_content,
            RestoreData: self._restore_data,
            LoadDump: self._load_dump,
            KeepClientsOut: self._keep_clients_out,
            RunCheck: self._run_check,
            MeasureJob: self._measure,
            OfferSnapshotFiles: self._offer_snapshot,
            OfferBackupFiles: self._offer_backup,
            EndJob: self._end,
        }

    def closed(self, host: Host) -> list[ClosedContainer]:
        """Return the containers that the host's firewall keeps clients from."""
        return [each for key, found in self._closed.items() if key[:2] == (host, host.boots) for each in found]

    def _keep_clients_out(self, host: Host, request: KeepClientsOut) -> Steps[None]:
        yield STEP_S
        if self.firewall_error:
            raise ContentFailed(self.firewall_error)
        self._closed[host, host.boots, request.deployment] = request.closed

    def _use(self, host: Host, access: Access, duration_s: float) -> Steps[SimulatedRepository]:
        self._jobs.add(access.job)
        end_s = self._clock.now + duration_s
        while True:
            yield STEP_S
            found = self.repositories.get(_key(host, access))
            if access.job not in self._jobs:
                raise ContentFailed("the job has ended")
            if found is None:
                raise ContentFailed(f"there is no restic repository at {access.repository.address}")
            if found.error or found.password != dict(access.repository.variables)[PASSWORD]:
                raise ContentFailed(found.error or "wrong password")
            if self._clock.now >= end_s and not found.hangs:
                return found

    def _list(self, host: Host, request: ListSnapshots) -> Steps[tuple[ResticSnapshot, ...]]:
        access = request.access
        if request.may_create and _key(host, access) not in self.repositories:
            self.creators.append(host.name)
            yield CREATE_S
            created = SimulatedRepository(dict(access.repository.variables)[PASSWORD])
            if (present := self.repositories.setdefault(_key(host, access), created)) is not created:
                present.error = "config or key is damaged"
        found = yield from self._use(host, access, OPEN_S)
        return tuple(ResticSnapshot(id, snapshot.tags, snapshot.time_s) for id, snapshot in found.snapshots.items())

    def _exists(self, host: Host, request: HasRepository) -> Steps[bool]:
        if _key(host, request.access) not in self.repositories:
            yield OPEN_S
            return False
        yield from self._use(host, request.access, OPEN_S)
        return True

    def _check(self, host: Host, request: CheckRepository) -> Steps[str]:
        found = yield from self._use(host, request.access, OPEN_S)
        if found.check_error:
            raise ContentFailed(found.check_error)
        found.checks.append(f"{request.subset}/{request.subsets}")
        read = [pack for pack in found.damaged_packs if pack % request.subsets + 1 == request.subset]
        return f"pack {min(read):02x} contains errors" if read else ""

    def _save_data(self, host: Host, request: SaveData) -> Steps[Saved]:
        key = key_of(request.owner.deployment, request.data.mount)
        before = host.data.contents_in(request.snapshot).get(key)
        was_in_use = request.snapshot is None and bool(users_of(host, (key,), self._clock.now))
        found = yield from self._use(host, request.access, TRANSFER_S)
        if before is None:
            raise ContentFailed(f"{key} is missing on this host")
        after = host.data.contents_in(request.snapshot).get(key)
        contents = (*before, TORN) if was_in_use or after != before else before
        if "" in request.excluded:
            return Saved(_add(found, StoredSnapshot(request.tags)).snapshot)
        return _add(found, StoredSnapshot(request.tags, contents))

    def _locate_database(self, host: Host, request: LocateDatabase) -> Steps[DatabaseFiles]:
        yield STEP_S
        self._running(host, request.container, request.recipe)
        return DatabaseFiles((DATABASE_DIRECTORY,), (), {target: target for target in request.targets})

    def _save_dump(self, host: Host, request: SaveDump) -> Steps[Saved]:
        found = yield from self._use(host, request.access, TRANSFER_S)
        container = self._running(host, request.container, request.command)
        saved = _add(found, StoredSnapshot(request.tags, (Run(host.name, container.labels.slot, self._clock.now),)))
        is_tiny = request.command == ("dump-nothing",) or self.are_databases_empty
        return Saved(saved.snapshot, 1024) if is_tiny else saved

    def _running(self, host: Host, id: str, command: Sequence[str]) -> Container:
        """Return the container in which a command runs. The command ``false`` fails."""
        for container in host.engine.present(self._clock.now):
            if container.id == id and container.state is ContainerState.RUNNING and command != ("false",):
                return container
        raise ContentFailed("the command exited with code 1")

    def _save_content(self, host: Host, request: SaveContent) -> Steps[Saved]:
        found = yield from self._use(host, request.access, TRANSFER_S)
        blobs = map(self._registry.identify, request.contents)
        if not all(host.content_store.is_stored(request.access.deployment, blob) for blob in blobs):
            raise ContentFailed("an image or uploaded file was removed from this host")
        return _add(found, StoredSnapshot(request.tags))

    def _save_manifest(self, host: Host, request: SaveManifest) -> Steps[Saved]:
        found = yield from self._use(host, request.access, OPEN_S)
        time_s = int(host.wall_offset_s + host.local_s(self._clock.now))
        return _add(found, StoredSnapshot(request.tags, manifest=request.manifest, time_s=time_s))

    def _forget(self, host: Host, request: ForgetSnapshots) -> Steps[None]:
        found = yield from self._use(host, request.access, OPEN_S)
        found.snapshots = {id: snapshot for id, snapshot in found.snapshots.items() if id not in request.snapshots}

    def _read_manifest(self, host: Host, request: ReadManifest) -> Steps[bytes]:
        found = yield from self._use(host, request.access, OPEN_S)
        return current_manifest(_get(found, request.snapshot).manifest)

    def _restore_content(self, host: Host, request: RestoreContent) -> Steps[None]:
        _get((yield from self._use(host, request.access, TRANSFER_S)), request.snapshot)
        for blob in map(self._registry.identify, request.contents):
            host.content_store.stored[request.access.deployment, blob.digest] = blob.size_bytes

    def _restore_data(self, host: Host, request: RestoreData) -> Steps[None]:
        found = yield from self._use(host, request.access, TRANSFER_S)
        if (staged := host.data.staged.get(request.access.job)) is None:
            raise ContentFailed("this host has no staging area for the copy")
        for mount, (snapshot, _) in request.sources.items():
            key = key_of(request.access.deployment, mount)
            staged.contents[key] = _get(found, snapshot).contents
            if key.startswith("/"):
                staged.imprints[key] = TREE + snapshot if staged.contents[key] else EMPTY

    def _load_dump(self, host: Host, request: LoadDump) -> Steps[None]:
        found = yield from self._use(host, request.access, OPEN_S)
        self.loads.append((host.name, _get(found, request.snapshot).contents))
        yield from self._use(host, request.access, TRANSFER_S)
        self._running(host, request.container, request.command)

    def _run_check(self, host: Host, request: RunCheck) -> Steps[str]:
        yield STEP_S
        return self.check_output(self._running(host, request.container, request.command))

    def _measure(self, host: Host, request: MeasureJob) -> Steps[int]:
        yield 0.0
        return 0

    def _offer_snapshot(self, host: Host, request: OfferSnapshotFiles) -> Steps[OfferedFiles]:
        contents, deployment = host.data.contents_in(request.snapshot), request.snapshot.store.deployment
        paths = (target for target, (mount, _) in request.mounts.items() if key_of(deployment, mount) in contents)
        self.offers[request.job] = offered = tuple(paths)
        yield STEP_S
        return OfferedFiles(Ticket(1, "", request.job), offered)

    def _offer_backup(self, host: Host, request: OfferBackupFiles) -> Steps[OfferedFiles]:
        yield from self._use(host, request.access, 0.0)
        self.offers[request.access.job] = tuple(request.places)
        return OfferedFiles(Ticket(1, "", request.access.job), tuple(request.places))

    def _end(self, host: Host, request: EndJob) -> Steps[None]:
        self.offers.pop(request.job, None)
        self._jobs.discard(request.job)
        yield 0.0


def _key(host: Host, access: Access) -> str:
    address = access.repository.address
    return f"{host.name}:{address}" if access.repository.backend is Backend.DIRECTORY else address


def _add(repository: SimulatedRepository, snapshot: StoredSnapshot) -> Saved:
    repository.saved += 1
    id = hashlib.sha256(str(repository.saved).encode()).hexdigest()
    repository.snapshots[id] = snapshot
    return Saved(id[:8], SIZE_BYTES)


def _get(repository: SimulatedRepository, id: str) -> StoredSnapshot:
    if id not in repository.snapshots:
        raise ContentFailed(f"no snapshot has the ID {id[:8]}")
    return repository.snapshots[id]
