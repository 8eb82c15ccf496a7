"""Work out when each member could not say how its replicas were, and what that meant for their clients. No IO.

The other members log when they lose a node, and the node logs when its agent stops and starts. Together, these tell a
host that was off or cut off, whose replicas were down, from an agent that was away, about whose replicas nothing is
known.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from gary.core.io.journal_entries import AGENT, Entry, Health, Presence
from gary.model.identity import NodeId, Slot

SAME_LOSS_S: Final = 30.0
"""Members notice a loss within this time."""


@dataclass(frozen=True, slots=True)
class Absence:
    """A time in which the replicas of ``host`` count as ``health``. It ran ``slots``, if another member has said so.

    ``awaits_news``: it lasts beyond ``end_s``, until the node logs a slot's state. ``precedes_outage``: the replicas
    went down at some time in it.
    """

    host: str
    start_s: float
    end_s: float
    health: Health
    cause: str
    slots: tuple[Slot, ...] = ()
    awaits_news: bool = False
    precedes_outage: bool = False


def absences(entries: Sequence[Entry]) -> dict[NodeId, list[Absence]]:
    """Return the absences of each node. Where two overlap, the later one in the list holds."""
    about: dict[NodeId, list[Entry]] = {}
    for entry in entries:
        if entry.event.host_id or entry.event.kind == AGENT:
            about.setdefault(entry.event.host_id or entry.node, []).append(entry)
    losses = [each for each in entries if each.event.state == Presence.LOST]
    return {node: list(_of_node(own, losses)) for node, own in about.items()}


def _of_node(entries: Sequence[Entry], losses: Sequence[Entry]) -> Iterator[Absence]:
    reports: list[Entry] = []
    for entry in entries:
        event, host = entry.event, entry.node_name
        if event.state == Presence.STOPPED:
            yield Absence(host, event.at_s, event.at_s, Health.UNKNOWN, _agent_down(host), awaits_news=True)
        elif event.state in (Presence.LOST, Presence.UNWATCHED):
            if _isolation(entry.node, entry, losses) <= _isolation(event.host_id, entry, losses):
                reports.append(entry)
        elif event.state == Presence.BACK and reports:
            yield from _without_restart(reports, losses, event.at_s)
            reports = []
        elif event.state in (Presence.STARTED, Presence.BOOTED):
            yield from _with_restart(reports, entry)
            reports = []
    if reports:
        yield from _as_reported(reports, math.inf, f"the host {reports[0].event.host} was lost")


def _as_reported(reports: Sequence[Entry], end_s: float, cause: str) -> Iterator[Absence]:
    """Yield the absence that other members have reported. A loss that proves to be that of an agent was none."""
    first = reports[0].event
    near = [each.event for each in reports if each.event.at_s < first.at_s + SAME_LOSS_S]
    heard_s = min(max(each.since_s for each in near), first.at_s) or first.at_s
    slots = tuple(dict.fromkeys(slot for each in reports for slot in each.event.slots))
    unknown = Absence(first.host, heard_s, end_s, Health.UNKNOWN, _agent_down(first.host), slots)
    unwatched_s = max((each.event.at_s for each in reports if each.event.state == Presence.UNWATCHED), default=0.0)
    lost = next((each.event for each in reports if each.event.at_s > unwatched_s), None)
    if lost is None:
        yield unknown
    elif unwatched_s or first.at_s - heard_s > SAME_LOSS_S:
        yield replace(unknown, end_s=lost.at_s, precedes_outage=not unwatched_s)
        yield replace(unknown, start_s=lost.at_s, health=Health.DOWN, cause=cause)
    else:
        yield replace(unknown, health=Health.DOWN, cause=cause)


def _without_restart(reports: Sequence[Entry], losses: Sequence[Entry], end_s: float) -> Iterator[Absence]:
    """The node was cut off if it has lost others too, and was on the smaller side. Otherwise it may have served."""
    first, host = reports[0], reports[0].event.host
    isolation = _isolation(first.event.host_id, first, losses)
    is_cut_off = isolation[1] > 0 and isolation > _isolation(first.node, first, losses)
    if is_cut_off:  # Its tunnel may answer again before its agent does.
        reports = [each for each in reports if each.event.state == Presence.LOST]
    for absence in _as_reported(reports, end_s, f"the host {host} was cut off from the others") if reports else ():
        yield absence if is_cut_off else _as_unknown(absence, f"the agent on {host} did not answer")


def _with_restart(reports: Sequence[Entry], start: Entry) -> Iterator[Absence]:
    event, host = start.event, start.node_name
    is_boot, cause = event.state == Presence.BOOTED, f"the host {host} was off or restarting"
    reported = list(_as_reported(reports, event.at_s, cause)) if reports else []
    if not reported or reported[0].precedes_outage:
        since_s = min(event.since_s, event.at_s) or event.at_s
        yield Absence(host, since_s, event.at_s, Health.UNKNOWN, _agent_down(host), precedes_outage=is_boot)
    yield from reported if is_boot else (_as_unknown(each, _agent_down(host)) for each in reported)
    last = Absence(host, event.at_s, event.at_s, Health.DOWN, cause, awaits_news=True)
    yield last if is_boot else _as_unknown(last, _agent_down(host))


def _as_unknown(absence: Absence, cause: str) -> Absence:
    return replace(absence, health=Health.UNKNOWN, cause=cause, precedes_outage=False)


def _agent_down(host: str) -> str:
    return f"the agent on {host} was not running"


def _isolation(node: NodeId, loss: Entry, losses: Sequence[Entry]) -> tuple[int, int]:
    """Return how many members lost ``node`` around the time of ``loss``, and how many it lost itself.

    Of two nodes that have lost each other, the one with the higher numbers was cut off.
    """
    at_s = loss.event.at_s
    near = {(each.node, each.event.host_id) for each in losses if abs(each.event.at_s - at_s) <= SAME_LOSS_S}
    return sum(lost == node for _, lost in near), sum(reporter == node for reporter, _ in near)
