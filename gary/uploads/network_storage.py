"""Tell on which file system a path of this host is, and whether that is network storage."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from gary.system import shares

_NETWORK_TYPE: Final = re.compile(
    rb"nfs4?|cifs|smb3|ceph|afs|lustre|gfs2|ocfs2|beegfs|fuse\.(glusterfs|sshfs|rclone|s3fs|ceph-fuse|juicefs|gcsfuse)"
)


_TABLE: Final = Path("/proc/self/mounts")


def is_on_network(path: str, table: Path = _TABLE) -> bool:
    """Whether the innermost mount around ``path`` is network storage. Blocks, and raises ``OSError``."""
    return bool(_NETWORK_TYPE.fullmatch(mount_around(path, table)[1]))


def mount_around(path: str, table: Path = _TABLE) -> tuple[str, bytes]:
    """Return the mount point and the type of the file system on which ``path`` is, or would be. Blocks."""
    entries = (line.split(b" ") for line in table.read_bytes().split(b"\n") if line)
    types = {re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), entry[1]): entry[2] for entry in entries}
    real = Path(shares.real_path(path))
    return next(((str(each), types[bytes(each)]) for each in (real, *real.parents) if bytes(each) in types), ("", b""))
