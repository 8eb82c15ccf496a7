"""Record on a writable relative bind mount which upload it has got. Functions block.

A service may write exactly the contents of an earlier upload. Only this record tells that from an edit that is still
due. It is an extended attribute of the path, so that it moves with the data, also into snapshots. Where the agent
cannot set one, any earlier upload counts as unwritten.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from gary.system.filesystem import closing_descriptor

_NAME = "user.gary.upload"
_KEPT_CHARACTERS = 16
_UNAVAILABLE = (errno.ENODATA, errno.ENOTSUP, errno.EACCES, errno.EPERM)


@dataclass(frozen=True, slots=True)
class Applied:
    """``upload``: see ``upload_id``. ``replaced``: the ends of the content hashes that it has replaced."""

    upload: str = ""
    replaced: Collection[str] = ()

    def unwritten(self, versions: Iterable[str]) -> list[str]:
        """Return those of ``versions`` that the path can have without a write."""
        return [each for each in versions if each[-_KEPT_CHARACTERS:] not in self.replaced]


def read_applied(path: Path) -> Applied:
    try:
        upload, *replaced = os.getxattr(path, _NAME, follow_symlinks=False).decode(errors="replace").split("\n")
    except OSError as error:
        if error.errno not in _UNAVAILABLE:
            raise
        return Applied()
    return Applied(upload, replaced)


def write_applied(path: Path, upload: str, replaced: Iterable[str]) -> None:
    value = "\n".join([upload, *sorted(each[-_KEPT_CHARACTERS:] for each in replaced)])
    with closing_descriptor(os.open(path, os.O_NOFOLLOW | os.O_NONBLOCK)) as descriptor:
        try:
            os.setxattr(descriptor, _NAME, value.encode())
        except OSError as error:
            if error.errno not in _UNAVAILABLE:
                raise
        os.fsync(descriptor)
