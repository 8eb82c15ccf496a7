"""Measure and compare data with confined programs, so that neither contents nor file lists pass through the agent."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from gary.volumes.errors import DataError
from gary.volumes.paths import in_thread, opened
from gary.volumes.sandbox import Bind, Sandbox

# Files vanish while a service runs, so the errors of find are ignored. Hard links count once.
_MEASURE = r"""find /data -printf '%b %n %y %D:%i\n' | awk '
    { files++ }
    $2 == 1 || $3 == "d" || !seen[$4]++ { blocks += $1; if ($1 > largest) largest = $1 }
    END { if (!files) exit 1; printf "%.0f %.0f %.0f", blocks * 512, files, largest * 512 }'"""


@dataclass(frozen=True, slots=True)
class Usage:
    """The disk usage of a directory tree or file, its number of entries, and the disk usage of the largest one."""

    size_bytes: int = 0
    files: int = 0
    largest_bytes: int = 0


async def measure(path: Path) -> Usage:
    """Measure the data at a resolved path. Raises ``DataError`` or ``OSError``."""
    async with in_thread(opened(path)) as descriptor:
        output = await Sandbox(("find",), (Bind(descriptor, "/data"),)).run("sh", "-c", _MEASURE)
    return Usage(*map(int, output.split()))


async def has_hard_links(path: Path) -> bool:
    """Whether any file at or below a resolved path has several names. Raises ``DataError`` or ``OSError``."""
    async with in_thread(opened(path)) as descriptor:
        sandbox = Sandbox(("find",), (Bind(descriptor, "/data"),))
        return bool(await sandbox.run("find", "/data", "!", "-type", "d", "-links", "+1", "-print", "-quit"))


async def have_same_contents(one: Path, other: Path) -> bool:
    """Whether two regular files are equal. Raises ``DataError`` or ``OSError``."""
    async with in_thread(opened(one)) as first, in_thread(opened(other)) as second:
        sandbox = Sandbox(("cmp",), (Bind(first, "/one"), Bind(second, "/other")))
        status = int(await sandbox.run("sh", "-c", "cmp -s /one /other; echo $?"))
    if status > 1:
        raise DataError(f"cannot compare {one} with {other}")
    return status == 0
