"""What goes along with a spec: secrets, configs, and the bytes of these and of files beside the Compose file."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class Payload:
    """Bytes that are known by their ``digest`` (``sha256:…``). ``data`` None: they travel as a blob.

    People are shown neither: a short secret can be guessed from its digest.
    """

    digest: str = field(repr=False)
    size_bytes: int
    data: bytes | None = field(default=None, repr=False)

    @classmethod
    def of(cls, data: bytes) -> Payload:
        """``data`` inline. A spec takes at most ``limits.INLINE_BYTES_MAX`` so."""
        return cls(f"sha256:{hashlib.sha256(data).hexdigest()}", len(data), data)


class FileKind(StrEnum):
    """A secret is laid down in a host's memory, a config on its disk."""

    SECRET = "secret"
    CONFIG = "config"


@dataclass(frozen=True, slots=True)
class File:
    """A secret or a config as one service sees it. ``target``: the absolute path in the container.

    ``payload``: the value itself, in no archive; None until it is read. ``external``: the name under which applications
    share it. ``version``: stands for the value in the fingerprint, so it changes when that does, and tells nothing of
    it. ``origin``: the generation of the external one's document that was taken up last. With it a node is let into
    that document, so people are not shown it.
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


def written(beside: str) -> str:
    """A mount's ``beside`` as people write it: ``./data``."""
    return beside if beside.partition("/")[0] in (".", "..") else f"./{beside}"
