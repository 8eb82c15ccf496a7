"""Laying down what containers mount, and removing it.

In each of the ``MountDirs`` a deployment has a directory. On the disk ``FINGERPRINT.uses`` there lists the trees that
such
containers mount, which are named by digest. Secrets and configs are ``FINGERPRINT.NUMBER``: every user of the host can
read the paths of mounts, and a short value can be guessed from its digest.
"""

from __future__ import annotations

import errno
import hashlib
import io
import os
import shutil
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from gary.filesystem import exists
from gary.mounts.archives import (
    Archive,
    Permissions,
    atomic_create,
    flush,
    grant,
    remove,
    restore_rights,
    unpack,
    write,
)
from gary.mounts.content_hashes import imprint
from gary.mounts.directories import MountDirs
from gary.mounts.errors import MountError
from gary.spec import File, FileKind, Mount, MountType, Payload, Service
from gary.spec.data import EMPTY, FILE, TREE, has_home, is_seeded
from gary.spec.limits import CREATE_HOST_PATH
from gary.transfer.errors import TransferFailed
from gary.transfer.store import SHA256, Store

_USES = ".uses"
_TURNS = 64


class HostFiles:
    """Methods block, and only one may run for a deployment at a time. They leave ``free_bytes`` of a disk."""

    def __init__(self, places: MountDirs, store: Store, free_bytes: int) -> None:
        self._places = places
        self._store = store
        self._free_bytes = free_bytes
        self._turns = [threading.Lock() for _ in range(_TURNS)]
        """By the hash of a written path, which two deployments may have in common."""
        self._verified: dict[Path, int] = {}
        """The trees whose rights were right, with the ctime of their top then. A recursive chmod or chown moves it."""
        self._unpacked: dict[tuple[str, str], int] = {}

    def lay_down(
        self,
        deployment: str,
        fingerprint: str,
        service: Service,
        seedable: Collection[str],
        creatable: Collection[tuple[str, str]] = (),
    ) -> tuple[Mount, ...]:
        """The answer to ``PrepareMounts``. Raises ``MountError``."""
        laid: dict[Mount | File, Mount] = {}
        for number, file in enumerate(service.files):
            with _about(f"the {file.kind} {file.name}"):
                path = self._lay_file(deployment, f"{fingerprint}.{number}", file)
            laid[file] = Mount(MountType.BIND, str(path), file.target, read_only=True)
        # A seed may hold the path of another, so the outer one comes first.
        for mount in sorted(service.mounts, key=lambda mount: mount.source):
            laid[mount] = ordinary(service, mount, seedable)
            with _about(mount.beside or mount.source):
                if mount.read_only and mount.payload is not None:
                    path = self._lay_tree(deployment, fingerprint, mount.payload)
                    shared = tuple("z" if flag == "Z" else flag for flag in laid[mount].flags)
                    laid[mount] = replace(laid[mount], source=str(path), flags=shared)
                elif is_seeded(service, mount):
                    with self._turns[hash(mount.source) % _TURNS]:
                        self._provide(deployment, service, mount, may_seed=mount.source in seedable)
        for source, base in creatable:  # After the seeds: one of them may be its parent.
            with _about(source, "create"), self._turns[hash(source) % _TURNS]:
                self._create(Path(source), base, service.user)
        return (*(laid[mount] for mount in service.mounts), *(laid[file] for file in service.files))

    def unpacked(self, deployment: str) -> dict[str, int]:
        """The answer to ``CountUnpacked``. Unlike the other methods it may be called at any time."""
        return {digest: count for (id, digest), count in self._unpacked.copy().items() if id == deployment}

    def restore(self, deployment: str, fingerprint: str, service: Service) -> None:
        """Give what was laid down for ``service`` its modes and owners again, in place. Raises ``MountError``."""
        for directory in self.directories(deployment):
            for number, file in enumerate(service.files):
                with _about(f"the {file.kind} {file.name}", "restore the mode of"):
                    if (path := directory / f"{fingerprint}.{number}").exists():
                        grant(path, Permissions(file.uid, file.gid, file.mode), is_written=False)
            for mount in service.mounts:
                with _about(mount.beside, "restore the modes of"):
                    if mount.read_only and mount.payload and (path := _tree_in(directory, mount.payload)).exists():
                        self._restore_tree(deployment, mount.payload, path)

    def directories(self, deployment: str) -> list[Path]:
        """Those that hold something of ``deployment``."""
        name = self._store.directory(deployment).name
        return [root / name for root in self._places.in_use() if (root / name).is_dir()]

    def deployments(self) -> list[str]:
        return sorted({path.name for root in self._places.in_use() for path in root.iterdir() if path.is_dir()})

    def keep(self, deployment: str, fingerprints: Collection[str]) -> None:
        """Remove all that was laid down for others. Raises ``OSError``."""
        for directory in (root / deployment for root in self._places.in_use()):
            kept = {*fingerprints, *(name for one in fingerprints for name in _used(directory / f"{one}{_USES}"))}
            for path in sorted(directory.glob("*")):
                if path.name.partition(".")[0] not in kept:
                    self._verified.pop(path, None)
                    # Half a tree must not be left under the name of the whole.
                    remove(path if path.name.startswith(".") else path.rename(directory / f".{path.name}"))
            if not any(directory.glob("*")):
                remove(directory)

    def _lay_file(self, deployment: str, name: str, file: File) -> Path:
        if file.payload is None:
            raise MountError("the spec has no value for it; deploy it with `gary deploy`")
        root = self._places.make_memory() if file.kind is FileKind.SECRET else self._places.disk
        path = self._directory(root, deployment) / name
        rights = Permissions(file.uid, file.gid, file.mode)
        if _has(path, file.payload):
            grant(path, rights, is_written=False)
        else:
            with self._opened(deployment, file.payload) as source, atomic_create(path, replaces=True) as made:
                write(source, made, rights)
        return path

    def _lay_tree(self, deployment: str, fingerprint: str, payload: Payload) -> Path:
        directory = self._directory(self._places.disk, deployment)
        path, uses = _tree_in(directory, payload), directory / f"{fingerprint}{_USES}"
        if path.name not in _used(uses):
            with uses.open("a") as file:
                print("", path.name, file=file, flush=True)
                os.fsync(file.fileno())
        if path.exists():
            self._restore_tree(deployment, payload, path)
        else:
            self._unpack(deployment, payload, path, is_written=False)
            self._verified[path] = path.lstat().st_ctime_ns
        return path

    def _restore_tree(self, deployment: str, payload: Payload, path: Path) -> None:
        """A tree counts as right only after a pass without changes: a chmod may be on its way through it."""
        changed_at = path.lstat().st_ctime_ns
        if self._verified.get(path) != changed_at and not restore_rights(self._opened(deployment, payload), path):
            self._verified[path] = changed_at

    def _provide(self, deployment: str, service: Service, mount: Mount, *, may_seed: bool) -> None:
        """See to a path that the service writes."""
        path = Path(mount.source)
        if _is_missing(mount.source):
            if not may_seed:
                raise MountError(f"its data are gone from {path}; put them back, or make that path to start anew")
            if mount.payload is None and mount.imprint not in ("", EMPTY):
                raise MountError(f"it did not go along with the deploy; copy it to {path} on this host")
            self._seed(deployment, mount, service.user)
        elif mount.payload is None:
            return
        elif may_seed and has_home(service) and mount.imprint.startswith(TREE) and _is_bare(path):
            self._seed(deployment, mount, service.user)
        elif mount.replaces and mount.imprint.startswith(FILE):
            self._renew(deployment, mount.payload, path, set(mount.replaces) - {mount.imprint})

    def _renew(self, deployment: str, payload: Payload, path: Path, outdated: Collection[str]) -> None:
        """Replace a single file that is still as a former deploy has brought it. Its owner stays."""

        def is_outdated() -> bool:
            return (found := imprint(path)).startswith(FILE) and found in outdated and not path.is_symlink()

        if is_outdated():
            self._check_outside(path)
            with self._opened(deployment, payload) as source, atomic_create(path, replaces=True) as made:
                unpack(source, made, is_written=True)
                former = path.lstat()
                grant(made, Permissions(former.st_uid, former.st_gid, made.stat().st_mode & 0o777), is_written=True)
                if not is_outdated():
                    raise MountError("it was written to meanwhile, and stays as it is")

    def _check_outside(self, path: Path) -> None:
        if Path(os.path.realpath(path)).is_relative_to(self._places.state_dir) or self._places.holds(str(path)):
            raise MountError(
                f"{path} is in a directory of the agent; mount another path, or deploy from another directory"
            )

    def _seed(self, deployment: str, mount: Mount, user: str) -> None:
        path = Path(mount.source)
        self._check_outside(path)
        # At the user's, a closed directory above the project may be all that keeps others from its files.
        depth = max(1, sum(part != ".." for part in Path(mount.beside).parts))
        _make_parents(path, closed_depth=depth)
        if mount.payload is None:
            _make_empty(path, user)
        else:
            self._unpack(deployment, mount.payload, path, is_written=True)

    def _create(self, path: Path, base: str, user: str) -> None:
        if not _is_missing(str(path)):
            return
        if _is_missing(base):
            raise MountError(f"{base} is missing on this host and may have held data; restore it, or create it")
        self._check_outside(path)
        _make_parents(path)
        _make_empty(path, user)

    def _unpack(self, deployment: str, payload: Payload, path: Path, *, is_written: bool) -> None:
        if payload.data is None and shutil.disk_usage(path.parent).free < payload.size_bytes + self._free_bytes:
            raise MountError(f"the disk of {path.parent} is full; make room, or lower the setting disk_free_mb")
        key = deployment, payload.digest
        try:
            with self._opened(deployment, payload) as source, atomic_create(path) as made:
                unpack(source, made, is_written=is_written, progress=partial(self._unpacked.__setitem__, key))
        finally:
            self._unpacked.pop(key, None)

    def _opened(self, deployment: str, payload: Payload) -> Archive:
        if payload.data is not None:
            return io.BytesIO(payload.data)
        if self._store.discard_if_damaged(deployment, payload.digest):
            raise MountError("this host's copy was damaged; it is fetched again")
        return io.FileIO(self._store.path(deployment, payload.digest))

    def _directory(self, root: Path, deployment: str) -> Path:
        directory = root / self._store.directory(deployment).name
        root.mkdir(0o700, exist_ok=True)
        directory.mkdir(0o700, exist_ok=True)
        return directory


