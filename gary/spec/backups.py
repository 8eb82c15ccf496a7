"""The data types for backups in a spec: an application's settings, a service's method, and a restore in progress."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from gary.spec.files import File
from gary.spec.schedules import UTC_ZONE, TimeZone

RECIPE_MARK = "gary-dump-"
"""Begins the last word of the commands in ``gary.spec.dump_recipes``."""


@dataclass(frozen=True, slots=True)
class Retention:
    """How many backups to keep: the ``last`` ones, and the newest of so many hours, days, weeks, months and years.

    Only periods that have a backup count. If all fields are 0, every backup is kept.
    """

    last: int = 0
    hourly: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    yearly: int = 0


@dataclass(frozen=True, slots=True)
class Backup:
    """An application's backup settings.

    - ``repository``: a restic repository; see ``gary.spec.repositories``.
    - ``secret``: the password and credentials. No container mounts it, so its ``target`` is only a placeholder.
    - ``schedule``: a cron expression in ``timezone``, or empty for manual backups only.
    - ``max_downtime_s``: how long a backup may keep services stopped.
    - ``is_paused``: a restore has paused this schedule, scheduled jobs and floating addresses. A deploy ends that.
    """

    repository: str
    secret: File
    schedule: str = ""
    keep: Retention = Retention()
    max_downtime_s: float = 300.0
    is_paused: bool = False
    timezone: TimeZone = UTC_ZONE


@dataclass(frozen=True, slots=True)
class BackupMethod:
    """How a service's data is backed up. By default, the service is stopped while its files are read.

    ``live``: its files may be read while it runs. ``dump``: a command that writes its data to standard output, which
    replaces the contents of its volumes and directories. ``load``: the command that reads that from standard input.
    """

    live: bool = False
    dump: tuple[str, ...] = ()
    load: tuple[str, ...] = ()

    @property
    def recipe(self) -> str:
        """The name of the recipe that the commands stand for, or an empty string."""
        return self.dump[-1].removeprefix(RECIPE_MARK) if self.dump and self.dump[-1].startswith(RECIPE_MARK) else ""


class PartKind(StrEnum):
    VOLUME = "volume"
    ANONYMOUS = "anonymous"
    PATH = "path"
    DUMP = "dump"


@dataclass(frozen=True, slots=True)
class BackupPart:
    """One volume, directory, file or dump of a backup.

    - ``name``: as in ``gary.volumes.base.DataMount``; the slot, for a dump.
    - ``slots``: the slots that used it, beginning with one that wrote it.
    - ``snapshot``: the ID of its restic snapshot. Of a directory that a dump replaces, it has only the empty root.
    - ``owner_offset``: the host's user ID for a container's root.
    """

    kind: PartKind
    name: str
    slots: tuple[str, ...]
    snapshot: str = ""
    size_bytes: int = 0
    files: int = 0
    is_file: bool = False
    owner_offset: int = 0

    def __str__(self) -> str:
        if self.kind is PartKind.ANONYMOUS:
            return f"the anonymous volume at {self.name} of {self.slots[0]}"
        return f"the dump of {self.name}" if self.kind is PartKind.DUMP else self.name


@dataclass(frozen=True, slots=True)
class Restore:
    """An operator's request to replace the application's data with the ``parts`` of the backup with the ID ``backup``.

    ``id`` is new for each request. The slots of a part do not start until their node has restored it.
    ``source``: the repository and secret of a duplicate's original. Otherwise the application's own settings apply.
    """

    id: str
    backup: str
    parts: tuple[BackupPart, ...] = ()
    source: Backup | None = None
