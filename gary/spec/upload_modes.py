"""The modes of the files and directories in a writable relative bind mount. No IO.

A *listing* has a short digest, a space and an octal mode for each percent-encoded name. A directory has no digest, and
a symbolic link has no mode.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from gary.spec.model import Mount


def digests_in(listing: Mapping[str, str]) -> dict[str, str]:
    return {name: digest for name, value in listing.items() if (digest := value.partition(" ")[0])}


def modes_in(listing: Mapping[str, str]) -> dict[str, str]:
    return {name: mode for name, value in listing.items() if (mode := value.partition(" ")[2])}


def hash_modes(listing: Mapping[str, str]) -> str:
    """Return ``Mount.modes`` for a listing. Like a content hash, it begins with its kind."""
    lines = "".join(f"{name} {mode}\n" for name, mode in sorted(modes_in(listing).items()))
    return f"modes {hashlib.sha256(lines.encode()).hexdigest()[:16]}"


def upload_id(mount: Mount) -> str:
    """Return a text that differs between the uploads of a path with other contents or modes."""
    return f"{mount.imprint} {mount.modes}"
