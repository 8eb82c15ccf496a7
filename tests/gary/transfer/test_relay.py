"""Tests of the relay that carries a program's two-way stream over a transfer connection."""

from __future__ import annotations

import random
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from gary.transfer.errors import PeerFailed
from gary.transfer.protocol import Connection
from gary.transfer.volumes import relay
from gary.transfer.volumes.relay import WINDOW_BYTES, Relay

Pair = Callable[[], tuple[socket.socket, socket.socket]]


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def pair(threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(relay, "SILENCE_S_MAX", 0.5)
    monkeypatch.setattr(relay, "HEARTBEAT_S", 0.02)

    def make() -> tuple[socket.socket, socket.socket]:
        one, other = socket.socketpair()
        return stack.enter_context(one), stack.enter_context(other)

    with ExitStack() as stack:
        yield make


def relaying(threads: ThreadPoolExecutor, peer: socket.socket, program: socket.socket) -> Future[None]:
    return threads.submit(Relay(Connection(peer), program, lambda sent, received: None).run)


@pytest.mark.long
def test_programs_that_write_and_do_not_read_for_long_lose_nothing(threads: ThreadPoolExecutor, pair: Pair) -> None:
    wire, programs = pair(), (pair(), pair())
    data = random.Random(1).randbytes(WINDOW_BYTES + 5 * 10**6)
    relays = [relaying(threads, end, outer) for end, (_, outer) in zip(wire, programs, strict=True)]
    writes = [threads.submit(inner.sendall, data) for inner, _ in programs]
    time.sleep(2 * relay.SILENCE_S_MAX)
    assert not any(future.done() for future in (*relays, *writes))
    assert [Connection(inner).read(len(data)) == data for inner, _ in programs] == [True, True]
    programs[0][0].close()
    assert programs[1][0].recv(1) == b""
    programs[1][0].close()
    assert [future.result(10) for future in relays] == [None, None]
    Connection(wire[0]).send_message(status=0)
    assert Connection(wire[1]).receive_message() == {"status": 0}


@pytest.mark.parametrize(("sent", "reason"), [(b"", "timed out"), (b"X\0\0\0\0", "invalid"), (b"D\1\0\0\0", "invalid")])
def test_a_silent_or_invalid_peer_fails(threads: ThreadPoolExecutor, pair: Pair, sent: bytes, reason: str) -> None:
    (ours, theirs), (_, program) = pair(), pair()
    theirs.sendall(sent)
    with pytest.raises(PeerFailed, match=reason):
        relaying(threads, ours, program).result(10)
