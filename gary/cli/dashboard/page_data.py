"""Give one page the cluster's latest answers, and collect which of them are missing or stale."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, TypeVar

from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import Element, note
from gary.cli.dashboard.feeds import Agents, Feeds, Reading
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

    def fetch(self, key: Hashable, ask: Callable[[Client], T]) -> T | None:
        reading = self.readings[key] = self._feeds.read(key, lambda: self._agents.read(ask))
        value: T | None = reading.value
        return value

    def call(self, operation: Operation[T], **arguments: object) -> T | None:
        """Return the last answer to an operation. Its key is the name of the operation and its arguments."""
        return self.fetch((operation.name, *arguments.values()), lambda agent: agent.call(operation, **arguments))

    def placeholder(self, *key: Hashable) -> Element:
        """Return what to show in place of an answer that has not arrived."""
        return note(self.readings[key].error or "Loading …")
