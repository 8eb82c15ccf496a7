"""Create the secrets, configs and bind mount sources that containers mount, and remove unused ones.

A deployment has a subdirectory in each of the ``MountDirs``. A fingerprint is the hash of a container's configuration.
Read-only uploads are named by digest, and the file ``FINGERPRINT.uses`` lists those that such containers mount. Secrets
and configs are named ``FINGERPRINT.NUMBER`` instead, because every user of the host can see mount paths, and a short
value could be guessed from its digest. The read-only uploads of a deployment share equal files through hard links.
"""

from __future__ import annotations

import errno
import hashlib
import io
import os
import shutil
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from gary.core.io.upload_requests import UploadedPath
from gary.spec import File, FileKind, Mount, MountType, Payload, Service
from gary.spec.host_data import EMPTY, TREE, has_home, has_initial_contents
from gary.spec.limits import CREATE_HOST_PATH
from gary.system.filesystem import exists, flush
from gary.transfer.errors import TransferFailed
from gary.transfer.images.blob_store import SHA256, Store
from gary.uploads.archives import (
    Archive,
    Permissions,
    atomic_create,
    remove,
    remove_staging,
    restore_permissions,
    set_permissions,
    unpack,
    write,
)
from gary.uploads.directories import MountDirs
from gary.uploads.errors import MountError

_USES = ".uses"
_TREES = "[0-9a-f]" * 64
_PATH_LOCK_COUNT = 64


