"""The data types for backups in a spec: an application's settings, a service's method, and a restore in progress."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from gary.spec.files import File
from gary.spec.schedules import UTC_ZONE, TimeZone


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


class DumpRecipe(StrEnum):
    """A database for which Gary has the dump and load commands, in ``gary.backups.recipes``."""

    POSTGRES = "postgres"
    MARIADB = "mariadb"
    MYSQL = "mysql"


@dataclass(frozen=True, slots=True)
class BackupMethod:
    """How a service's data is backed up. By default, the service is stopped while its files are read.

    ``live``: its files may be read while it runs. ``dump``: a command that writes its data to standard output, which
    replaces the contents of its volumes and directories. ``load``: the command that reads that from standard input.
    ``recipe``: its dump replaces only the database's files, and all others are read while the service runs.
    """

    live: bool = False
    dump: tuple[str, ...] = ()
    load: tuple[str, ...] = ()
    recipe: DumpRecipe | None = None

    @property
    def has_dump(self) -> bool:
        return bool(self.dump or self.recipe)

    @property
    def allows_live_reading(self) -> bool:
        return self.live or self.recipe is not None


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
    - ``snapshot``: the ID of its restic snapshot. It lacks the files that a dump replaces.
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
