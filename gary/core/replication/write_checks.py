"""Find out whether writes to a group's store reach the disk. Listings come from the page cache, and do not show it.

The home writes a block to its store about every 9 s, or every minute while the data does not change. If that fails or
takes 20 s, it resigns without a snapshot. A disk image that finishes other writes meanwhile is only slow, and passes
the check. A lack of space does not count.
"""

from __future__ import annotations

import math
from dataclasses import replace

from gary.core.io.snapshot_requests import CheckStore, CloseStore
from gary.core.replication.failover.protocol import RENEW_S
from gary.core.replication.group_interface import CheckedGroup
from gary.model.host_faults import HostFault
from gary.volumes.replication.snapshots import WriteCheck

CHECK_S = 8.0
IDLE_CHECK_S = 60.0
HUNG_S = 20.0
"""A disk that takes this long for one small write has failed. A busy one is faster."""
REMOUNT_S = 30.0


class WriteChecks:
    """The checks run beside the store's other requests, which may be slow for good reasons."""

    def __init__(self, group: CheckedGroup) -> None:
        self._group = group
        self._result = WriteCheck()
        self._reported = ""
        self._running_since: float | None = None
        self._checked_at = self._remounted_at = -math.inf

    @property
    def error(self) -> str:
        """Why the store's disk has failed, or an empty string."""
        if self._group.is_dropped or not self._group.saved.has_store:
            return ""
        is_hung = self._running_since is not None and self._group.now >= self._running_since + HUNG_S
        return "the disk of its replicated data is not responding" if is_hung else self._result.error

    @property
    def needs_remount(self) -> bool:
        return self._result.needs_remount

    def check(self, every_s: float = CHECK_S) -> None:
        """Begin a check unless one is running or is recent. It sets no timer, so that checks share other wake-ups."""
        group = self._group

        def checked(result: WriteCheck) -> None:
            if not result.error and group.store.contents is None:  # It is not open, so nothing was written.
                result = replace(result, error=self._result.error)
            if result.error and result.error != self._result.error:
                group.tell(result.error)
            self._result, self._running_since, self._checked_at = result, None, group.now
            group.store.note_check(result)
            group.wake(group.now)

        if self._running_since is None and group.saved.has_store and group.now >= self._checked_at + every_s:
            self._running_since = group.now
            group.here.questions.ask(CheckStore(group.saved.store), checked, lambda error: checked(WriteCheck(error)))

    def note_written(self, at: float) -> None:
        """Count a snapshot that began at ``at`` as a check. After a failed check, only a real one counts."""
        if not self._result.error:
            self._checked_at = max(self._checked_at, at)

    def report(self) -> None:
        """Keep the node's storage condition up to date."""
        if (error := self.error) != self._reported:
            self._reported = error
            self._group.here.conditions.report(HostFault.DATA_UNWRITABLE, error, f"store:{self._group.id}")

    def confirm(self, within_s: float) -> bool:
        """Return whether a check has passed ``within_s``, and keep checking."""
        self.check(RENEW_S)
        return self._group.now < self._checked_at + max(RENEW_S, within_s) and not self.error

    def remount(self) -> None:
        """Unmount the store, so that the group opens it again. No container of the application may use it."""
        group, store = self._group, self._group.store

        def closed(_: None) -> None:
            self._result, self._remounted_at = WriteCheck(self._result.error), group.now
            store.note_check(self._result)
            store.update(None)
            for kind in list(store.errors):
                store.forget_failure(kind)
            group.tell("mounting the replicated storage again after a disk error")

        if self._running_since is None and group.is_due(self._remounted_at + REMOUNT_S):
            store.ask(CloseStore(group.saved.store), closed)
