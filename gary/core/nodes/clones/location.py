"""The stored record of where this node last ran, and of whether this host is a clone."""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import Final

import msgpack

from gary.core.storage.stored_records import unpack_or_none
from gary.storage.base import PutRecord, Stored, Table, Write

WAITING: Final = "waiting"
"""The answer to an inquiry by a host that has not moved, and whose agent has yet to start."""
GAVE_WAY: Final = "gave way"
"""The answer by a host that has moved and knows that it is a clone."""
_KEY: Final = "location"


@dataclass(frozen=True, slots=True)
class AgentLocation:
    """Where an agent runs.

    - ``advertised``: the address that peers dial.
    - ``local``: the agent's address on an interface of the host. It differs behind NAT, or if the former is outdated.
    - ``machine``: identifies the hardware. Nothing on the disk goes into it, because a clone has the same disk.
    """

    advertised: str
    local: str
    machine: str
    boot_id: str


@dataclass(frozen=True, slots=True)
class LocationRecord:
    """The location of the last start.

    - ``was_local``: the advertised address was on an interface of the host at this or an earlier start.
    - ``former``: the addresses at which another host may have this node's id.
    - ``is_recent``: the node has only just left them, so a host that boots there is still the original.
    - ``original``: the address of the host that runs this node, if this host is a clone.
    """

    location: AgentLocation
    was_local: bool = False
    former: tuple[str, ...] = ()
    is_recent: bool = False
    original: str = ""


def read_location(stored: Stored) -> LocationRecord | None:
    """Return the record, or None if it is missing or unreadable."""
    match unpack_or_none(stored.records[Table.NODE].get(_KEY, b"")):
        case [
            [str(), str(), str(), str(), *_] as at,
            bool(was_local),
            list(former),
            bool(is_recent),
            str(original),
            *_,
        ]:
            return LocationRecord(
                AgentLocation(*map(str, at[:4])), was_local, tuple(map(str, former)), is_recent, original
            )
    return None


def put_location(record: LocationRecord) -> Write:
    return PutRecord(Table.NODE, _KEY, msgpack.packb(astuple(record)))


def first_record(location: AgentLocation) -> LocationRecord:
    return LocationRecord(location, was_local=location.advertised == location.local)


def needs_check(record: LocationRecord, location: AgentLocation) -> bool:
    """Whether to run a ``StartCheck``. An ordinary restart of the agent needs none."""
    return record.location != location or bool(record.original)
