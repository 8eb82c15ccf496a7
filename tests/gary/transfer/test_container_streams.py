"""Streams to containers without an engine: flow control, the engine's framing, and the life of a ticket."""

from __future__ import annotations

import queue
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.docker_client.client import EngineError
from gary.docker_client.containers import Attachment
from gary.transfer.base import StreamKind
from gary.transfer.containers.channel import DATA_BYTES_MAX, STDERR, STDOUT, WINDOW_BYTES, Channel
from gary.transfer.containers.processes import signal_command
from gary.transfer.containers.sockets import relay
from gary.transfer.errors import TransferFailed
from gary.transfer.protocol import Connection, Message
from tests.gary.transfer.workers import APP, DATA, Host, until

TIMEOUT_S = 60


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


@pytest.fixture
def channels(threads: ThreadPoolExecutor) -> Iterator[tuple[Channel, Channel]]:
    one, other = socket.socketpair()
    with one, other, closing(Channel(Connection(one))) as first, closing(Channel(Connection(other))) as second:
        yield first, second


def received(channel: Channel, size_bytes: int) -> bytes:
    data = b""
    while len(data) < size_bytes:
        data += channel.receive()[1]
    return data


def test_a_sender_waits_for_the_reader_while_urgent_messages_and_replies_pass(threads, channels) -> None:
    sender, reader = channels
    urgent: queue.SimpleQueue[Message] = queue.SimpleQueue()
    reader.on_urgent = urgent.put
    assert len(DATA) > WINDOW_BYTES
    sending = threads.submit(sender.send_data, DATA)
    threads.submit(reader.send_data, DATA)
    assert received(sender, len(DATA)) == DATA
    sender.send_urgent(signal="SIGINT")
    assert urgent.get(timeout=TIMEOUT_S)["signal"] == "SIGINT"
    assert not sending.done()
    assert received(reader, len(DATA)) == DATA


def test_a_waiting_sender_notices_that_its_peer_is_gone(threads, channels) -> None:
    sender, reader = channels
    sending = threads.submit(sender.send_data, DATA)
    reader.receive()
    reader.close()
    with pytest.raises(TransferFailed):
        sending.result(TIMEOUT_S)


def test_an_error_follows_the_data_that_was_sent_before_it(threads, channels) -> None:
    sender, reader = channels
    sender.send_data(b"last words")
    threads.submit(sender.report, "the reason")
    until(reader.has_failed)
    assert reader.receive()[1] == b"last words"
    with pytest.raises(TransferFailed, match="the reason"):
        reader.receive()


def test_a_peer_that_ignores_the_window_is_dropped() -> None:
    one, other = socket.socketpair()
    with one, other, closing(Channel(Connection(one))) as channel:
        for _ in range(WINDOW_BYTES // DATA_BYTES_MAX):
            Connection(other).send(bytes(DATA_BYTES_MAX))
        until(channel.has_failed)
        with pytest.raises(TransferFailed, match="more than it has credit for"):
            channel.check()


def test_a_request_may_be_larger_than_a_message(channels) -> None:
    request = {"command": ["sh", "-c", "é" * 100_000]}
    channels[0].send_request(request)
    assert channels[1].receive_request() == request


def test_a_forwarded_connection_is_reset_if_its_stream_breaks(threads, channels) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), TIMEOUT_S) as program,
    ):
        with listener.accept()[0] as sock:
            relaying = threads.submit(relay, channels[0], sock)
            channels[1].send_data(b"half")
            assert program.recv(10) == b"half"
            channels[1].close()
            with pytest.raises(TransferFailed):
                relaying.result(TIMEOUT_S)
        with pytest.raises(ConnectionResetError):
            program.recv(10)


@given(
    st.lists(st.tuples(st.sampled_from([STDOUT, STDERR]), st.binary(max_size=20))), st.integers(1, 40), st.booleans()
)
def test_the_engines_output_is_split_into_its_streams_however_it_arrives(pieces, packet_bytes, is_cut) -> None:
    sent = b"".join(bytes([stream, 0, 0, 0]) + len(data).to_bytes(4) + data for stream, data in pieces)
    sent = sent[:-1] if is_cut else sent
    engine, worker = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with worker, ThreadPoolExecutor(1) as thread:

        def send() -> None:
            with engine:
                for start in range(0, len(sent), packet_bytes):
                    engine.send(sent[start : start + packet_bytes])

        thread.submit(send)
        output = Attachment(worker, is_terminal=False).output()
        if is_cut and pieces:
            with pytest.raises(EngineError, match="in the middle of the output"):
                list(output)
        else:
            found = [(stream, byte) for stream, data in output for byte in data]
            assert found == [(stream, byte) for stream, data in pieces for byte in data]


def test_a_ticket_admits_one_stream_and_then_closes_the_port(tmp_path: Path) -> None:
    host = Host(tmp_path)
    target = host.offer("c" * 64, StreamKind.EXEC)
    with target.connect():
        until(lambda: host.counters["streams"])
        with target.connect() as second:
            second.send(connect=80)
            with pytest.raises(TransferFailed, match="already been used"):
                second.receive()
    until(lambda: host.server.expire(0.0) or host.server.is_idle)


def test_revoking_a_ticket_ends_its_stream_with_the_reason_and_no_other(tmp_path: Path) -> None:
    host = Host(tmp_path)
    revoked, kept = (host.offer("c" * 64, StreamKind.EXEC, owner) for owner in ("revoked", "kept"))
    with revoked.connect() as first, kept.connect() as second:
        host.server.keep(())
        host.server.revoke(APP, "revoked")
        with pytest.raises(TransferFailed, match="was revoked"):
            first.receive()
        second.send_request({"command": "not a list"})
        with pytest.raises(TransferFailed, match="'command' must be a list"):
            second.receive()
    host.server.revoke(APP, "kept")


def test_a_process_outside_the_container_is_never_signalled() -> None:
    with subprocess.Popen(["sleep", "60"], start_new_session=True) as process:
        with pytest.raises(ProcessLookupError):
            signal_command("c" * 64, process.pid, signal.SIGHUP)
        process.kill()
    assert process.returncode == -signal.SIGKILL
