"""IO requests with which ``gary cp`` reads a snapshot or a backup. Each may fail, with a reason for users.

Both issue a ticket for one stream, which ``EndJob`` ends. Their keys are the paths that the files had in a container.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.io.backup_requests import Access
from gary.core.io.base import IoRequest
from gary.transfer.base import Ticket
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import HeldSnapshot


@dataclass(frozen=True, slots=True)
class OfferedFiles:
    """``paths``: those of the mounts that the ticket can read."""

    ticket: Ticket
    paths: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class OfferSnapshotFiles(IoRequest[OfferedFiles]):
    """Request to offer the anonymous volumes of ``slot``, and those ``mounts`` that the snapshot has.

    Each mount comes with the subpath of its volume, or an empty string.
    """

    job: str
    snapshot: HeldSnapshot
    slot: str
    mounts: Mapping[str, tuple[DataMount, str]]


@dataclass(frozen=True, slots=True)
class OfferBackupFiles(IoRequest[OfferedFiles]):
    """Request to offer ``places``. Each is a restic snapshot, a path in it, and the ``owner_offset`` of its part."""

    access: Access
    places: Mapping[str, tuple[str, str, int]]
