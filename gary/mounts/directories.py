"""Where a node keeps what it lays down. Only its agent's user can enter these directories."""

from __future__ import annotations

import hashlib
import os
import stat
from dataclasses import dataclass
from pathlib import Path

from gary.mounts.errors import MountError

_MEMORIES = ("/run", "/dev/shm")


@dataclass(frozen=True, slots=True)
class MountDirs:
    """``memories``: where secrets may lie, the best first."""

    state_dir: Path
    memories: tuple[Path, ...]

    @classmethod
    def of(cls, state_dir: Path) -> MountDirs:
        state_dir = state_dir.resolve()
        name = f"gary-secrets-{hashlib.sha256(bytes(state_dir)).hexdigest()[:12]}"
        return cls(state_dir, tuple(Path(memory).resolve() / name for memory in _MEMORIES))

    @property
    def disk(self) -> Path:
        return self.state_dir / "files"

    def in_use(self) -> list[Path]:
        return [root for root in (self.disk, *self.memories) if _is_private(root)]

    def holds(self, path: str) -> bool:
        """Whether ``path`` leads into one of them."""
        return any(Path(os.path.realpath(path)).is_relative_to(root) for root in (self.disk, *self.memories))

    def make_memory(self) -> Path:
        """The directory for secrets."""
        for root in self.memories:
            if os.access(root.parent, os.W_OK) and _is_in_memory(root.parent):
                root.mkdir(0o700, exist_ok=True)
                if not _is_private(root):
                    raise MountError(f"{root} is not the agent's alone; remove it")
                return root
        tried = " or ".join(str(root.parent) for root in self.memories)
        raise MountError(f"secrets are kept in memory; mount a tmpfs that the agent may write to at {tried}")


def _is_private(path: Path) -> bool:
    if not os.path.lexists(path):
        return False
    found = path.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077


def _is_in_memory(path: Path) -> bool:
    device = path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}".encode()
    mounts = (line.split() for line in Path("/proc/self/mountinfo").read_bytes().splitlines())
    return any(words[2] == number and words[words.index(b"-") + 1] in (b"tmpfs", b"ramfs") for words in mounts)
