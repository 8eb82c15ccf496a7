"""Types that describe the data of services, shared by the agent's core and the code that copies it."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

DATA = "data"
"""The entry of a stage that has the copy of a mount."""


class DataKind(StrEnum):
    VOLUME = "volume"
    ANONYMOUS = "anonymous"
    PATH = "path"


@dataclass(frozen=True, slots=True, order=True)
class DataMount:
    """A volume, directory or file that a slot writes to, described in a way that is the same on every host.

    ``name``: the engine's name of a named volume, the mount path of an anonymous volume in the container, or an
    absolute host path. ``slot``: the slot that mounts it; the first one, if several do.
    """

    kind: DataKind
    name: str
    slot: str

    def __str__(self) -> str:
        return f"the anonymous volume at {self.name} of {self.slot}" if self.kind is DataKind.ANONYMOUS else self.name


@dataclass(frozen=True, slots=True)
class FoundData:
    """A ``DataMount`` on the host that has it.

    ``volume``: the engine's name of its volume on that host; empty for a path. ``size_bytes``: its disk usage.
    ``is_file``: it is a single file. ``owner_offset``: the host's user ID for a container's root, which is 0 unless the
    engine remaps user IDs. ``largest_bytes``: the disk usage of its largest file, which a final pass stores twice.
    """

    mount: DataMount
    volume: str = ""
    size_bytes: int = 0
    files: int = 0
    is_file: bool = False
    owner_offset: int = 0
    largest_bytes: int = 0
