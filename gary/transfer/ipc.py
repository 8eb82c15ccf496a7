"""What an agent and its courier say to each other, over the pipes between them and nowhere else.

The agent sends a ``Setup``, and then errands, each in a pair after its number. The courier sends ``Report``.
"""

from __future__ import annotations

import pickle
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from gary.transfer.base import Content, Source, Ticket

LENGTH_BYTES = 4


class Setup(NamedTuple):
    """For ``Store``, ``Server`` and ``Engine``. ``engine_url``: empty on a host without one."""

    root: Path
    free_bytes: int
    host: str
    ports: tuple[int, ...]
    engine_url: str


@dataclass(frozen=True, slots=True)
class Admit:
    """Issue a ticket. ``certificate``, ``key``: the node's, PEM."""

    deployment: str
    contents: tuple[Content, ...]
    to_upload: bool
    certificate: str
    key: str = field(repr=False)


class Get(NamedTuple):
    """See ``Downloads.fetch``."""

    deployment: str
    content: Content
    sources: tuple[Source, ...]
    loads: bool


class Sweep(NamedTuple):
    """See ``Downloads.keep``."""

    needed: Mapping[str, tuple[Content, ...] | None]


Errand = Admit | Get | Sweep


class Report(NamedTuple):
    """What was ``counted`` since the last one, and the end of the errand ``number`` unless that is 0.

    ``is_idle``: it has had nothing to do for a while.
    """

    counted: Mapping[str, int]
    number: int = 0
    ticket: Ticket | None = None
    failure: str | None = None
    is_idle: bool = False


def framed(value: Setup | tuple[int, Errand] | Report) -> bytes:
    """Pickled, after its length."""
    data = pickle.dumps(value)
    return len(data).to_bytes(LENGTH_BYTES) + data
