"""Handles ``gary events``: collects past events from all nodes, and streams new ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import isfinite
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import is_peer
from gary.core.commands.scatter_gather import gather
from gary.core.commands.streams import Streams
from gary.core.deployments.deployment import Deployment
from gary.core.effects import Event
from gary.core.rpc import Responder
from gary.identity import NodeId


@dataclass(frozen=True, slots=True)
class _Follower:
    """A client or node that subscribes to new events of the deployment ``app``, or to all events if that is empty."""

    responder: Responder
    asker: NodeId
    app: str


class Events:
    """Serves events to users (``events``, ``of_deployment``) and to the nodes that collect them (``local_events``).

    A deployment's events are shared only between its members. All other events are sent to any node.
    """

    def __init__(self, here: CommandedNode, streams: Streams) -> None:
        self._node = here
        self._streams = streams
        self._followers: list[_Follower] = []
        here.events.listen(self._on_event)

    def events(self, command: Command) -> None:
        """Send the past events of all live nodes, sorted by timestamp. With ``follow``, keep sending new events."""
        self._gather(command, sorted(node for node in self._node.cluster.alive if node != self._node.node), "")

    def of_deployment(self, command: Command, deployment: Deployment) -> None:
        """Send the past events of one deployment from its members. With ``follow``, keep sending new events."""
        here = self._node
        peers = [node for node in deployment.state.holders if node in here.cluster.alive and node != here.node]
        self._gather(command, peers, deployment.name)

    def _gather(self, command: Command, others: Sequence[NodeId], app: str) -> None:
        own = self._past("", app)

        def past(answers: Mapping[NodeId, Json]) -> None:
            if command.responder.is_cancelled:
                return
            found = own + [event for node, answer in answers.items() for event in _events_in(node, answer)]
            for event in sorted(found, key=lambda event: float(event["at"])):
                command.responder.item(event)
            if not command.has_flag("follow"):
                command.responder.end({})
                return
            stream = self._streams.begin(command.responder, sources=1)
            self._follow(command.responder, "", app)
            for node in others:
                asked = {"app": app, "follow": True}
                self._streams.feed(stream, node, "local_events", asked, partial(_event_in, node))

        gather(self._node, others, "local_events", {"app": app}, past)

    def local_events(self, command: Command) -> None:
        """Send a peer this node's past events, or with ``follow`` its new ones, omitting those the peer may not see."""
        app = str(command.arguments.get("app") or "")
        if command.has_flag("follow"):
            self._follow(command.responder, command.asker, app)
            command.responder.item({})
        else:
            command.responder.end({"events": self._past(command.asker, app)})

    def _follow(self, responder: Responder, asker: NodeId, app: str) -> None:
        listening = [follower for follower in self._followers if not follower.responder.is_cancelled]
        self._followers = [*listening, _Follower(responder, asker, app)]

    def cancel(self, responder: Responder) -> None:
        self._followers = [follower for follower in self._followers if follower.responder is not responder]

    def _on_event(self, event: Event) -> None:
        for follower in list(self._followers):
            if self._should_send(event, follower.asker, follower.app):
                follower.responder.item(self._item(event))

    def _past(self, asker: NodeId, app: str) -> list[Json]:
        return [self._item(event) for event in self._node.events.past if self._should_send(event, asker, app)]

    def _should_send(self, event: Event, asker: NodeId, app: str) -> bool:
        """Whether ``event`` matches the ``app`` filter, and the requesting node ``asker``, if any, may see it."""
        if app and event.deployment != app:
            return False
        if not asker or not event.deployment:
            return True
        deployment = self._node.deployments.get(self._node.enrolment.id_of(event.deployment))
        return deployment is not None and is_peer(deployment, asker)

    def _item(self, event: Event) -> Json:
        return {
            "at": event.at_s,
            "node": self._node.node,
            "node_name": self._node.settings.name,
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
