"""The host directories in which an agent keeps files for mounting. Only the agent's user can enter them."""

from __future__ import annotations

import hashlib
import os
import stat
from dataclasses import dataclass
from pathlib import Path

from gary.uploads.errors import MountError

_TMPFS_PATHS = ("/run", "/dev/shm")


@dataclass(frozen=True, slots=True)
class MountDirs:
    """An agent's directories for mounted files: ``disk``, and the tmpfs candidates for secrets, best first."""

    state_dir: Path
    tmpfs_dirs: tuple[Path, ...]

    @classmethod
    def of(cls, state_dir: Path) -> MountDirs:
        state_dir = state_dir.resolve()
        name = f"gary-secrets-{hashlib.sha256(bytes(state_dir)).hexdigest()[:12]}"
        return cls(state_dir, tuple(Path(memory).resolve() / name for memory in _TMPFS_PATHS))

    @property
    def disk(self) -> Path:
        return self.state_dir / "files"

    def in_use(self) -> list[Path]:
        return [root for root in (self.disk, *self.tmpfs_dirs) if _is_private(root)]

    def holds(self, path: str) -> bool:
        """Whether ``path``, after resolving symbolic links, is inside the agent's directories for mounted files."""
        return any(Path(os.path.realpath(path)).is_relative_to(root) for root in (self.disk, *self.tmpfs_dirs))

    def create_secrets_dir(self) -> Path:
        """Create and return the tmpfs directory for secrets. Raises ``MountError`` if no tmpfs is usable."""
        for root in self.tmpfs_dirs:
            if os.access(root.parent, os.W_OK) and _is_in_memory(root.parent):
                root.mkdir(0o700, exist_ok=True)
                if not _is_private(root):
                    raise MountError(f"the secrets directory {root} is not private to the agent's user; remove it")
                return root
        tried = " or ".join(str(root.parent) for root in self.tmpfs_dirs)
        raise MountError(f"no writable tmpfs was found for secrets; mount one that the agent can write to at {tried}")


def _is_private(path: Path) -> bool:
    if not os.path.lexists(path):
        return False
    found = path.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077


def _is_in_memory(path: Path) -> bool:
    device = path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}".encode()
    mounts = (line.split() for line in Path("/proc/self/mountinfo").read_bytes().splitlines())
    return any(fields[2] == number and fields[fields.index(b"-") + 1] in (b"tmpfs", b"ramfs") for fields in mounts)