class HostFiles:
    """Manages the files on this host that containers mount, leaving ``free_bytes`` of disk space free.

    Methods block. Only one may run at a time for each deployment.
    """

    def __init__(self, dirs: MountDirs, store: Store, free_bytes: int) -> None:
        self._dirs = dirs
        self._store = store
        self._free_bytes = free_bytes
        self._path_locks = [threading.Lock() for _ in range(_PATH_LOCK_COUNT)]
        """Locks for writable mount sources, selected by the hash of the path. Two deployments may share a path."""
        self._verified: dict[Path, int] = {}
        """Maps each directory tree with verified permissions to its root's ctime, which a recursive chmod or chown
        changes.
        """
        self._unpacked: dict[tuple[str, str], int] = {}

    def prepare(
        self,
        deployment: str,
        fingerprint: str,
        service: Service,
        seedable: Collection[str],
        creatable: Collection[tuple[str, str]] = (),
        replicated: Mapping[str, Path] | None = None,
        edited: Collection[UploadedPath] = (),
    ) -> tuple[Mount, ...]:
        """Create the files that a container of ``service`` mounts, and return the mounts to pass to the engine.

        ``PrepareMounts`` describes the arguments. ``replicated`` has the place in the live data of each source that
        is there instead of on the host. Raises ``MountError``.
        """
        prepared: dict[Mount | File, Mount] = {}
        for number, file in enumerate(service.files):
            with _mount_errors(f"{file.kind} {file.name}"):
                path = self._prepare_file(deployment, f"{fingerprint}.{number}", file)
            prepared[file] = Mount(MountType.BIND, str(path), file.target, read_only=True)
        # One mount's initial contents may include the source of another, so prepare parent paths first.
        for mount in sorted(service.mounts, key=lambda mount: mount.source):
            prepared[mount] = plain_mount(service, mount, seedable)
            with _mount_errors(mount.beside or mount.source):
                if mount.read_only and mount.payload is not None:
                    path = self._prepare_read_only(deployment, fingerprint, mount.payload)
                    shared = tuple("z" if flag == "Z" else flag for flag in prepared[mount].flags)
                    prepared[mount] = replace(prepared[mount], source=str(path), flags=shared)
                elif has_initial_contents(service, mount):
                    live = replicated.get(mount.source) if replicated else None
                    with self._path_locks[hash(mount.source) % _PATH_LOCK_COUNT]:
                        self._prepare_writable(deployment, service, mount, live, may_seed=mount.source in seedable)
                        for uploaded in (each for each in edited if each.source == mount.source):
                            self._apply_edits(deployment, mount, uploaded, live)
        for source, base in creatable:  # Do this last: a mount that was initialized above may be the parent.
            with _mount_errors(source, "create"), self._path_locks[hash(source) % _PATH_LOCK_COUNT]:
                self._create(Path(source), base, service.user)
        return (*(prepared[mount] for mount in service.mounts), *(prepared[file] for file in service.files))

    def unpacked(self, deployment: str) -> dict[str, int]:
        """Return the bytes extracted so far from each archive in progress, by digest. Safe to call at any time."""
        return {digest: count for (id, digest), count in self._unpacked.copy().items() if id == deployment}

    def restore(self, deployment: str, fingerprint: str, service: Service) -> None:
        """Reset the owners and modes of the service's secrets, configs and read-only uploads. Raises ``MountError``."""
        for directory in self.directories(deployment):
            for number, file in enumerate(service.files):
                with _mount_errors(f"{file.kind} {file.name}", "restore the permissions of"):
                    if (path := directory / f"{fingerprint}.{number}").exists():
                        set_permissions(path, Permissions(file.uid, file.gid, file.mode), is_written=False)
            for mount in service.mounts:
                with _mount_errors(mount.beside, "restore the permissions of"):
                    if mount.read_only and mount.payload and (path := _tree_in(directory, mount.payload)).exists():
                        self._restore_tree(deployment, mount.payload, path)

    def directories(self, deployment: str) -> list[Path]:
        """Return the existing directories that contain mounted files of ``deployment``."""
        name = self._store.directory(deployment).name
        return [root / name for root in self._dirs.in_use() if (root / name).is_dir()]

    def deployments(self) -> list[str]:
        return sorted({path.name for root in self._dirs.in_use() for path in root.iterdir() if path.is_dir()})

    def keep(self, deployment: str, fingerprints: Collection[str]) -> None:
        """Delete the deployment's mounted files, except those for containers with one of ``fingerprints``.

        Raises ``OSError``.
        """
        for directory in (root / deployment for root in self._dirs.in_use()):
            kept = {
                *fingerprints,
                *(name for fingerprint in fingerprints for name in _read_uses(directory / f"{fingerprint}{_USES}")),
            }
            for path in sorted(directory.glob("*")):
                if path.name.partition(".")[0] not in kept:
                    self._verified.pop(path, None)
                    # Rename first, so that an interrupted deletion leaves no partial tree under the original name.
                    remove(path if path.name.startswith(".") else path.rename(directory / f".{path.name}"))
            if not any(directory.glob("*")):
                remove(directory)

    def _prepare_file(self, deployment: str, name: str, file: File) -> Path:
        if file.payload is None:
            raise MountError("the deployment has no value for this secret or config; deploy it with `gary deploy`")
        root = self._dirs.create_secrets_dir() if file.kind is FileKind.SECRET else self._dirs.disk
        path = self._directory(root, deployment) / name
        permissions = Permissions(file.uid, file.gid, file.mode)
        if _has_content(path, file.payload):
            set_permissions(path, permissions, is_written=False)
        else:
            with self.open_payload(deployment, file.payload) as source, atomic_create(path, replaces=True) as staged:
                write(source, staged, permissions, is_written=False, flushes=True)
        return path

    def _prepare_read_only(self, deployment: str, fingerprint: str, payload: Payload) -> Path:
        directory = self._directory(self._dirs.disk, deployment)
        path, uses = _tree_in(directory, payload), directory / f"{fingerprint}{_USES}"
        if path.name not in _read_uses(uses):
            with uses.open("a") as file:
                print("", path.name, file=file, flush=True)
                os.fsync(file.fileno())
        if path.exists():
            self._restore_tree(deployment, payload, path)
        else:
            trees = sorted(directory.glob(_TREES), key=lambda tree: tree.lstat().st_mtime_ns, reverse=True)
            self._unpack(deployment, payload, path, is_written=False, others=trees)
            self._verified[path] = path.lstat().st_ctime_ns
        return path

    def _restore_tree(self, deployment: str, payload: Payload, path: Path) -> None:
        """Reset the owners and modes in an extracted directory tree, unless it is unchanged since the last check.

        The tree counts as verified only after a pass that changes nothing, because a recursive chmod may still be
        running.
        """
        changed_at = path.lstat().st_ctime_ns
        if self._verified.get(path) != changed_at and not restore_permissions(
            self.open_payload(deployment, payload), path
        ):
            self._verified[path] = changed_at

    def _prepare_writable(
        self, deployment: str, service: Service, mount: Mount, live: Path | None, *, may_seed: bool
    ) -> None:
        """Create the initial contents of a writable bind mount, unless its source has contents.

        ``live`` is its place in replicated data. That may come from a snapshot that is older than the mount.
        """
        path = live or Path(mount.source)
        remove_staging(path)
        if _is_missing(str(path)):
            if not may_seed and live is None:
                raise MountError(
                    f"the mount's data is missing from {path}; restore it, or create that path to start with no data"
                )
            if mount.payload is None and mount.imprint not in ("", EMPTY):
                raise MountError(f"the path was not uploaded with the deploy; copy it to {mount.source} on this host")
            self._initialize(deployment, mount, service.user, live)
        elif mount.payload is None:
            return
        elif may_seed and has_home(service) and mount.imprint.startswith(TREE) and _is_empty_directory(path):
            self._initialize(deployment, mount, service.user, live)

    def _apply_edits(self, deployment: str, mount: Mount, uploaded: UploadedPath, live: Path | None) -> None:
        if mount.payload is not None:
            from gary.uploads.edits import apply_edits

            path = live or Path(mount.source)
            if live is None:
                self._check_outside(path)
            others = partial(
                self._open_present, deployment, [each for each in uploaded.uploads if each != mount.payload]
            )
            apply_edits(path, uploaded, mount, partial(self.open_payload, deployment, mount.payload), others)

    def _open_present(self, deployment: str, payloads: Iterable[Payload]) -> Iterator[Archive]:
        for each in payloads:
            if each.data is not None:
                yield io.BytesIO(each.data)
            elif self._store.has(deployment, each.digest) and not self._store.discard_if_damaged(
                deployment, each.digest
            ):
                yield self._store.open(deployment, each.digest)

    def _check_outside(self, path: Path) -> None:
        if Path(os.path.realpath(path)).is_relative_to(self._dirs.state_dir) or self._dirs.holds(str(path)):
            raise MountError(
                f"{path} is inside one of the agent's own directories; mount another path, or deploy from another "
                "directory"
            )

    def _initialize(self, deployment: str, mount: Mount, user: str, live: Path | None) -> None:
        path = live or Path(mount.source)
        if live is None:
            self._check_outside(path)
        # On the user's machine, a private directory above the project may be the only protection of its files. Make the
        # directory at the project's level private here, if it has to be created.
        depth = max(1, sum(part != ".." for part in Path(mount.beside).parts))
        _create_parents(path, closed_depth=0 if live else depth)
        if mount.payload is None:
            create_empty_directory(path, user)
        else:
            self._unpack(deployment, mount.payload, path, is_written=True)

    def _create(self, path: Path, base: str, user: str) -> None:
        if not _is_missing(str(path)):
            remove_staging(path)
            return
        if _is_missing(base):
            raise MountError(f"{base} is missing on this host and may have held data; restore it, or create it")
        self._check_outside(path)
        _create_parents(path)
        create_empty_directory(path, user)

    def _unpack(
        self, deployment: str, payload: Payload, path: Path, *, is_written: bool, others: Sequence[Path] = ()
    ) -> None:
        if payload.data is None and shutil.disk_usage(path.parent).free < payload.size_bytes + self._free_bytes:
            raise MountError(
                f"the disk that holds {path.parent} is full; free up space, or lower the setting disk_free_mb"
            )
        key = deployment, payload.digest
        try:
            with self.open_payload(deployment, payload) as source, atomic_create(path) as made:
                progress = partial(self._unpacked.__setitem__, key)
                unpack(source, made, is_written=is_written, progress=progress, others=others)
        finally:
            self._unpacked.pop(key, None)

    def open_payload(self, deployment: str, payload: Payload) -> Archive:
        if payload.data is not None:
            return io.BytesIO(payload.data)
        if self._store.discard_if_damaged(deployment, payload.digest):
            raise MountError("this host's copy of the upload was corrupt and will be downloaded again")
        return self._store.open(deployment, payload.digest)

    def _directory(self, root: Path, deployment: str) -> Path:
        directory = root / self._store.directory(deployment).name
        root.mkdir(0o700, exist_ok=True)
        directory.mkdir(0o700, exist_ok=True)
        return directory


