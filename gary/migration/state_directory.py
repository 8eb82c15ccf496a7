"""Migrate the database in a state directory, or try that on a copy.

The old database is copied first, and then one transaction migrates it. After a kill or a failed write, it is either
unchanged or migrated, so the next start can simply try again.
"""

from __future__ import annotations

import logging
import shutil
from contextlib import closing
from pathlib import Path

from gary.migration.documents import Report
from gary.migration.stored_state import migration_writes
from gary.model import formats
from gary.model.errors import StorageFailed
from gary.storage.kept_state import kept_state
from gary.storage.sqlite import FILE_NAME, SqliteStorage

_log = logging.getLogger(__name__)

_TRIAL = "upgrade-trial"
_COPY_ATTEMPTS = 20


def migrate(storage: SqliteStorage, state_dir: Path) -> None:
    """Migrate the open ``storage``. Raises ``StorageFailed``, and then the earlier release can still open it."""
    _migrate(storage, state_dir, lambda fault: _log.warning("not migrated: %s", fault))
    _log.info("migrated the state to format %d; the old state is in %s", formats.READS, kept_state(state_dir))


def try_migration(state_dir: Path) -> None:
    """Migrate a copy of the database, which a running agent may be using, and delete the copy.

    Raises ``StorageFailed`` if anything in it cannot be migrated, or the disk is too full.
    """
    trial, faults = state_dir / _TRIAL, list[str]()
    try:
        shutil.rmtree(trial, ignore_errors=True)  # A killed trial has left it.
        trial.mkdir(mode=0o700)
        _copy_database(state_dir, trial)
        with closing(SqliteStorage(trial)) as storage:
            faults += (f"cannot read {each}" for each in storage.load().set_aside)
            _migrate(storage, trial, faults.append)
    except OSError as error:
        raise StorageFailed(f"cannot copy the database in {state_dir}: {error.strerror or error}") from error
    finally:
        shutil.rmtree(trial, ignore_errors=True)
    if faults:
        raise StorageFailed(f"cannot migrate the state in {state_dir}: {'; '.join(faults[:5])}")


def _migrate(storage: SqliteStorage, state_dir: Path, report: Report) -> None:
    writes = migration_writes(storage.load(), report)
    try:
        storage.copy_to(kept_state(state_dir))
        storage.write(writes)
    except StorageFailed as error:
        raise StorageFailed(f"cannot migrate the state to format {formats.READS}: {error}") from error


def _copy_database(source: Path, target: Path) -> None:
    """The agent locks the file, so it is copied with its log. Only a checkpoint writes it, and spoils the copy."""
    database, log = source / FILE_NAME, f"{FILE_NAME}-wal"
    for _ in range(_COPY_ATTEMPTS):
        written_ns = database.stat().st_mtime_ns
        shutil.copyfile(database, target / FILE_NAME)
        if (source / log).exists():
            shutil.copyfile(source / log, target / log)
        if database.stat().st_mtime_ns == written_ns:
            return
    raise OSError("the agent keeps changing it; try again when no deploy is running")
