"""Show each fact once, although several nodes have logged it. No IO."""

from __future__ import annotations

from typing import Final

from gary.core.io.effects import Event
from gary.core.io.journal_entries import Entry
from gary.model.identity import NodeId
from gossip import Status

SAME_FACT_S: Final = 60.0
"""Nodes notice one fact within this time of each other."""

_Subject = tuple[str, str, str, str]


class Facts:
    """A filter for entries that arrive in the order of their times."""

    def __init__(self) -> None:
        self._last: dict[_Subject, Event] = {}
        self._witnesses: dict[tuple[_Subject, str], tuple[float, set[NodeId]]] = {}
        """When a subject was last shown with a state, and the nodes that have logged the same."""
        self._active_at: dict[NodeId, float] = {}

    def is_new(self, entry: Entry) -> bool:
        event = entry.event
        self._active_at[entry.node] = event.at_s
        if not event.is_common:
            return True
        subject = event.deployment, event.kind, event.slot, event.host_id or event.message
        at_s, witnesses = self._witnesses.get((subject, event.state), (0.0, set[NodeId]()))
        is_same_time = bool(witnesses) and event.at_s - at_s < SAME_FACT_S and entry.node not in witnesses
        if is_same_time or self._is_still_so(event, self._last.get(subject)):
            witnesses.add(entry.node)
            return False
        self._last[subject], self._witnesses[subject, event.state] = event, (event.at_s, {entry.node})
        return True

    def _is_still_so(self, event: Event, last: Event | None) -> bool:
        """An agent that starts finds out again which nodes are up, and which are still down."""
        if last is None or not event.host_id or last.state != event.state:
            return False
        return event.state == Status.ALIVE.value or self._active_at.get(event.host_id, 0.0) <= last.at_s
