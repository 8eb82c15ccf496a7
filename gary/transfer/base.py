"""What the core asks of the *courier*, which keeps content on this host and carries it between hosts.

Content is known by its digest, and is kept apart for each deployment. The core decides who may have what, and from
whom; no byte of content passes through it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gary.spec import Pin


@dataclass(frozen=True, slots=True)
class Image:
    """One variant of a pinned image. ``name``: as the file has it."""

    name: str
    pin: Pin
    platform: str


@dataclass(frozen=True, slots=True)
class Blob:
    """Any bytes. ``digest``: ``sha256:…``."""

    digest: str
    size_bytes: int


Content = Image | Blob


@dataclass(frozen=True, slots=True)
class Ticket:
    """Lets its bearer at one deployment's content on one host. ``certificate``: the SHA-256 of what that host shows."""

    port: int
    certificate: str
    secret: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Source:
    """A node to fetch from. ``name``: for people."""

    name: str
    host: str
    ticket: Ticket


@dataclass(frozen=True, slots=True)
class Login:
    """What an engine takes as ``X-Registry-Auth``. It is in memory for one deploy."""

    fields: Mapping[str, str] = field(repr=False)
