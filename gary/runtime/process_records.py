"""The on-disk state of the process runtime: one directory per container, which survives a crash of the agent.

- ``record.json``: the start request.
- ``process.json``: the supervising process.
- ``exit``: the exit code, written by the supervising process.
- ``health``: the health status.
- ``stdout``, ``stderr``: the log.

The agent replaces its files atomically. An unreadable directory is renamed, logged and kept for manual inspection. A
partly removed directory is deleted on the next scan.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from gary.runtime.base import Health, Labels, StartRequest
from gary.runtime.linux.processes import Identity
from gary.spec import Service, Spec, SpecError, from_json, from_stored_json, to_json
from gary.system.filesystem import exists

_log = logging.getLogger(__name__)

FORMAT: Final = 1
_SET_ASIDE: Final = "set-aside-"
_REMOVED: Final = "removed-"
_UNFINISHED: Final = "unfinished-"


class CorruptRecordError(Exception):
    """A file in a container's state directory is unreadable or has invalid contents."""


@dataclass(frozen=True, slots=True)
class Run:
    """One run of a container: its supervising process and its start as Unix time.

    ``begins`` has the sizes of ``stdout`` and ``stderr`` before the run. ``is_over`` is set once all of the run's
    processes are known to have exited.
    """

    process: Identity
    started_at_s: float
    begins: tuple[int, int] = (0, 0)
    is_over: bool = False


@dataclass(frozen=True, slots=True)
class Record:
    """One container's state directory. The run, exit code and health are read from disk on each call."""

    id: str
    path: Path
    name: str
    application: str
    labels: Labels
    service: Service

    @property
    def stdout(self) -> Path:
        return self.path / "stdout"

    @property
    def stderr(self) -> Path:
        return self.path / "stderr"

    @property
    def exit(self) -> Path:
        return self.path / "exit"

    @property
    def check_output(self) -> Path:
        return self.path / "check"

    def run(self) -> Run | None:
        """Read the container's latest run. Return None if it has never run. Raises ``CorruptRecordError``."""
        try:
            body = _read(self.path / "process.json")
            process = Identity(int(body["pid"]), int(body["started_ticks"]), str(body["boot"]))
            stdout, stderr = body.get("begins", (0, 0))
            is_over = body.get("is_over") is True
            return Run(process, float(body["started_at_s"]), (int(stdout), int(stderr)), is_over)
        except FileNotFoundError:
            return None
        except (KeyError, TypeError, ValueError, OSError) as error:
            raise CorruptRecordError(f"process.json: {error!r}") from error

    def save_run(self, run: Run) -> None:
        body = {
            "pid": run.process.pid,
            "started_ticks": run.process.started_ticks,
            "boot": run.process.boot,
            "started_at_s": run.started_at_s,
            "begins": run.begins,
            "is_over": run.is_over,
        }
        _replace(self.path / "process.json", json.dumps(body))

    def clear_run(self) -> None:
        """Delete the previous run's process, exit code and health files before a restart. The logs are kept."""
        for name in ("process.json", "exit", "health"):
            self.path.joinpath(name).unlink(missing_ok=True)

    def exit_code(self) -> tuple[int, float] | None:
        """Return the exit code and the Unix time of the exit, or None if no exit code was recorded."""
        try:
            text = self.exit.read_text()
            ended_at_s = self.exit.stat().st_mtime
        except (OSError, ValueError):
            return None
        is_complete = text.endswith("\n") and text.strip().isdecimal()
        return (int(text), ended_at_s) if is_complete else None

    def health(self) -> Health:
        try:
            return Health(self.path.joinpath("health").read_text())
        except (OSError, ValueError):
            return Health.STARTING  # until the next health check

    def found(self, health: Health) -> None:
        _replace(self.path / "health", health.value)


def ids(directory: Path) -> list[str]:
    """Return the sorted ids of the containers under ``directory``. Empty if the directory does not exist.

    Read-only, so it is safe to call while an agent uses the directory. Raises ``OSError``.
    """
    return [name for name in _directories(directory) if not name.startswith((_REMOVED, _UNFINISHED, _SET_ASIDE))]


