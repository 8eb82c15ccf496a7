"""The data types for secrets, configs and uploaded file contents in a spec."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class Payload:
    """File contents identified by their ``digest`` (``sha256:…``). If ``data`` is None, they are transferred as a blob.

    Neither is shown to users, because a short secret can be guessed from its digest.
    """

    digest: str = field(repr=False)
    size_bytes: int
    data: bytes | None = field(default=None, repr=False)

    @classmethod
    def of(cls, data: bytes) -> Payload:
        """Return a payload that holds ``data`` inline. A spec allows inline data up to ``limits.INLINE_BYTES_MAX``."""
        return cls(f"sha256:{hashlib.sha256(data).hexdigest()}", len(data), data)


class FileKind(StrEnum):
    """Distinguishes secrets, which a host stores in memory, from configs, which it stores on disk."""

    SECRET = "secret"
    CONFIG = "config"


@dataclass(frozen=True, slots=True)
class File:
    """A secret or config as one service mounts it.

    - ``target``: the absolute path in the container.
    - ``payload``: the raw value, not in an archive. It is None until the value has been read.
    - ``external``: the name under which applications share the value.
    - ``version``: represents the value in the fingerprint. It changes with the value but reveals nothing about it.
    - ``origin``: the generation of the external secret's document that the value was last copied from. It grants a node
      access to that document, so it is not shown to users.
    """

    kind: FileKind
    name: str
    target: str
    uid: int = 0
    gid: int = 0
    mode: int = 0o444
    payload: Payload | None = None
    external: str = ""
    version: str = ""
    origin: str = field(default="", repr=False)


def shown_path(beside: str) -> str:
    """Format the path of a relative bind mount as it is written in a Compose file: ``./data`` for ``data``."""
    return beside if beside.partition("/")[0] in (".", "..") else f"./{beside}"
