"""Open a stream to a container from the CLI: through the agent's tunnel, with TLS up to the container's node."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from gary.transfer.base import CONTAINER_KEY, Ticket
from gary.transfer.containers.channel import STDERR, Channel
from gary.transfer.protocol import begin
from gary.transfer.tunnel import TUNNEL_S, open_tunnel

if TYPE_CHECKING:
    from gary.protocol.replies.containers import ContainerPlace
    from gary.protocol.replies.images import TicketFields


@dataclass(frozen=True, slots=True)
class Target:
    """A container that a ticket leads to. ``socket_path`` is the agent that relays, and ``name`` is for messages."""

    socket_path: Path
    node: str
    ticket: Ticket
    name: str

    @staticmethod
    def of(socket_path: Path, place: ContainerPlace, given: TicketFields) -> Target:
        ticket = Ticket(given["port"], given["certificate"], given["secret"])
        return Target(socket_path, place["node"], ticket, f"{place['slot']} on {place['node_name']}")

    @contextmanager
    def connect(self) -> Iterator[Channel]:
        """Present the ticket, and yield the stream. Raises ``CommandError`` or ``TransferFailed``."""
        # The socket must not get the number of a closed standard stream: output would be sent to the agent unencrypted.
        while (descriptor := os.open(os.devnull, os.O_RDWR)) <= STDERR:
            pass
        os.close(descriptor)
        sock = open_tunnel(self.socket_path, self.node, self.ticket)
        connection = begin(sock, self.ticket, CONTAINER_KEY, TUNNEL_S)
        with closing(connection), closing(Channel(connection)) as channel:
            yield channel