def ordinary(service: Service, mount: Mount, seedable: Collection[str]) -> Mount:
    """``mount`` as a path of the host. The engine must not put an empty directory in the place of files or data."""
    has_data = is_seeded(service, mount) and mount.source not in seedable
    barred = (CREATE_HOST_PATH,) if mount.payload or has_data else ()
    flags = tuple(flag for flag in mount.flags if flag not in barred)
    return replace(mount, beside="", payload=None, imprint="", replaces=(), flags=flags)


@contextmanager
def _about(subject: str, verb: str = "lay down") -> Iterator[None]:
    try:
        yield
    except (MountError, TransferFailed) as error:
        raise MountError(f"cannot {verb} {subject}: {error}") from error
    except OSError as error:  # Without its path, which may be a digest.
        fix = "; run the agent as root, or make the path by hand" if error.errno == errno.EACCES else ""
        raise MountError(f"cannot {verb} {subject}: {error.strerror}{fix}") from error


def _make_parents(path: Path, closed_depth: int = 0) -> None:
    """Of those that are missing, the one ``closed_depth`` levels above ``path`` is for the agent's user alone."""
    for parent in reversed(path.parents):
        if not exists(parent):
            parent.mkdir(exist_ok=True)
            parent.chmod(0o700 if len(path.parts) - len(parent.parts) == closed_depth else 0o755)
            flush(parent.parent)


def _make_empty(path: Path, user: str) -> None:
    # A program that does not start as root cannot take the directory itself.
    uid, gid = (int(part) if part.isdecimal() and len(part) < 10 else 0 for part in user.partition(":")[::2])
    with atomic_create(path) as made:
        made.mkdir()
        grant(made, Permissions(uid, gid, 0o755), is_written=True)


def _tree_in(directory: Path, payload: Payload) -> Path:
    return directory / payload.digest.removeprefix(SHA256)


def _used(uses: Path) -> list[str]:
    return uses.read_text(errors="replace").split() if exists(uses) else []


def _has(path: Path, payload: Payload) -> bool:
    if not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return SHA256 + hashlib.file_digest(file, "sha256").hexdigest() == payload.digest


def _is_bare(path: Path) -> bool:
    """Whether it is a directory without entries, whose place another can take."""
    is_plain = os.access(path, os.R_OK) and path.is_dir() and not path.is_symlink() and not path.is_mount()
    return is_plain and not any(path.iterdir())


def _is_missing(path: str) -> bool:
    try:
        os.lstat(path)
    except FileNotFoundError:
        return True
    except PermissionError:
        return False  # The engine sees more than this agent, and refuses what is missing.
    return False
