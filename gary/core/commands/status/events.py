"""Handles ``gary events``: collects past events from all nodes, and streams new ones.

A deployment's events are shared only between its members. All other events are sent to any node.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from math import isfinite
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_all, read_items
from gary.core.commands.preconditions import is_peer
from gary.core.deployments.deployment import Deployment
from gary.core.io.effects import Event
from gary.core.messaging.rpc import Responder, TooManyRequests
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import NodeId
from gary.protocol import operations as ops


async def events(here: CommandedNode, command: Command, deployment: Deployment | None = None) -> Json:
    """Send the past events of all live nodes, or of a deployment, by time. With ``follow``, keep sending new ones."""
    app, alive = "" if deployment is None else deployment.name, here.cluster.alive
    nodes = sorted(alive) if deployment is None else deployment.state.holders
    others, found = [node for node in nodes if node in alive and node != here.node], _past(here, "", app)
    for node, answer in (await ask_all(here, others, ops.LOCAL_EVENTS, {"app": app})).items():
        found += _events_in(node, answer)
    for event in sorted(found, key=lambda event: float(event["at"])):
        command.responder.item(event)
    if command["follow"]:
        remote = {node: _follow_node(here, command.responder, node, app) for node in others}
        await here.tasks.all_of({here.node: _follow(here, command.responder, "", app), **remote})
    return {}


async def local_events(here: CommandedNode, command: Command) -> Json:
    """Send a peer this node's past events, or with ``follow`` its new ones, omitting those the peer may not see."""
    if command["follow"]:
        command.responder.item({})
        await _follow(here, command.responder, command.asker, command["app"])
    return {"events": _past(here, command.asker, command["app"])}


async def _follow(here: CommandedNode, responder: Responder, asker: NodeId, app: str) -> None:
    """Send this node's new events until the command is cancelled."""

    def send(event: Event) -> None:
        if _should_send(here, event, asker, app):
            responder.item(_item(here, event))

    here.events.listeners.append(send)
    await Future[None](partial(here.events.listeners.remove, send))


async def _follow_node(here: CommandedNode, responder: Responder, node: NodeId, app: str) -> None:
    def send(item: Mapping[str, Any]) -> None:
        if (event := _event_in(node, item)) is not None:
            responder.item(event)

    try:
        await read_items(here, node, ops.LOCAL_EVENTS, {"app": app, "follow": True}, send)
    except CommandError as error:
        if isinstance(error, TooManyRequests):  # Otherwise the node is gone, and this node logs an event about that.
            raise


def _past(here: CommandedNode, asker: NodeId, app: str) -> list[Json]:
    return [_item(here, event) for event in here.events.past if _should_send(here, event, asker, app)]


def _should_send(here: CommandedNode, event: Event, asker: NodeId, app: str) -> bool:
    """Whether ``event`` matches the ``app`` filter, and the requesting node ``asker``, if any, may see it."""
    if app and event.deployment != app:
        return False
    if not asker or not event.deployment:
        return True
    deployment = here.deployments.get(here.enrolment.id_of(event.deployment))
    return deployment is not None and is_peer(deployment, asker)


def _item(here: CommandedNode, event: Event) -> Json:
    return {
        "at": event.at_s,
        "node": here.node,
        "node_name": here.settings.name,
        "kind": event.kind,
        "deployment": event.deployment,
        "slot": event.slot,
        "message": event.message,
        **({"state": event.state} if event.state else {}),
        **({"host": event.host, "slots": list(event.slots)} if event.host else {}),
    }


def _events_in(node: NodeId, answer: Mapping[str, Any]) -> list[Json]:
    events = answer.get("events")
    found = [_event_in(node, event) for event in events] if isinstance(events, list) else []
    return [event for event in found if event is not None and "at" in event]


def _event_in(node: NodeId, event: object) -> Json | None:
    """Validate an event that ``node`` sent. Return None if it is malformed."""
    if not isinstance(event, Mapping):
        return None
    if isinstance(event.get("lost"), int):
        return {"lost": event["lost"]}
    at_s = event.get("at")
    texts = {key: event.get(key) for key in ("node_name", "kind", "deployment", "slot", "message")}
    if not isinstance(at_s, float) or not isfinite(at_s) or not all(isinstance(text, str) for text in texts.values()):
        return None
    if isinstance(state := event.get("state"), str):
        texts["state"] = state
        if isinstance(event.get("host"), str) and isinstance(slots := event.get("slots"), list):
            texts |= {"host": event["host"], "slots": [slot for slot in slots if isinstance(slot, str)]}
    return {"at": at_s, "node": node, **texts}
