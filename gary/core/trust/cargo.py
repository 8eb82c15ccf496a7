"""What the host of a command has for a deploy, besides the spec."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from gary.content.base import Blob, Content, Login, Ticket
from gary.identity import NodeId
from gary.spec import Pin

Upload = Callable[[NodeId, Ticket, Content], None]
"""Brings the content to the courier of that node, and returns when all is there. Raises ``CommandError``."""


@dataclass(frozen=True, slots=True)
class Cargo:
    """Images go by their names as the spec has them. ``progress`` takes lines for people.

    ``at_hand``: what the names mean in the user's own engine. ``built``: those of them that were made from a ``build``;
    nobody is asked what they mean. One that a dry run would build is in ``built`` alone.
    """

    upload: Upload
    progress: Callable[[str], None]
    logins: Mapping[str, Login] = field(default_factory=dict)
    at_hand: Mapping[str, Pin] = field(default_factory=dict)
    built: frozenset[str] = frozenset()
    blobs: tuple[Blob, ...] = ()
