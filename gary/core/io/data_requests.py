"""IO requests that copy services' data between hosts. Each may fail, with a reason that can be shown to users.

A *copy* has an ID, which is the same on both hosts. The source answers ``FindData`` and ``OfferData``. The target
answers ``PrepareCopy``, then any number of ``CopyData``, then ``SwitchToCopy``. Until the switch, the copy is in a
staging area that no container sees. Every request may be repeated, also after the agent or the host has crashed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from gary.core.io.base import IoRequest
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.spec import Service
from gary.transfer.base import Interruption, Source, Ticket
from gary.volumes.base import DataMount, FoundData
from gary.volumes.replication.snapshots import HeldSnapshot, Store

ALL_SLOTS = "*"


@dataclass(frozen=True, slots=True)
class DataOwner:
    """The slots whose data a request is about, each with its service, and the local node that runs or will run them.

    ``borrowers``: the applications that follow the data. Their containers may go on reading it during a move.
    """

    deployment: DeploymentId
    application: str
    node: NodeId
    services: Mapping[Slot, Service]
    borrowers: frozenset[DeploymentId] = frozenset()


@dataclass(frozen=True, slots=True)
class CheckDataHost(IoRequest[int]):
    """Request to check that this host can copy data. Returns the free bytes for volumes, less the host's reserve.

    It fails, and names the fix, if a program is missing or the sandbox does not work. It also fails if the engine does
    not share the agent's files.
    """


@dataclass(frozen=True, slots=True)
class CheckReplicationHost(IoRequest[tuple[str, ...]]):
    """Request for the reasons why this host cannot keep replicated data, such as missing packages. It never fails."""


class Feature(Enum):
    """What a host that runs containers may still be unable to do."""

    FILES = auto()
    COPIES = auto()
    REPLICATION = auto()


@dataclass(frozen=True, slots=True)
class TryFeatures(IoRequest[tuple[tuple[Feature, str], ...]]):
    """Request for the features that do not work on this host, each with the cause. It never fails."""


@dataclass(frozen=True, slots=True)
class FindData(IoRequest[tuple[FoundData, ...]]):
    """Request to find and measure ``mounts``, and the anonymous volumes of the owner's slots, sorted by mount.

    It fails if one of ``mounts`` is missing or cannot be copied, or if a running container of another slot, application
    or program uses it. That is allowed with ``may_be_shared``. With ``snapshot``, the data is looked up there.
    """

    owner: DataOwner
    mounts: tuple[DataMount, ...]
    may_be_shared: bool = False
    snapshot: HeldSnapshot | None = None


@dataclass(frozen=True, slots=True)
class OfferData(IoRequest[Ticket]):
    """Request for a ticket with which the target may read ``data``, and nothing else.

    With ``is_final``, it fails if the engine has any running container that uses the data. ``ticket_owner`` names the
    ticket in ``RevokeTickets``.
    """

    copy: str
    owner: DataOwner
    data: tuple[FoundData, ...]
    is_final: bool
    ticket_owner: str = ""


@dataclass(frozen=True, slots=True)
class PrepareCopy(IoRequest[None]):
    """Request to check that this host can take ``data``, and to create the staging area unless it exists.

    It fails if space is short, if the node's policy forbids a path, or if another path or external volume that the
    services mount is missing. It also fails if a destination is in use, or has data that is not an earlier copy of
    Gary's. These are earlier copies: a volume that Gary created for this deployment, whatever an earlier
    ``SwitchToCopy`` of this deployment put there, and the mounts in ``former``, for which this node was the home node.
    What a ``SwitchToCopy`` of the same ``copy`` has already put in place returns to the staging area.
    """

    copy: str
    owner: DataOwner
    data: tuple[FoundData, ...]
    former: frozenset[DataMount]


@dataclass(frozen=True, slots=True)
class CopyData(IoRequest[Interruption | None]):
    """Request to make the staging area equal to the source's data, including deletions, and to flush it to disk.

    With ``is_final``, the contents of all files are compared, and a file that vanishes is an error.
    A lost connection is an ``Interruption`` if the copy has made progress, and otherwise a failure.
    """

    copy: str
    source: Source
    is_final: bool


@dataclass(frozen=True, slots=True)
class CountCopied(IoRequest[int]):
    """Request for the bytes that the running ``CopyData`` has handled so far. It is quick and never fails."""

    copy: str


@dataclass(frozen=True, slots=True)
class SwitchToCopy(IoRequest[tuple[str, ...]]):
    """Request to put the staged data where the services mount it, durably. It repeats the checks for existing data.

    Earlier copies are set aside. Returns their new volume names and paths.
    """

    copy: str


@dataclass(frozen=True, slots=True)
class KeepCopies(IoRequest[None]):
    """Request to end all copies except ``copies``: their tickets, running transfers and staging areas.

    The requests that read or replace a volume also protect it from the engine's prune. That ends too, except for the
    ``held`` slots, which are given with their deployments. ``ALL_SLOTS`` also covers slots that no longer exist.

    It never touches data that ``SwitchToCopy`` has put in place or set aside. On a host that has no copies, it loads no
    code and does not call the engine.
    """

    copies: frozenset[str]
    held: frozenset[tuple[str, str]] = frozenset()


@dataclass(frozen=True, slots=True)
class GroupNames:
    """The usual names of one replicated group's volumes.

    The host reserves the names of ``volumes``, and keeps those in ``owned`` that it has reserved before. With
    ``is_live``, the former lead to the live data. A container that mounts any other reserved name fails to start.
    """

    store: Store
    owner: DataOwner
    owned: frozenset[str]
    volumes: tuple[DataMount, ...] = ()
    is_live: bool = False


class NameEvent(NamedTuple):
    store: Store
    message: str


@dataclass(frozen=True, slots=True)
class KeepVolumeNames(IoRequest[tuple[NameEvent, ...]]):
    """Request to keep the names of ``groups`` for users' own containers, and to release all others. It never fails.

    It runs until the next such request, or until it has events, after which it must be repeated. For all other requests
    and for Gary's containers, a reserved name is a volume that does not exist.
    """

    groups: tuple[GroupNames, ...]
