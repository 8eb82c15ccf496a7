"""The blob store: this host's on-disk cache of image layers and uploaded files.

Each deployment has a directory with one file per blob, named by its digest. A file gets that name only after it is
verified. An image is stored as its config blob plus the layer blobs that the config lists. Deployments that use the
same blob share one file through hard links.

A large upload also has a list of its pieces, and an earlier upload may be stored as a delta (see ``packing``).
"""

from __future__ import annotations

import fcntl
import hashlib
import io
import os
import re
import shutil
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from gary.system.filesystem import closing_descriptor, flush
from gary.transfer.base import Blob, Content
from gary.transfer.errors import DiskFull, TransferFailed
from gary.transfer.images.archives import ArchiveError, layers_of
from gary.transfer.images.deltas import DeltaReader, base_name

CONFIGURATION_BYTES_MAX = 8 * 2**20
PACKED_BYTES_MIN = 2**20
"""A smaller upload is always sent and stored whole."""
SHA256 = "sha256:"
DELTA, PIECES, NEW = ".delta", ".pieces", ".new"
"""The suffixes of the files that ``packing`` writes."""

_PART = ".part"
_KEY = re.compile(r"(sha256:|for-)[0-9a-f]{64}")
_DEPLOYMENT = re.compile(r"[\w-]{1,64}")


def key_of(content: Content) -> str:
    """Return the key under which content is stored: a blob's digest, or the digest of an image's config.

    If the config digest is unknown, the key is derived from the image's registry digest and platform.
    """
    if isinstance(content, Blob):
        return content.digest
    known = next((variant.id for variant in content.pin.variants if variant.platform == content.platform), "")
    return known or "for-" + hashlib.sha256(f"{content.pin.digest} {content.platform}".encode()).hexdigest()


def digest_of(data: bytes) -> str:
    """Return the digest of ``data`` in the form ``sha256:HEX``."""
    return SHA256 + hashlib.sha256(data).hexdigest()


