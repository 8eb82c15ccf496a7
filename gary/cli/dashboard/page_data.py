"""Give one page the cluster's latest answers, and collect which of them are missing or stale."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, TypeVar

from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import Element, badge, note, tag
from gary.cli.dashboard.feeds import PREDICTION_PAUSE_S, Agents, Feeds, Reading
from gary.protocol import operations as ops
from gary.protocol.operations import Operation

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow, NodesReply

T = TypeVar("T")


class PageData:
    """``readings``: all that the page has asked for, by key. A method returns None until the first answer arrives."""

    def __init__(self, agents: Agents, feeds: Feeds) -> None:
        self._agents = agents
        self._feeds = feeds
        self.readings: dict[Hashable, Reading] = {"nodes": feeds.read("nodes", agents.nodes)}

    @property
    def nodes(self) -> list[NodeRow | ExpelledNode]:
        reply: NodesReply | None = self.readings["nodes"].value
        return reply["nodes"] if reply else []

    @property
    def unseen_names(self) -> list[str]:
        """The hosts that the agent has not heard of since it started."""
        reply: NodesReply | None = self.readings["nodes"].value
        return [node["name"] for node in reply.get("unseen_nodes", ())] if reply else []

    @property
    def has_context(self) -> bool:
        """Whether ``gary setup`` would change this cluster. It knows clusters only by their contexts."""
        return bool(self._agents.current.context)

    @property
    def may_manage_hosts(self) -> bool:
        """Whether the user has the agent's own socket. The key socket refuses ``gary doctor``, and may refuse more."""
        version = self.call(ops.VERSION)
        return version is not None and not version.get("is_key_socket")

    def time_of(self, *key: Hashable) -> float:
        """Return the Unix time of an answer."""
        return self.readings[key].at_s

    def fetch(self, key: Hashable, ask: Callable[[Client], T], pause_s: float = 0.0) -> T | None:
        reading = self.readings[key] = self._feeds.read(key, lambda: self._agents.read(ask), pause_s)
        value: T | None = reading.value
        return value

    def predict(self, key: Hashable, ask: Callable[[Client], T]) -> T | None:
        """Like ``fetch``, for a prediction that reads every application."""
        return self.fetch(key, ask, PREDICTION_PAUSE_S)

    def call(self, operation: Operation[T], **arguments: object) -> T | None:
        """Return the last answer to an operation. Its key is the name of the operation and its arguments."""
        return self.fetch((operation.name, *arguments.values()), lambda agent: agent.call(operation, **arguments))

    def placeholder(self, *key: Hashable) -> Element:
        """Return what to show in place of an answer that has not arrived."""
        reading = self.readings[key]
        text = "; ".join(filter(None, (reading.error, reading.hint))) or "Loading …"
        return tag("p", badge("unreachable"), " ", text) if reading.is_unreachable else note(text)
