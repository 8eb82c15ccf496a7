"""``TCP_CORK`` on real connections of this process, with a clock that the test controls."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from gossip.connections.handshake_limiter import address_of
from gossip.connections.tcp_cork import CORKED_S, Corks
from gossip.connections.tcp_sockets import TcpSockets

pytestmark = pytest.mark.skipif(not TcpSockets.work_here(), reason="TCP_CORK is Linux's")


class Clock:
    """A fake scheduler that stores delayed calls."""

    def __init__(self) -> None:
        self.later: list[tuple[float, Callable[..., object], tuple[int, ...]]] = []

    def call_later(self, delay_s: float, call: Callable[..., object], *arguments: int) -> None:
        self.later.append((delay_s, call, arguments))

    def pass_by(self) -> None:
        due, self.later = self.later, []
        for _, call, arguments in due:
            call(*arguments)


@pytest.fixture
def connections() -> Iterator[list[socket.socket]]:
    """Open two connections to the same address."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        yield [stack.enter_context(socket.create_connection(listener.getsockname())) for _ in range(2)]


def _is_corked(sock: socket.socket) -> bool:
    return bool(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CORK))


def _find(sockets: TcpSockets, pipe: int, sock: socket.socket) -> None:
    sockets.found(pipe, address_of(sock.getsockname()), address_of(sock.getpeername()))


def test_only_the_given_connection_is_corked_and_only_briefly(connections: list[socket.socket]) -> None:
    clock, sockets = Clock(), TcpSockets()
    corks = Corks(sockets, clock.call_later)
    _find(sockets, 7, connections[1])
    corks.cork(7)
    corks.cork(7)
    assert [_is_corked(sock) for sock in connections] == [False, True]
    assert [delay_s for delay_s, _, _ in clock.later] == [CORKED_S]
    clock.pass_by()
    assert not _is_corked(connections[1])
    corks.cork(7)
    assert _is_corked(connections[1])
    sockets.close()


def test_an_unknown_or_closed_connection_is_ignored(connections: list[socket.socket]) -> None:
    clock, sockets = Clock(), TcpSockets()
    corks = Corks(sockets, clock.call_later)
    sockets.found(1, "127.0.0.1:1", "127.0.0.1:2")
    corks.cork(1)
    _find(sockets, 2, connections[0])
    corks.cork(2)
    sockets.gone(2)
    clock.pass_by()
    corks.cork(2)
    assert clock.later == []
