"""Tell whether a path of this host is on a network file system."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

_NETWORK_TYPE: Final = re.compile(
    rb"nfs4?|cifs|smb3|ceph|afs|lustre|gfs2|ocfs2|beegfs|fuse\.(glusterfs|sshfs|rclone|s3fs|ceph-fuse|juicefs|gcsfuse)"
)


def is_on_network(path: str, table: Path = Path("/proc/self/mounts")) -> bool:
    """Whether the innermost mount around ``path`` is network storage. Blocks, and raises ``OSError``."""
    entries = (line.split(b" ") for line in table.read_bytes().split(b"\n") if line)
    types = {re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), entry[1]): entry[2] for entry in entries}
    real = Path(os.path.realpath(path))
    innermost = next((types[point] for point in map(bytes, (real, *real.parents)) if point in types), b"")
    return bool(_NETWORK_TYPE.fullmatch(innermost))
