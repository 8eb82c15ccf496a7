"""The oracle of ``volume_sequences``: a container sees the newest data, unless Gary reports that it does not.

Only these losses are allowed, and each needs its own report:

- Replication is asynchronous. A mark may be missing if its host was lost before the cluster settled again, and either
  the file or a promotion allowed the volume to continue from a copy.
- The user has replaced a directory.

The user can also give data up: with ``gary release``, with ``gary accept``, or by deleting that of a removed
application.

A restore takes each of its volumes back once: when a container first sees the saved marks alone, and at the latest when
the command succeeds. From then on, no container may see the marks that it has undone.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from tests.volume_files import ANONYMOUS, VOLUMES, volume_named, volume_of


class MissingMarks(AssertionError):
    """A container runs without data that must have survived, or whose loss Gary has not reported."""


class UndoneMarks(AssertionError):
    """A container runs on data that a restore has replaced."""


@dataclass(frozen=True)
class Saved:
    """A backup or snapshot. It has at least ``marks`` of each of its volumes, and no mark after ``last``."""

    marks: Mapping[str, frozenset[int]]
    last: int


@dataclass(frozen=True)
class Container:
    """A running container. ``marks``: what it sees in each mount, such as ``state`` or ``uploads:ro``."""

    host: str
    service: str
    id: str
    marks: Mapping[str, Collection[int]]
    version: int = 0
    replica: int = 1


class Oracle:
    """Remembers the marks. ``await_report`` returns an event that its argument accepts, or an empty string.

    ``may_use_copy``: the volumes that could continue from a copy since the cluster settled. ``replaced``: those that
    the user has replaced. ``is_taken_over``: the anonymous volume comes from Compose. ``restoring``: the volumes that a
    restore may still take back.
    """

    def __init__(self, await_report: Callable[[Callable[[str], bool]], str]) -> None:
        self.marks: dict[str, set[int]] = {volume: set() for volume in (*VOLUMES, ANONYMOUS)}
        self.may_use_copy: set[str] = set()
        self.replaced: set[str] = set()
        self.is_taken_over = False
        self.restoring: dict[str, Saved] = {}
        self._await_report = await_report
        self._used_reports: set[tuple[str, str]] = set()
        self._recent: dict[int, str] = {}
        self._at_risk: set[int] = set()
        self._last = 0
        self._undone: dict[str, range] = {}

    def wrote(self, host: str, volume: str, mark: int) -> None:
        self.marks[volume].add(mark)
        self._recent[mark], self._last = host, mark

    def lost(self, host: str) -> None:
        self._at_risk.update(mark for mark, writer in self._recent.items() if writer == host)

    def saved(self, volumes: Collection[str]) -> Saved:
        return Saved({volume: frozenset(self.marks[volume]) for volume in sorted(volumes)}, self._last)

    def restored(self, *volumes: str) -> None:
        for volume in volumes:
            saved = self.restoring.pop(volume)
            self.marks[volume], self._undone[volume] = set(saved.marks[volume]), range(saved.last + 1, self._last + 1)

    def removed(self) -> None:
        """As after ``docker compose down``, an anonymous volume need not be found again."""
        if not self.is_taken_over:
            self.give_up(ANONYMOUS)

    def give_up(self, *volumes: str) -> None:
        for volume in volumes:
            self.marks[volume] = set()
            self._undone.pop(volume, None)

    def check(self, container: Container) -> None:
        for mount, seen in container.marks.items():
            volume = volume_of(mount)
            if (saved := self.restoring.get(volume)) and max(seen, default=0) <= saved.last:
                self.restored(volume)
            if undone := [mark for mark in seen if mark in self._undone.get(volume, ())]:
                found = f"{len(undone)} marks that a restore has undone, from {undone[0]} to {undone[-1]}"
                raise UndoneMarks(f"{container.service} on {container.host} has {found} in {mount}")
            if (missing := sorted(self.marks[volume].difference(seen))) and not self._is_reported(volume, missing):
                found = f"old data (up to mark {max(seen)})" if seen else "no data"
                lacks = f"it lacks {len(missing)} marks, from {missing[0]} to {missing[-1]}"
                raise MissingMarks(f"{container.service} on {container.host} has {found} in {mount}: {lacks}")
            self.marks[volume].difference_update(missing)

    def check_isolated(self, container: Container) -> None:
        """A host that reaches no other cannot know of newer data. But it must not begin again with none."""
        for mount, seen in container.marks.items():
            if self.marks[volume_of(mount)] and not seen:
                raise MissingMarks(f"{container.service} on the isolated {container.host} has no data in {mount}")

    def settled(self, containers: Collection[Container], may_use_copy: set[str]) -> None:
        """Require the marks that ``containers`` see from now on. What a volume without a container lost is unknown."""
        mounted = {volume_of(mount) for container in containers for mount in container.marks}
        for volume in self.may_use_copy - mounted:
            self.marks[volume] -= self._at_risk
        self.may_use_copy, self._recent, self._at_risk = may_use_copy, {}, set()
        self._undone = {volume: marks for volume, marks in self._undone.items() if volume not in mounted}

    def _is_reported(self, volume: str, missing: Collection[int]) -> bool:
        def explains(event: str) -> bool:
            if (volume, event) in self._used_reports:
                return False
            if "starting from a snapshot" in event:
                return volume in self.may_use_copy and self._at_risk.issuperset(missing)
            return volume in self.replaced and "another directory" in event and volume_named(event) == volume

        self._used_reports.add((volume, report := self._await_report(explains)))
        return bool(report)