def plain_mount(service: Service, mount: Mount, seedable: Collection[str]) -> Mount:
    """Return ``mount`` without its upload fields, as a plain mount for the container engine.

    Drops ``create_host_path`` where uploaded files or existing data are expected, so that the engine does not create an
    empty directory in their place.
    """
    has_data = has_initial_contents(service, mount) and mount.source not in seedable
    barred = (CREATE_HOST_PATH,) if mount.payload or has_data else ()
    flags = tuple(flag for flag in mount.flags if flag not in barred)
    return replace(mount.of_the_host(), flags=flags)


@contextmanager
def _mount_errors(subject: str, verb: str = "prepare the mount of") -> Iterator[None]:
    """Re-raise file and transfer errors as ``MountError`` with the message "cannot VERB SUBJECT: cause"."""
    try:
        yield
    except (MountError, TransferFailed) as error:
        raise MountError(f"cannot {verb} {subject}: {error}") from error
    except OSError as error:  # Omit the path from the message, because it may contain a digest.
        fix = "; run the agent as root, or create the path manually" if error.errno == errno.EACCES else ""
        raise MountError(f"cannot {verb} {subject}: {error.strerror}{fix}") from error


def _create_parents(path: Path, closed_depth: int = 0) -> None:
    """Create the missing parents of ``path``. The one ``closed_depth`` levels up gets mode 0700, the others 0755."""
    for parent in reversed(path.parents):
        if not exists(parent):
            mode = 0o700 if len(path.parts) - len(parent.parts) == closed_depth else 0o755
            parent.mkdir(mode, exist_ok=True)  # A kill must not leave it open.
            parent.chmod(mode)
            flush(parent.parent)


