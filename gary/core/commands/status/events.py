"""Handles ``gary events`` and the timeline: reads this node's journals, and asks other nodes for what they lack.

A deployment's events are shared only between its members. All other events are sent to any node.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_all, read_items
from gary.core.commands.preconditions import is_peer
from gary.core.deployments.deployment import Deployment
from gary.core.io.effects import Event
from gary.core.io.journal_entries import (
    Entry,
    Rows,
    checked_marks,
    checked_rows,
    decode_entries,
    encode_entry,
    in_order,
)
from gary.core.journal.facts import Facts
from gary.core.journal.keeper import CLUSTER, ENDINGS
from gary.core.journal.outages import Outage, outages
from gary.core.journal.spans import Span, spans_by_slot
from gary.core.messaging.rpc import TooManyRequests
from gary.core.tasks import Future
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.common import Gap
from gary.protocol.replies.events import JournalPart

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.events import EventRow, LocalEventsReply, OutageRow, SpanRow, TimelineReply

REPLY_ROWS_MAX = 2000
"""How many entries a node sends at once. A member lacks far fewer, because it copies the others' journals."""


async def events(here: CommandedNode, command: Command[EventRow | Gap], deployment: Deployment | None = None) -> Empty:
    """Send the past events and outages of the cluster, or of a deployment, by time. With ``follow``, send new ones."""
    since_s, until_s = command["since"] or 0.0, math.inf if command["until"] is None else command["until"]
    app, facts = "" if deployment is None else deployment.name, Facts()
    journals, omitted = await _gather(here, deployment)
    unfiled = (_own(here, event) for event in _unfiled(here) if app in ("", event.deployment))
    entries = in_order([*(entry for own in journals.values() for entry in own), *unfiled])
    rows = [_row(entry) for entry in entries if facts.is_new(entry) and entry.last_s >= since_s]
    for held in (each for each in here.deployments.values() if each.name in journals):
        found = outages(_spans(here, held, journals))
        rows += (_row_of_outage(held.name, outage) for outage in found if outage.end_s >= since_s)
    rows = sorted((row for row in rows if row["at"] <= until_s), key=lambda row: row["at"])
    if omitted:
        command.send({"lost": omitted})
    for row in rows if command["tail"] is None else rows[max(0, len(rows) - command["tail"]) :]:
        command.send(row)
    if command["follow"]:
        await _follow_all(here, command, deployment, facts)
    return {}


async def timeline(here: CommandedNode, command: Command, deployment: Deployment) -> TimelineReply:
    """Reply with the spans of a deployment's slots and the outages of its services that reach beyond ``since``."""
    journals, _ = await _gather(here, deployment)
    since_s, now_s = command["since"] or 0.0, here.clock.wall_s()
    spans = _spans(here, deployment, journals)
    slots = {slot: [_span_row(span) for span in own if span.end_s >= since_s] for slot, own in spans.items()}
    return {
        "now": now_s,
        "slots": {slot: rows for slot, rows in slots.items() if rows},
        "outages": [_outage_row(outage) for outage in outages(spans) if outage.end_s >= since_s],
    }


def _spans(here: CommandedNode, deployment: Deployment, journals: Mapping[str, list[Entry]]) -> dict[Slot, list[Span]]:
    promised = {(each.node, slot) for slot, own in deployment.state.active_promises.items() for each in own}
    return spans_by_slot(journals.get(deployment.name, ()), promised, here.clock.wall_s())


def _unfiled(here: CommandedNode) -> list[Event]:
    """Return this agent's events about deployments that it has no journal of, or had left before it got a new one.

    A removal hides a deployment's earlier events, except that it has discarded a command.
    """
    filed, removed, found = {"", *(each.name for each in here.deployments.values())}, set[str](), []
    for event in reversed(here.events.past):
        if event.deployment in removed and event.kind != "superseded":
            continue
        if event.kind in ENDINGS:
            filed.discard(event.deployment)
        if event.kind == "removed":
            removed.add(event.deployment)
        if event.deployment not in filed:
            found.append(event)
    return found[::-1]


def _other_nodes(here: CommandedNode, deployment: Deployment | None) -> list[NodeId]:
    nodes = sorted(here.cluster.alive) if deployment is None else deployment.state.holders
    return [node for node in nodes if node in here.cluster.alive and node != here.node]


def _scopes_shared_with(here: CommandedNode, node: NodeId, only: Deployment | None) -> dict[str, str]:
    """Return the name of each journal that both nodes may read, by its scope."""
    held = (each for each in here.deployments.values() if only in (None, each))
    shared = {each.id: each.name for each in held if node == here.node or is_peer(each, node)}
    return shared if only else {CLUSTER: "", **shared}


async def _gather(here: CommandedNode, deployment: Deployment | None) -> tuple[dict[str, list[Entry]], int]:
    """Return the entries of each journal by its name, in order, and how many the other nodes have left out."""

    async def ask(node: NodeId) -> object:
        scopes = _scopes_shared_with(here, node, deployment)
        marks = {scope: here.journals.by_scope[scope].marks for scope in scopes}
        return (await ask_all(here, [node], ops.LOCAL_EVENTS, {"marks": marks})).get(node)

    replies = await here.tasks.all_of({node: ask(node) for node in _other_nodes(here, deployment)})
    found: dict[str, list[Entry]] = {}
    for scope, name in _scopes_shared_with(here, here.node, deployment).items():
        found.setdefault(name, []).extend(decode_entries(here.journals.by_scope[scope].rows_after({}), name))
    omitted = 0
    for node, reply in replies.items():
        parts = reply.get("parts") if isinstance(reply, dict) else None
        scopes = _scopes_shared_with(here, node, deployment)
        for name, entries, more in _read_parts(here, parts if isinstance(parts, list) else (), scopes):
            found[name] += entries
            omitted += more
    return {name: in_order(entries) for name, entries in found.items()}, omitted


