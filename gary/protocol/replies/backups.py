"""Replies about backups and restores, and their part of a status."""

from typing import TypedDict, final

from gary.protocol.replies.common import Fields


@final
class JobStep(TypedDict):
    """What a backup, a restore or a drill is doing."""

    progress: str


class BackupFacts(TypedDict):
    id: str
    started_at: int
    size_bytes: int


class PartRow(TypedDict):
    kind: str
    name: str
    slots: list[str]
    size_bytes: int


class BackupContents(BackupFacts):
    """``name`` is the application's."""

    name: str
    repository: str
    parts: list[PartRow]
    left_out: list[str]


class StoppedSlot(TypedDict):
    slot: str
    seconds: float


@final
class BackupReply(BackupContents):
    stopped: list[StoppedSlot]
    removed_backups: int
    warnings: list[str]


class PastBackup(BackupFacts):
    age_s: int


class BackupRow(PastBackup):
    cluster: str
    is_from_this_cluster: bool


@final
class BackupsReply(TypedDict):
    repository: str
    backups: list[BackupRow]
    other_applications: list[str]


class RestorePlan(BackupRow, BackupContents):
    """``exists``: the application is deployed. ``released``: the slots that get another host.

    ``databases``: those that its containers have outside their mounts now, and that a restore cannot set aside.
    """

    exists: bool
    pauses_schedule: bool
    released: list[str]
    databases: list[str]
    missing_applications: list[str]
    damage: str


@final
class ReadBackupReply(RestorePlan):
    """``content``: the snapshot with the images and files. ``spec`` has the application's secrets."""

    content: str
    spec: Fields


# The part of a status


class LastCheck(TypedDict):
    started_at: int
    age_s: int
    damage: str


class BackupSummary(TypedDict):
    """The field ``backup`` of a row of ``gary ps``."""

    last: PastBackup | None


class BackupStatus(BackupSummary):
    repository: str
    schedule: str
    timezone: str
    is_paused: bool
    next_at: int | None
    check: LastCheck | None
    is_overdue: bool
    failure: str
    warning: str


class RestoreFailure(TypedDict):
    slot: str
    node_name: str
    reason: str
    is_retried: bool


class ReplacedData(TypedDict):
    """Data that a restore has replaced. ``is_partial``: it is from an unfinished restore."""

    node_name: str
    is_partial: bool


class SetAsideRow(ReplacedData):
    name: str


class ReplacedSnapshot(ReplacedData):
    slot: str
    id: str


class RestoreStatus(TypedDict):
    """``waiting``: the slots whose data is not back yet."""

    id: str
    backup: str
    waiting: list[str]
    needs_host: list[str]
    failures: list[RestoreFailure]
    set_aside: list[SetAsideRow]
    snapshots: list[ReplacedSnapshot]


class StatusOfBackups(TypedDict, total=False):
    backup: BackupStatus
    restore: RestoreStatus


# Between nodes


class RunBackupReply(TypedDict, total=False):
    """The current ``step``, the ``failure``, or the ``result``."""

    id: str
    step: str
    failure: str
    result: BackupReply


class BackupSlotsReply(TypedDict, total=False):
    """The current ``step``, the ``failure``, or the saved ``parts``."""

    step: str
    failure: str
    parts: list[Fields]
    stopped: list[str]
    stopped_s: float
    small_dumps: list[str]
    warnings: list[str]


class LockRepositoryCreationReply(TypedDict):
    granted: bool