def create_empty_directory(path: Path, user: str) -> None:
    # Give the directory to the container's user: a process that does not start as root cannot chown it.
    uid, gid = (int(part) if part.isdecimal() and len(part) < 10 else 0 for part in user.partition(":")[::2])
    with atomic_create(path) as staged:
        staged.mkdir()
        set_permissions(staged, Permissions(uid, gid, 0o755), is_written=True)


def _tree_in(directory: Path, payload: Payload) -> Path:
    return directory / payload.digest.removeprefix(SHA256)


def _read_uses(uses: Path) -> list[str]:
    return uses.read_text(errors="replace").split() if exists(uses) else []


def _has_content(path: Path, payload: Payload) -> bool:
    if not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return SHA256 + hashlib.file_digest(file, "sha256").hexdigest() == payload.digest


def _is_empty_directory(path: Path) -> bool:
    """Whether ``path`` is an empty, readable directory that can be replaced: not a symbolic link or mount point."""
    is_plain = os.access(path, os.R_OK) and path.is_dir() and not path.is_symlink() and not path.is_mount()
    return is_plain and not any(path.iterdir())


def _is_missing(path: str) -> bool:
    try:
        os.lstat(path)
    except FileNotFoundError:
        return True
    except PermissionError:
        return False  # The engine has more access than this agent, and rejects the mount if the path is missing.
    return False