def _read_parts(
    here: CommandedNode, parts: Iterable[object], scopes: Mapping[str, str]
) -> Iterator[tuple[str, list[Entry], int]]:
    for given in parts:
        try:
            if (part := read_or_none(JournalPart, given)) is not None and part["deployment"] in scopes:
                name = scopes[part["deployment"]]
                yield name, decode_entries(checked_rows(part["rows"]), name), part["omitted"]
        except ValueError:
            here.counters["messages_malformed"] += 1


async def local_events(here: CommandedNode, command: Command[JournalPart]) -> LocalEventsReply:
    """Send a peer the entries above its ``marks``, or with ``follow`` this node's new ones, of the journals in it."""
    asked = command["marks"] or {}
    if command["follow"]:

        def send(event: Event) -> None:
            for scope, name in _scopes_shared_with(here, command.asker, None).items():
                if name == event.deployment and (not asked or scope in asked):
                    rows = {here.node: [encode_entry(0, _own(here, event))]}
                    command.send({"deployment": scope, "rows": rows, "omitted": 0})

        command.responder.item({})
        await _listen(here, send)
    parts: list[JournalPart] = []
    room = REPLY_ROWS_MAX
    for scope in (each for each in _scopes_shared_with(here, command.asker, None) if each in asked):
        try:
            rows = here.journals.by_scope[scope].rows_after(checked_marks(asked[scope]))
        except ValueError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error
        if count := sum(map(len, rows.values())):
            parts.append({"deployment": scope, "rows": _newest(rows, room), "omitted": max(0, count - room)})
            room = max(0, room - count)
    return {"parts": parts}


def _newest(rows: Rows, count: int) -> Rows:
    ordered = sorted(((stream, row) for stream, own in rows.items() for row in own), key=lambda each: each[1][0])
    found: Rows = {}
    for stream, row in ordered[max(0, len(ordered) - count) :]:
        found.setdefault(stream, []).append(row)
    return found


async def _listen(here: CommandedNode, listener: Callable[[Event], None]) -> None:
    """Pass this node's new events to ``listener`` until the command is cancelled."""
    here.events.listeners.append(listener)
    await Future[None](partial(here.events.listeners.remove, listener))


async def _follow_all(
    here: CommandedNode, command: Command[EventRow | Gap], deployment: Deployment | None, facts: Facts
) -> None:
    def send(entries: Sequence[Entry]) -> None:
        for entry in entries:
            if (deployment is None or entry.event.deployment == deployment.name) and facts.is_new(entry):
                command.send(_row(entry))

    def receive(node: NodeId, item: Any) -> None:
        if gap := read_or_none(Gap, item):
            command.send(gap)
        for _, entries, _ in _read_parts(here, [item], _scopes_shared_with(here, node, deployment)):
            send(entries)

    async def follow(node: NodeId) -> None:
        arguments = {"marks": {deployment.id: {}} if deployment else {}, "follow": True}
        try:
            await read_items(here, node, ops.LOCAL_EVENTS, arguments, partial(receive, node))
        except CommandError as error:
            if isinstance(error, TooManyRequests):  # Otherwise the node is gone, and an event tells of that.
                raise

    remote = {node: follow(node) for node in _other_nodes(here, deployment)}
    await here.tasks.all_of({here.node: _listen(here, lambda event: send([_own(here, event)])), **remote})


def _own(here: CommandedNode, event: Event) -> Entry:
    return Entry(here.node, here.settings.name, event, 1, event.at_s)


def _row(entry: Entry) -> EventRow:
    event = entry.event
    row: EventRow = {
        "at": event.at_s,
        "node": entry.node,
        "node_name": entry.node_name,
        "kind": event.kind,
        "deployment": event.deployment,
        "slot": event.slot,
        "message": event.message,
    }
    if event.state:
        row["state"] = event.state
    if entry.count > 1:
        row["count"], row["until"] = entry.count, entry.last_s
    return {**row, "host": event.host, "slots": list(event.slots)} if event.host else row


def _row_of_outage(name: str, outage: Outage) -> EventRow:
    row: EventRow = {
        "at": outage.start_s,
        "node": "",
        "node_name": "",
        "kind": "outage",
        "deployment": name,
        "slot": outage.service,
        "message": outage.describe(),
        "state": outage.health.value,
    }
    return row if outage.end_s == math.inf else {**row, "until": outage.end_s}


def _outage_row(outage: Outage) -> OutageRow:
    return {
        "service": outage.service,
        "state": outage.health.value,
        "at": outage.start_s,
        "until": None if outage.end_s == math.inf else outage.end_s,
        "is_start_known": outage.is_start_known,
        "cause": outage.cause,
        "message": outage.describe(),
    }


def _span_row(span: Span) -> SpanRow:
    return {
        "host": span.host,
        "health": span.health.value,
        "at": span.start_s,
        "until": None if span.end_s == math.inf else span.end_s,
        "cause": span.cause,
        "is_lost": span.is_lost,
    }