class Store:
    """A directory of blobs at ``root`` that leaves ``free_bytes`` of disk space free. Methods raise ``OSError``."""

    def __init__(self, root: Path, free_bytes: int) -> None:
        self.root = root
        self._free_bytes = free_bytes

    def directory(self, deployment: str) -> Path:
        if not _DEPLOYMENT.fullmatch(deployment):
            raise TransferFailed(f"invalid deployment ID {deployment[:80]!r}")
        return self.root / deployment

    def path(self, deployment: str, digest: str) -> Path:
        if not _KEY.fullmatch(digest):
            raise TransferFailed(f"invalid blob digest {digest[:80]!r}")
        return self.directory(deployment) / digest.removeprefix(SHA256)

    def partial(self, deployment: str, digest: str) -> Path:
        return self.path(deployment, digest).with_suffix(_PART)

    def deployments(self) -> list[str]:
        return sorted(path.name for path in self.root.glob("*") if path.is_dir() and _DEPLOYMENT.fullmatch(path.name))

    def prepare(self, deployment: str) -> None:
        self.root.mkdir(0o700, exist_ok=True)
        self.directory(deployment).mkdir(0o700, exist_ok=True)

    def has(self, deployment: str, digest: str) -> bool:
        return self.path(deployment, digest).exists() or self._size_of(deployment, digest) is not None

    def open(self, deployment: str, digest: str) -> io.RawIOBase:
        """Open a stored blob, however it is stored. A read may return fewer bytes than it asks for."""
        path = self.path(deployment, digest)
        with suppress(FileNotFoundError):
            return io.FileIO(path)
        with self.locked(deployment):
            return io.FileIO(path) if path.exists() else DeltaReader(path.with_suffix(DELTA))

    @contextmanager
    def locked(self, deployment: str) -> Iterator[None]:
        """Keep other threads and processes from opening or creating a delta, and from deleting a base."""
        with closing_descriptor(os.open(self.directory(deployment), os.O_DIRECTORY)) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            try:
                yield
            finally:
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # A child that is just starting may share the descriptor.

    def bases(self, deployment: str) -> dict[str, str]:
        """Return the file name of each delta's base, by that of its blob. The caller must hold the lock."""
        return {path.stem: base_name(path) for path in self.directory(deployment).glob(f"*{DELTA}")}

    def _size_of(self, deployment: str, digest: str) -> int | None:
        with suppress(FileNotFoundError), self.open(deployment, digest) as file:
            return file.seek(0, os.SEEK_END)
        return None

    def adopt(self, deployment: str, digest: str) -> bool:
        """Hard-link the blob from another deployment if needed, and return whether ``deployment`` now has it."""
        if digest.startswith(SHA256) and not self.has(deployment, digest):
            for other in self.deployments():
                with suppress(FileNotFoundError, FileExistsError):
                    os.link(self.path(other, digest), self.path(deployment, digest))
        return self.has(deployment, digest)

    def configuration(self, deployment: str, key: str) -> bytes | None:
        """Return the stored image config ``key``, or None if it is missing or corrupt."""
        try:
            with self.path(deployment, key).open("rb") as file:
                data = file.read(min(os.fstat(file.fileno()).st_size, CONFIGURATION_BYTES_MAX))
            layers_of(data)
        except (FileNotFoundError, ArchiveError):
            return None
        return data if not key.startswith(SHA256) or digest_of(data) == key else None

    def digests(self, deployment: str, content: Content) -> tuple[str, ...]:
        """Return the keys of the blobs that make up ``content``: its own, then its layers' if the config is stored."""
        key = key_of(content)
        configuration = None if isinstance(content, Blob) else self.configuration(deployment, key)
        return (key,) if configuration is None else (key, *dict.fromkeys(layers_of(configuration)))

    def is_complete(self, deployment: str, content: Content) -> bool:
        is_known = isinstance(content, Blob) or self.configuration(deployment, key_of(content)) is not None
        return is_known and all(self.has(deployment, digest) for digest in self.digests(deployment, content))

    def flush(self, deployment: str, content: Content) -> None:
        """Sync the blobs of ``content`` to disk, so they survive a power loss. Other nodes will rely on this copy."""
        for digest in self.digests(deployment, content):
            try:
                flush(self.path(deployment, digest))
            except FileNotFoundError:
                if not self.has(deployment, digest):  # A delta and its base are on the disk already.
                    raise
        flush(self.directory(deployment))
        flush(self.root)

    def size_bytes(self, deployment: str, digest: str) -> int:
        """Return how many bytes of the blob are on disk, including a partial download."""
        if (size_bytes := self._size_of(deployment, digest)) is not None:
            return size_bytes
        with suppress(FileNotFoundError):
            return self.partial(deployment, digest).stat().st_size
        return 0

    def spare_bytes(self) -> int:
        """Return the free disk space minus the configured reserve. Negative if less than the reserve is free."""
        return shutil.disk_usage(self.root).free - self._free_bytes

    def check_free_space(self, size_bytes: int) -> None:
        if size_bytes > (spare_bytes := self.spare_bytes()):
            raise DiskFull(
                f"the disk is full: {self.root} has {(spare_bytes + self._free_bytes) // 10**6} MB free, but "
                f"{-(-size_bytes // 10**6)} MB is needed and {self._free_bytes // 10**6} MB is reserved; free up "
                "space, or lower the setting disk_free_mb"
            )

    def discard_if_damaged(self, deployment: str, digest: str) -> bool:
        """Verify a stored blob. If it is corrupt, delete it for all deployments that share it and return True."""
        if not digest.startswith(SHA256) or not self.has(deployment, digest):
            return False
        with self.open(deployment, digest) as file:
            if SHA256 + hashlib.file_digest(file, "sha256").hexdigest() == digest:
                return False
            if isinstance(file, DeltaReader):
                if not self.discard_if_damaged(deployment, SHA256 + file.base_name):
                    with self.locked(deployment):
                        self.path(deployment, digest).with_suffix(DELTA).unlink(missing_ok=True)
                return True
            for other in self.deployments():
                with suppress(FileNotFoundError):
                    if os.path.samestat(os.fstat(file.fileno()), self.path(other, digest).stat()):
                        self.path(other, digest).unlink()
        return True

    def keep_deployments(self, deployments: Collection[str]) -> None:
        for deployment in set(self.deployments()).difference(deployments):
            shutil.rmtree(self.directory(deployment))

    def keep(self, deployment: str, contents: Iterable[Content]) -> None:
        """Delete the deployment's blobs that are not part of ``contents``. No transfer for it may be in progress."""
        kept = {digest.removeprefix(SHA256) for content in contents for digest in self.digests(deployment, content)}
        if not self.directory(deployment).exists():
            return
        with self.locked(deployment):
            kept |= {base for name, base in self.bases(deployment).items() if name in kept}
            for path in self.directory(deployment).glob("*"):
                if path.stem not in kept or (path.suffix == _PART and path.with_suffix("").exists()):
                    path.unlink(missing_ok=True)
