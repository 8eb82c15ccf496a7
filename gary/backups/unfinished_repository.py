"""Recognize what a killed ``restic init`` has left, so that it can run again.

restic creates its folders, then a key, and last the file ``config``. After a key without ``config``, restic 0.17
refuses to begin again. Older versions add a second key, and then use either. restic cannot delete such a key itself.
"""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import Final, Protocol

from gary.text.untrusted_json import parse_json_object
from gary.volumes import paths

READ_BYTES_MAX: Final = 1 << 16
_ENTRIES_MAX: Final = 1000
_FOLDER: Final = re.compile(r"data(/[0-9a-f]{2})?|index|keys|locks|snapshots|lost\+found")
_KEY: Final = re.compile(r"keys/[0-9a-f]{64}")
_TEMPORARY: Final = re.compile(rf"(config|{_KEY.pattern})-(tmp|restic-temp)-[0-9a-f]+")
_HOSTNAME: Final = re.compile(r"gary-[0-9a-f]{8}")


class RepositoryFiles(Protocol):
    """The storage of a repository. Paths are relative to it. Methods raise ``DataError`` or ``OSError``."""

    async def entries(self, folders: Sequence[str]) -> list[str]:
        """Return the paths of what is directly in ``folders``. Beyond a thousand or so, the rest may be missing."""

    async def read(self, path: str) -> bytes: ...

    async def remove(self, path: str) -> None: ...


def new_hostname() -> str:
    """Return a hostname for one restic process, which writes it into the keys and locks that it creates."""
    return f"gary-{os.urandom(4).hex()}"


async def clear_for_init(files: RepositoryFiles) -> bool:
    """Delete the keys that Gary has made, if nothing was ever encrypted with them. Return whether that is so.

    Nothing is deleted if there is any other file, except for restic's temporary ones, which do no harm.
    """
    folders, keys = [""], list[str]()
    while folders:
        entries = await files.entries(folders)
        if not all(_FOLDER.fullmatch(each) or _KEY.fullmatch(each) or _TEMPORARY.fullmatch(each) for each in entries):
            return False
        folders = list(filter(_FOLDER.fullmatch, entries))
        keys += filter(_KEY.fullmatch, entries)
    for key in keys:
        if not _HOSTNAME.fullmatch(str(parse_json_object(await files.read(key)).get("hostname"))):
            return False
    for key in keys:
        await files.remove(key)
    return True


class DirectoryFiles:
    """A repository in the resolved ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def entries(self, folders: Sequence[str]) -> list[str]:
        def listed(folder: str) -> list[str]:
            with paths.directory(self._directory / folder) as descriptor, os.scandir(descriptor) as found:
                return [posixpath.join(folder, entry.name) for entry in islice(found, _ENTRIES_MAX)]

        return await asyncio.to_thread(lambda: [path for folder in folders for path in listed(folder)])

    async def read(self, path: str) -> bytes:
        def read() -> bytes:
            with paths.opened(self._directory / path, os.O_RDONLY | os.O_NONBLOCK) as descriptor:
                return os.read(descriptor, READ_BYTES_MAX)

        return await asyncio.to_thread(read)

    async def remove(self, path: str) -> None:
        def remove() -> None:
            with paths.directory((file := self._directory / path).parent) as parent:
                os.unlink(file.name, dir_fd=parent)
                os.fsync(parent)

        await asyncio.to_thread(remove)
