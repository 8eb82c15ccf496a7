"""Handles ``gary events``: collects past events from all nodes, and streams new ones.

A deployment's events are shared only between its members. All other events are sent to any node.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from functools import partial
from math import isfinite
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_all, read_items
from gary.core.commands.preconditions import is_peer
from gary.core.deployments.deployment import Deployment
from gary.core.io.effects import Event
from gary.core.messaging.rpc import TooManyRequests
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.common import Gap
from gary.protocol.replies.events import EventRow

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.events import LocalEventsReply


async def events(here: CommandedNode, command: Command[EventRow], deployment: Deployment | None = None) -> Empty:
    """Send the past events of all live nodes, or of a deployment, by time. With ``follow``, keep sending new ones."""
    app, alive = "" if deployment is None else deployment.name, here.cluster.alive
    nodes = sorted(alive) if deployment is None else deployment.state.holders
    others, found = (
        [node for node in nodes if node in alive and node != here.node],
        _rows(here, here.events.past, "", app),
    )
    for node, answer in (await ask_all(here, others, ops.LOCAL_EVENTS, {"app": app})).items():
        found += _events_in(node, answer)
    for event in sorted(found, key=lambda event: event["at"]):
        command.send(event)
    if command["follow"]:
        remote = {node: _follow_node(here, command, node, app) for node in others}
        await here.tasks.all_of({here.node: _follow(here, command, "", app), **remote})
    return {}


async def local_events(here: CommandedNode, command: Command[EventRow]) -> LocalEventsReply:
    """Send a peer this node's past events, or with ``follow`` its new ones, omitting those the peer may not see."""
    if command["follow"]:
        command.responder.item({})
        await _follow(here, command, command.asker, command["app"])
    return {"events": _rows(here, here.events.past, command.asker, command["app"])}


async def _follow(here: CommandedNode, command: Command[EventRow], asker: NodeId, app: str) -> None:
    """Send this node's new events until the command is cancelled."""

    def send(event: Event) -> None:
        for row in _rows(here, [event], asker, app):
            command.send(row)

    here.events.listeners.append(send)
    await Future[None](partial(here.events.listeners.remove, send))


async def _follow_node(here: CommandedNode, command: Command[EventRow], node: NodeId, app: str) -> None:
    def send(item: object) -> None:
        if (event := _event_in(node, item)) is not None:
            command.responder.item(event)

    try:
        await read_items(here, node, ops.LOCAL_EVENTS, {"app": app, "follow": True}, send)
    except CommandError as error:
        if isinstance(error, TooManyRequests):  # Otherwise the node is gone, and this node logs an event about that.
            raise


def _rows(here: CommandedNode, events: Iterable[Event], asker: NodeId, app: str) -> list[EventRow]:
    """Return the events that match the ``app`` filter, and that the requesting node ``asker``, if any, may see."""
    matching = [event for event in events if not app or event.deployment == app]
    if asker:
        visible = {"", *_names_known_to(here, asker, {event.deployment for event in matching})}
        matching = [event for event in matching if event.deployment in visible]
    return [_item(here, event) for event in matching]


def _names_known_to(here: CommandedNode, asker: NodeId, names: Container[str]) -> set[str]:
    """Compare names, because finding an ID takes a slow hash. A deployment of a former cluster may have the same."""
    named = [deployment for deployment in here.deployments.values() if deployment.name in names]
    return {each.name for each in named} - {each.name for each in named if not is_peer(each, asker)}


def _item(here: CommandedNode, event: Event) -> EventRow:
    row: EventRow = {
        "at": event.at_s,
        "node": here.node,
        "node_name": here.settings.name,
        "kind": event.kind,
        "deployment": event.deployment,
        "slot": event.slot,
        "message": event.message,
    }
    if event.state:
        row["state"] = event.state
    return {**row, "host": event.host, "slots": list(event.slots)} if event.host else row


def _events_in(node: NodeId, answer: LocalEventsReply) -> list[EventRow]:
    events = answer.get("events")
    found = [_event_in(node, event) for event in events] if isinstance(events, list) else []
    return [event for event in found if event is not None and "at" in event]


def _event_in(node: NodeId, event: object) -> EventRow | Gap | None:
    """Validate an event that ``node`` sent. Return None if it is malformed."""
    if not isinstance(event, dict):
        return None
    if gap := read_or_none(Gap, event):
        return gap
    row = read_or_none(EventRow, {**event, "node": node})
    return row if row is not None and isfinite(row["at"]) else None
