"""The question and the answer of the part ``data`` of a survey.

In an answer, ``item`` is a position in the question's list, and an ``owner`` is the salted hash of a deployment's ID.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.io.project_requests import DataUsage
from gary.core.replication.failover.records import decode_record
from gary.protocol.reading import Decoders

EncodedRecord = list[object]


@dataclass(frozen=True, slots=True)
class Sought:
    """A volume, or a path with its ``trail``. ``word`` is the hash of its name.

    ``aliases``: the hashes of ``ID/NAME``, where a deployment with that ID would know the data by that name.
    """

    word: str
    trail: tuple[str, ...]
    aliases: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DataQuestion:
    """``similar``: the words for ``Similar``. A host that ``measures`` adds the size and the age of the data."""

    sought: tuple[Sought, ...]
    similar: tuple[str, ...]
    measures: bool


@dataclass(frozen=True, slots=True)
class Ordinary:
    """A volume or path that is not empty. The owner ``used_by`` was the last to use it, until ``used_until_s``."""

    item: int
    usage: DataUsage
    used_until_s: float
    used_by: str


@dataclass(frozen=True, slots=True)
class Claim:
    """A record that ``node`` has the newest data for a replica index. Only a deployed owner says ``is_replicated``."""

    item: int
    owner: str
    index: str
    node: str
    since: int = 0
    turn: int = 0
    is_deployed: bool = False
    is_replicated: bool = False


@dataclass(frozen=True, slots=True)
class Stored:
    """A host's part in a replicated group of a removed application. ``record`` is encoded.

    A host leaves ``application`` empty if it is the one that is being deployed.
    """

    item: int
    owner: str
    index: str
    application: str
    group: str
    record: EncodedRecord
    has_data: bool
    is_importing: bool
    usage: DataUsage


@dataclass(frozen=True, slots=True)
class Anonymous:
    """The anonymous volumes that the removed application had instead of the sought one."""

    item: int
    usage: DataUsage


@dataclass(frozen=True, slots=True)
class Similar:
    """Data that a removed application, if its name is known, had in the same service and under the same key.

    If ``word`` is that of a sought path, the data is inside or around that path instead.
    """

    word: str
    application: str
    name: str


@dataclass(frozen=True, slots=True)
class DataReport:
    """A host that ``is_busy`` with an export of the data reports nothing else."""

    ordinary: tuple[Ordinary, ...] = ()
    claims: tuple[Claim, ...] = ()
    stored: tuple[Stored, ...] = ()
    anonymous: tuple[Anonymous, ...] = ()
    similar: tuple[Similar, ...] = ()
    is_busy: bool = False


def _record(value: object) -> object:
    decode_record(value)
    return value


DECODERS: Decoders = {EncodedRecord: _record}
