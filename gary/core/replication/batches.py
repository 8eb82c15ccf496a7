"""Combine the timers, fence requests and messages of a node's groups, which all renew their leases at the same moment.

A wake-up, a request and a frame each cost more than one group's part in them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from gary.core.io.fence_requests import ChangeFences, FenceRequest
from gary.core.messaging.messages import GroupReport, GroupReports
from gary.core.replication.node_interface import ReplicatingNode
from gary.model.identity import NodeId
from gossip import Lane

REPORTS_MAX = 32
"""The most reports in one message."""


class _FenceChange(NamedTuple):
    request: FenceRequest
    ended: Callable[[str], None]


class Batches:
    def __init__(self, here: ReplicatingNode) -> None:
        self._here = here
        self._timers: dict[float, list[Callable[[], None]]] = {}
        self._changes: list[_FenceChange] = []
        self._reports: dict[NodeId, list[GroupReport]] = {}

    def call_at(self, at: float, due: Callable[[], None]) -> None:
        def call_all(now: float) -> None:
            for each in self._timers.pop(at):
                each()

        if at not in self._timers:
            self._here.clock.after(at - self._here.clock.now, call_all)
        self._timers.setdefault(at, []).append(due)

    def change_fence(self, request: FenceRequest, ended: Callable[[str], None]) -> None:
        """Call ``ended`` with the reason for a failure, or with an empty string."""
        self._changes.append(_FenceChange(request, ended))

    def send(self, node: NodeId, report: GroupReport) -> None:
        self._reports.setdefault(node, []).append(report)

    def flush(self) -> None:
        """Send what the present input has caused. Leases and votes must not wait behind documents on the bulk lane."""
        here, changes, reports = self._here, self._changes, self._reports
        self._changes, self._reports = [], {}

        def answered(errors: tuple[str, ...]) -> None:
            for change, error in zip(changes, errors, strict=True):
                change.ended(error)

        if changes:
            request = ChangeFences(tuple(change.request for change in changes))
            here.questions.ask(request, answered, lambda error: answered((error,) * len(changes)))
        for node, waiting in reports.items():
            for first in range(0, len(waiting), REPORTS_MAX):
                some = waiting[first : first + REPORTS_MAX]
                here.outbox.send(node, some[0] if len(some) == 1 else GroupReports(tuple(some)), Lane.PROBE)