def _directories(directory: Path) -> list[str]:
    if not exists(directory):
        return []
    with os.scandir(directory) as entries:
        return sorted(entry.name for entry in entries if entry.is_dir(follow_symlinks=False))


class Records:
    """The store of all container records under ``directory``, which is created on demand. Methods raise ``OSError``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._known: dict[str, Record] = {}

    def refresh(self) -> Mapping[str, Record]:
        """Rescan the directory for new and removed containers. Return all records by id, sorted by container name."""
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        known: dict[str, Record] = {}
        for name in _directories(self._directory):
            if name.startswith((_REMOVED, _UNFINISHED)):
                # If this fails, the next scan retries.
                shutil.rmtree(self._directory / name, ignore_errors=True)
            elif not name.startswith(_SET_ASIDE):
                record = self._known.get(name) or self._load(name)
                if record is not None:
                    known[name] = record
        self._known = dict(sorted(known.items(), key=lambda item: item[1].name))
        return self._known

    def create(self, request: StartRequest) -> Record:
        """Create a container's directory atomically. Raises ``SpecError`` if the spec could not be read back."""
        container_id = os.urandom(8).hex()
        spec = to_json(Spec(name=request.application, services=(request.service,)))
        from_json(spec)
        body = {
            "format": FORMAT,
            "name": request.name,
            "application": request.application,
            "labels": {name: getattr(request.labels, name) for name in _LABELS},
            "spec": spec,
        }
        unfinished = self._directory / f"{_UNFINISHED}{container_id}"
        unfinished.mkdir(parents=True, mode=0o700)
        _replace(unfinished / "record.json", json.dumps(body))
        path = unfinished.rename(self._directory / container_id)
        record = Record(container_id, path, request.name, request.application, request.labels, request.service)
        self._known[container_id] = record
        return record

    def remove(self, record: Record) -> None:
        """Delete a container's directory. Does nothing if it is already gone."""
        self._known.pop(record.id, None)
        gone = self._directory / f"{_REMOVED}{record.id}"
        try:
            record.path.rename(gone)
        except FileNotFoundError:
            return
        shutil.rmtree(gone)

    def set_aside(self, container_id: str, reason: str) -> None:
        """Rename a corrupt container directory so that scans ignore it, and log an error."""
        self._known.pop(container_id, None)
        path = self._directory / container_id
        aside = self._directory / f"{_SET_ASIDE}{container_id}-{os.urandom(4).hex()}"
        path.rename(aside)
        _log.error("cannot read a container's state directory (%s); moved it to %s", reason, aside)

    def _load(self, container_id: str) -> Record | None:
        path = self._directory / container_id
        try:
            body = _read(path / "record.json")
            if body["format"] != FORMAT:
                raise ValueError(f"unknown record format {body['format']!r}")
            spec = from_stored_json(body["spec"])
            (service,) = spec.services
            labels = Labels(**{name: _text(body["labels"][name]) for name in _LABELS})
            record = Record(container_id, path, _text(body["name"]), _text(body["application"]), labels, service)
            record.run()
        except (KeyError, TypeError, ValueError, OSError, RecursionError, SpecError, CorruptRecordError) as error:
            self.set_aside(container_id, repr(error))
            return None
        return record


_LABELS: Final = ("deployment", "slot", "generation", "fingerprint", "node")


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a string, got {value!r}")
    return value


def _read(path: Path) -> dict[str, Any]:
    value = json.loads(path.read_bytes())
    if not isinstance(value, dict):
        raise TypeError("expected a JSON object")
    return value


def _replace(path: Path, text: str) -> None:
    # No fsync: the processes that a record describes do not survive a power failure either.
    temporary = path.with_name(f".{path.name}")
    with open(temporary, "w", encoding="utf-8", opener=_open_private) as file:
        file.write(text)
    temporary.replace(path)


def _open_private(path: str, flags: int) -> int:
    """Open a file for ``open(opener=...)``, creating it with mode 0600 so that only the agent's user can read it."""
    return os.open(path, flags, 0o600)
