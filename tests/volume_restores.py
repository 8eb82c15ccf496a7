"""The steps of ``volume_sequences`` that save data and go back to it.

A restore that succeeds must last. One that is interrupted takes back all of its volumes and the file, or nothing. What
Gary then calls the previous data is not the backup's own.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Protocol

from tests.volume_files import File
from tests.volume_habits import UsedCluster, UserSequence
from tests.volume_oracle import Saved
from tests.volume_sequences import FAILOVER_S, Refused, Unanswered

_EXIT_CODES_OF_REFUSALS = (2, 4, 5)


class RestoredCluster(UsedCluster, Protocol):
    def restore_data(self, host: str, service: str, id: str) -> Mapping[str, Any]:
        """Run ``gary restore`` to its end, for a snapshot of ``service`` or else for a backup. See ``answer_of``."""

    def set_aside(self, host: str, name: str) -> Collection[int]:
        """Return the marks in a volume or directory that a restore has set aside."""


def answer_of(exit_code: int, output: str) -> Mapping[str, Any]:
    """Return the JSON of a command that waits for its effect. Raises ``Refused`` or ``Unanswered``."""
    answer: Mapping[str, Any] = json.loads(output.splitlines()[-1])
    if exit_code:
        error = answer["error"]
        assert error["code"] != "internal", error
        failure = Refused if exit_code in _EXIT_CODES_OF_REFUSALS else Unanswered
        raise failure(f"{error['message']}; {error.get('hint')}")
    return answer


@dataclass(frozen=True)
class _Point:
    """What a restore goes back to: a snapshot of ``service``, or else a backup, which also has the ``file``."""

    id: str
    service: str
    file: File
    saved: Saved


class RestoreSequence(UserSequence):
    cluster: RestoredCluster
    _point: _Point | None = None

    def back_up(self, host: str) -> None:
        """Make a backup, and then write and copy marks that it lacks."""
        with self._step("back_up", host):
            self._point, saved = None, self._oracle.saved(self.file.written(self.file.services))
            with contextlib.suppress(Refused, Unanswered), self._noting_errors():
                self._point = _Point(self.cluster.command(host, "backup")["id"], "", self.file, saved)
            self._settle()
            if self._point:  # A failover may have lost marks before they were saved.
                marks = {volume: marks & self._oracle.marks[volume] for volume, marks in saved.marks.items()}
                self._point = replace(self._point, saved=replace(saved, marks=marks))

    def note_snapshot(self, host: str, service: str) -> None:
        """Note the newest snapshot of a service, if it is replicated. Then write and copy marks that it lacks."""
        with self._step("note_snapshot", host, service):
            self._settle()
            self._point = None
            with contextlib.suppress(Refused):
                listed = self.cluster.command(host, "snapshots", service)
                saved = self._oracle.saved(self.file.written([slot.partition("/")[0] for slot in listed["slots"]]))
                if history := [each["id"] for each in listed["snapshots"] if not each["kept_for"]]:
                    self._point = _Point(history[0], service, self.file, saved)
            self._settle()

    def go_back(self, host: str) -> None:
        """Restore the last backup or noted snapshot, if there is one."""
        with self._step("go_back", host):
            point, self._point = self._point, None
            if point is None:
                return
            self._oracle.restoring = dict.fromkeys(point.saved.marks, point.saved)
            self._oracle.may_use_copy |= point.file.failing_over()
            try:
                with self._noting_errors():
                    self.cluster.restore_data(host, point.service, point.id)
            except Refused:
                self._oracle.restoring = {}
            except Unanswered:
                self._await_outcome(point)
            else:
                self._observe(writes=False)
                self._went_back(point)

    def _await_outcome(self, point: _Point) -> None:
        for container in self.cluster.started() if point.service else ():
            if container.host != self.off:  # Until the command succeeds, a failover may undo it like any recent write.
                self._oracle.check(container)
        self._wait(FAILOVER_S if self.off else 0)
        self._recover()
        self._until(self._is_idle, "the interrupted restore does not end")
        if len(self._oracle.restoring) < len(point.saved.marks):
            self._went_back(point)
        self._oracle.restoring = {}

    def _went_back(self, point: _Point) -> None:
        self._oracle.restored(*self._oracle.restoring)
        if not point.service:
            self.file, self._stopped, self._is_certain = point.file, set(), True
            self._generations.clear()
            self._check_previous_data(point.saved)

    def _check_previous_data(self, saved: Saved) -> None:
        newest = {max(marks) for marks in saved.marks.values() if marks}
        for row in (self._status() or {}).get("restore", {}).get("set_aside", ()):
            if not row["is_partial"] and row["node_name"] != self.off:
                marks = self.cluster.set_aside(row["node_name"], row["name"])
                assert newest.isdisjoint(marks) or max(marks) > saved.last, f"the previous data is the backup: {row}"
