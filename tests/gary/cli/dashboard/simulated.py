"""The dashboard's pages on a simulated cluster."""

from __future__ import annotations

import threading
from pathlib import Path

from gary.cli.connection.client import Client
from gary.cli.dashboard import feeds
from gary.cli.dashboard.elements import Command, Element
from gary.cli.dashboard.page_data import PageData


class SimulatedClient(Client):
    """Only the holder of ``lock`` may run the simulation."""

    def __init__(self, cluster, host, key=None, *, key_socket=False):
        super().__init__(Path("agent.sock"), Path("key"))
        self._operator, self.lock = cluster.operator(host, key, key_socket=key_socket), threading.Lock()

    def stream(self, operation, **arguments):
        with self.lock:
            return iter(list(super().stream(operation, **arguments)))


class ImmediateFeeds(feeds.Feeds):
    """Asks at once instead of in a thread."""

    def read(self, key, fetch, pause_s=0.0):
        feed = self._feeds.setdefault(key, feeds._Feed(0.0, pause_s=pause_s))
        self._refresh(feed, fetch)
        return feed.reading


def page_data(cluster, host=None, **options):
    client = SimulatedClient(cluster, host or cluster.live()[0], **options)
    return PageData(feeds.Agents([client]), ImmediateFeeds())


def leaves(nodes):
    for node in nodes:
        yield from leaves(node.children) if isinstance(node, Element) else [node]


def text_of(nodes):
    return " ".join(word for leaf in leaves(nodes) if isinstance(leaf, str) for word in leaf.split())


def commands_of(nodes):
    return [leaf.line for leaf in leaves(nodes) if isinstance(leaf, Command)]
