"""The default transport: TCP or TLS through the nng messaging library, with one pair socket per lane.

The probe lane listens on the configured port P and the bulk lane on P + 1. Addresses give only P. Each socket is in
nng's polyamorous mode and serves any number of peers, and each connection (a pipe, in nng's terms) carries both
directions. ``gossip.connections.pool`` manages the connections; this module has only the nng-specific code.

nng reports opened and closed connections on its own threads, and those callbacks only hand over to the event loop. A
dial blocks a worker thread, because only a blocking dial reports a refused connection. The event loop enforces the
timeout by closing the dialer. nng's automatic reconnection is never used.

With credentials, the sockets use mutual TLS, and nng verifies both certificates before it reports a connection.
Rejected handshakes appear only in nng's statistics. A listener's TLS configuration is fixed when it starts, so new
credentials require a new listener on the same port.
"""

from __future__ import annotations

import asyncio
import ipaddress
import os
import socket
import struct
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import pynng as untyped_pynng

from gossip.connections import framing
from gossip.connections.dialler import Dial, Dialler, advertised_address, join_address, split_address
from gossip.connections.framing import Hello
from gossip.connections.handshake_limiter import HandshakeLimiter
from gossip.connections.nng_dates import ignore_dates
from gossip.connections.nng_endpoints import Endpoints
from gossip.connections.pool import BATCH_BYTES, LaneConnections
from gossip.connections.tcp_cork import Corks
from gossip.connections.tcp_sockets import TcpSockets, TcpState
from gossip.errors import TransportError
from gossip.traffic import Traffic
from gossip.transport import (
    NOT_GARY,
    NOT_TRUSTED,
    PEER_CLOSED,
    REFUSED,
    SERVER_NAME,
    TIMED_OUT,
    Credentials,
    Lane,
    Peer,
    Receiver,
    TransportConfig,
)

pynng: Any = untyped_pynng
ffi: Any = pynng.ffi
lib: Any = pynng.lib

DIAGNOSIS_TIMEOUT_S = 0.5
PORT_PAIR_ATTEMPTS = 64
RELISTEN_ATTEMPTS = 100
RELISTEN_DELAY_S = 0.01
RELISTEN_AGAIN_S = 10.0
"""Retry delay after a background attempt to reopen the listener could not bind its port."""
SETTLE_S = 0.01
"""Delay between the last message on a connection and closing it. nng sends on its own thread and drops unsent messages
on close. Over TLS, the peer may also miss a close that immediately follows a message.
"""
COUNTERS = (
    "dials",
    "hang_ups",
    "dials_failed",
    "connections_accepted",
    "connections_evicted",
    "connections_surplus",
    "connections_stalled",
    "doors_reopened",
    "guests_refused",
    "dropped_forgotten",
    "dropped_before_hello",
    "dropped_impostor",
    "dropped_malformed",
    "dropped_version",
    "dropped_closed",
)
_NNG_THREADS = {
    lib.NNG_INIT_NUM_TASK_THREADS: 2,
    lib.NNG_INIT_NUM_EXPIRE_THREADS: 1,
    lib.NNG_INIT_NUM_POLLER_THREADS: 1,
    lib.NNG_INIT_NUM_RESOLVER_THREADS: 2,
}
_HEADER_BYTES = 4
_TLS_VERSION = lib.NNG_TLS_1_2
"""The TLS version to use. For TLS 1.3, Mbed TLS keeps keys in a table that this build does not lock, so about 1 % of
concurrent handshakes fail.
"""
_HANDSHAKES = {
    b"auth": "handshakes_refused",
    b"proto": "handshakes_foreign",
    b"timeout": "handshakes_abandoned",
    b"disconnect": "handshakes_abandoned",
    b"other": "handshakes_abandoned",
}
"""Maps nng's listener statistics to this transport's counters of failed handshakes: refused (bad certificate or no
TLS), foreign (the client is not a Gary node), and abandoned (the client disconnected or timed out).
"""
_NEVER_MS = 2**31 - 1
_RECEIVE_BUFFER_MESSAGES = {Lane.PROBE: 64, Lane.BULK: 8}
_SEND_BUFFER_MESSAGES = 128

_TLS_REJECTED = f"{NOT_TRUSTED}: one side rejected the other's certificate, or the peer does not use TLS"

_REASONS = {
    lib.NNG_ECRYPTO: _TLS_REJECTED,
    lib.NNG_EPEERAUTH: _TLS_REJECTED,
    lib.NNG_ECONNREFUSED: REFUSED,
    lib.NNG_ETIMEDOUT: TIMED_OUT,
    lib.NNG_EADDRINVAL: "no such host",
    lib.NNG_EUNREACHABLE: "no route to host",
    lib.NNG_EPROTO: f"{NOT_GARY}: handshake failed",
    lib.NNG_ECONNRESET: f"{NOT_GARY}: the peer {PEER_CLOSED} during the handshake",
    lib.NNG_ECONNSHUT: f"{NOT_GARY}: the peer {PEER_CLOSED} during the handshake",
}


def _limit_threads() -> None:
    """Limit nng's thread pools, which default to several threads per CPU core. Takes effect only before the first
    socket.
    """
    for parameter, threads in _NNG_THREADS.items():
        lib.nng_init_set_parameter(parameter, threads)


@dataclass(frozen=True, slots=True)
class _Tls:
    """The nng TLS configurations for inbound (``server``) and outbound (``client``) connections."""

    server: Any
    client: Any


class _Socket:
    """A wrapper around one nng pair socket that implements ``gossip.connections.pipes.Link``."""

    def __init__(self, lane: Lane, frame_size_bytes_max: int, tls: _Tls | None) -> None:
        self._pynng = pynng.Pair1(
            polyamorous=True,
            recv_buffer_size=_RECEIVE_BUFFER_MESSAGES[lane],
            send_buffer_size=_SEND_BUFFER_MESSAGES,
            recv_max_size=max(frame_size_bytes_max, BATCH_BYTES) + framing.MESSAGE_OVERHEAD_BYTES + _HEADER_BYTES,
            reconnect_time_min=_NEVER_MS,
            reconnect_time_max=_NEVER_MS,
        )
        self._id = self._pynng.socket
        self._scheme = "tcp" if tls is None else "tls+tcp"
        self._tls = tls
        self._endpoints = Endpoints()
        self._listener: Any = None
        self._bound = ("", 0)
        self._listen_address = ""
        self._handshakes_before: Counter[str] = Counter(dict.fromkeys(_HANDSHAKES.values(), 0))
        # The local dialer id (-1 if inbound) and remote address of each connection. Written on nng's threads.
        self._present: dict[int, tuple[int, str]] = {}
        self._message = ffi.new("nng_msg **")
        self._attached = True
        self._tcp, self._has_tcp = TcpSockets(), TcpSockets.work_here()
        # The bulk lane is not corked: it is silent when idle, and under load the delay would limit throughput.
        self._is_corked = tls is not None and lane == Lane.PROBE and self._has_tcp

    def attach(self, end: LaneConnections) -> None:
        """Start reporting opened and closed connections and incoming messages to ``end``, on the running event loop."""
        self._loop = asyncio.get_running_loop()
        self._corks = Corks(self._tcp, self._loop.call_later)
        self._receive_fd = int(self._pynng.recv_fd)
        self._loop.add_reader(self._receive_fd, end.readable)
        self._pynng.add_pre_pipe_connect_cb(self._on_connect)
        self._pynng.add_post_pipe_connect_cb(lambda pipe: self._call_on_loop(end.added, pipe.id, self._dialer(pipe.id)))
        self._pynng.add_post_pipe_remove_cb(lambda pipe: self._on_disconnect(end, pipe.id))

    def detach(self) -> None:
        """Stop reporting connection events and incoming messages to the event loop."""
        self._attached = False
        self._loop.remove_reader(self._receive_fd)

    def _on_connect(self, pipe: Any) -> None:
        """Record the dialer and remote address of a new connection, because nng no longer has them when it reports the
        close.

        If a connection breaks immediately, nng may report the close before the open, or never report the open.
        """
        remote = _pipe_address(pipe.pipe, b"remote-address")
        self._present[pipe.id] = _dialer_of(pipe.pipe), remote
        if self._has_tcp and remote:
            self._tcp.found(pipe.id, _pipe_address(pipe.pipe, b"local-address"), remote)

    def _on_disconnect(self, end: LaneConnections, pipe: int) -> None:
        dialer = self._dialer(pipe)
        self._present.pop(pipe, None)
        self._tcp.gone(pipe)
        self._call_on_loop(end.removed, pipe, dialer)

    def _dialer(self, pipe: int) -> int:
        return self._present.get(pipe, (-1, ""))[0]

    def remotes(self) -> list[str]:
        """Return the remote addresses (``host:port``) of the established connections."""
        return [address for _, address in tuple(self._present.values())]

    def _call_on_loop(self, callback: Callable[..., None], *arguments: int) -> None:
        """Schedule ``callback`` on the event loop. Runs on nng's threads, even while the socket is closing."""
        if self._attached:
            self._loop.call_soon_threadsafe(callback, *arguments)

    def listen(self, host: str, port: int) -> int:
        """Listen on ``host`` and ``port``, and return the bound port. Raises ``TransportError``."""
        address = join_address(host, port)
        listener, bound = ffi.new("nng_listener *"), ffi.new("nng_sockaddr *")
        error = lib.nng_listener_create(listener, self._id, f"{self._scheme}://{address}".encode())
        if not error and self._tls is not None:
            error = lib.nng_listener_set_ptr(listener[0], b"tls-config", self._tls.server._tls_config)
        error = error or lib.nng_listener_start(listener[0], 0)
        error = error or lib.nng_listener_get_addr(listener[0], b"local-address", bound)
        if error:
            self._endpoints.close("listener", listener.id)
            raise TransportError(f"cannot listen at {address}: {_reason(error)}")
        self._endpoints.add("listener", listener.id)
        self._listen_address = _address(bound)
        self._listener, self._bound = listener[0], (host, split_address(self._listen_address)[1])
        return self._bound[1]

    def listen_address(self) -> str:
        """Return the numeric address (``host:port``) that the socket listens on, or last listened on."""
        return self._listen_address

    def renew(self, tls: _Tls | None) -> None:
        """Close the listener, and use the TLS configuration ``tls`` from now on if given. ``relisten`` reopens the
        listener.
        """
        self._tls = tls or self._tls
        if self._listener is not None:
            self._handshakes_before = self.handshakes_failed()
            self._endpoints.close("listener", self._listener.id)
            self._listener = None

    def relisten(self) -> None:
        """Reopen the listener on its previous address, if it had one. Raises ``TransportError``."""
        if self._listener is None and self._listen_address:
            self.listen(*self._bound)

    def transmit(self, pipe: int, data: bytes) -> bool:
        pynng.check_err(lib.nng_msg_alloc(self._message, 0))
        message = self._message[0]
        pynng.check_err(lib.nng_msg_append(message, data, len(data)))
        lib.nng_msg_set_pipe(message, ffi.new("nng_pipe *", (pipe,))[0])
        if self._is_corked:
            self._corks.cork(pipe)
        error = lib.nng_sendmsg(self._id, message, lib.NNG_FLAG_NONBLOCK)
        if error == 0:
            return True
        lib.nng_msg_free(message)
        if error != lib.NNG_EAGAIN:
            pynng.check_err(error)
        return False

    def receive(self) -> tuple[int, bytes] | None:
        error = lib.nng_recvmsg(self._id, self._message, lib.NNG_FLAG_NONBLOCK)
        if error == lib.NNG_EAGAIN:
            return None
        pynng.check_err(error)
        message = self._message[0]
        data = bytes(ffi.buffer(lib.nng_msg_body(message), lib.nng_msg_len(message)))
        pipe = lib.nng_msg_get_pipe(message).id
        lib.nng_msg_free(message)
        return pipe, data

    def dialer_of(self, pipe: int) -> int:
        return _dialer_of(ffi.new("nng_pipe *", (pipe,))[0])

    def peer_name(self, pipe: int) -> str | None:
        if self._tls is None:
            return None
        name = ffi.new("char **")
        if lib.nng_pipe_get_string(ffi.new("nng_pipe *", (pipe,))[0], b"tls-peer-cn", name) or name[0] == ffi.NULL:
            return ""
        try:
            return bytes(ffi.string(name[0])).decode(errors="replace")
        finally:
            lib.nng_strfree(name[0])

    def create_dialer(self, host: str, port: int) -> int:
        dialer = ffi.new("nng_dialer *")
        error = lib.nng_dialer_create(dialer, self._id, f"{self._scheme}://{join_address(host, port)}".encode())
        if not error and self._tls is not None:
            error = lib.nng_dialer_set_ptr(dialer[0], b"tls-config", self._tls.client._tls_config)
        if error:
            raise TransportError(_reason(error))
        self._endpoints.add("dialer", dialer.id)
        return int(dialer.id)

    def handshakes_failed(self) -> Counter[str]:
        """Return the counts of failed inbound handshakes, by reason. During a flood, nng counts only ten per second."""
        failed = self._handshakes_before.copy()
        if self._listener is None:
            return failed
        root = ffi.new("nng_stat **")
        pynng.check_err(lib.nng_stats_get(root))
        try:
            stat = lib.nng_stat_child(lib.nng_stat_find_listener(root[0], self._listener))
            while stat != ffi.NULL:
                reason = _HANDSHAKES.get(bytes(ffi.string(lib.nng_stat_name(stat))))
                if reason is not None:
                    failed[reason] += int(lib.nng_stat_value(stat))
                stat = lib.nng_stat_next(stat)
            return failed
        finally:
            lib.nng_stats_free(root[0])

    def dial(self, dial: Dial) -> str | None:
        error = self._endpoints.dial(dial.dialer)
        if not error:
            return None
        if not dial.expired:
            return _reason(error)
        return TIMED_OUT if self._has_tcp and not dial.has_reached_host else _diagnosis(dial)

    def tcp_state(self, pipe: int) -> TcpState | None:
        return self._tcp.state(pipe)

    def handshakes(self, dial: Dial) -> list[TcpState]:
        host = ipaddress.ip_address(dial.host.partition("%")[0])
        return self._tcp.handshakes(join_address(str(host), dial.port)) if self._has_tcp else []

    def discard_unsent(self, pipe: int) -> None:
        self._tcp.discard_unsent(pipe)

    def close_dialer(self, dialer: int) -> None:
        self._endpoints.close("dialer", dialer)

    def close_pipe(self, pipe: int) -> None:
        lib.nng_pipe_close(ffi.new("nng_pipe *", (pipe,))[0])

    @staticmethod
    def close_all(sockets: list[_Socket]) -> None:
        """Close ``sockets`` together, so that their shutdown delays overlap. No callback runs after this returns."""
        for sock in sockets:
            sock._endpoints.close_all()
        for sock in sockets:
            sock._endpoints.join()
            sock._pynng.close()
            sock._tcp.close()


def _tls(credentials: Credentials) -> _Tls:
    """Build nng's mutual TLS configurations from ``credentials``. Raises ``TransportError`` if they are invalid."""
    server, client = pynng.TLSConfig.MODE_SERVER, pynng.TLSConfig.MODE_CLIENT
    options = {
        "ca_string": "".join(credentials.roots),
        "own_key_string": credentials.key,
        "own_cert_string": credentials.certificate,
        "auth_mode": pynng.TLSConfig.AUTH_MODE_REQUIRED,
    }
    try:
        tls = _Tls(pynng.TLSConfig(server, **options), pynng.TLSConfig(client, server_name=SERVER_NAME, **options))
        for config in (tls.server, tls.client):
            pynng.check_err(lib.nng_tls_config_version(config._tls_config, _TLS_VERSION, _TLS_VERSION))
            if credentials.ignores_dates:
                ignore_dates(config._tls_config)
        return tls
    except pynng.NNGException as error:
        raise TransportError(f"invalid TLS credentials: {str(error).lower()}") from error


def _dialer_of(pipe: object) -> int:
    return int(lib.nng_dialer_id(lib.nng_pipe_dialer(pipe)))


def _pipe_address(pipe: object, which: bytes) -> str:
    """Return the local or remote ``host:port`` of a connection, as selected by ``which``. Empty if nng does not know
    it.
    """
    address = ffi.new("nng_sockaddr *")
    return "" if lib.nng_pipe_get_addr(pipe, which, address) else _address(address)


def _address(address: Any) -> str:
    """Format an nng socket address as ``host:port``."""
    if address.s_family == lib.NNG_AF_INET6:
        host = socket.inet_ntop(socket.AF_INET6, bytes(address.s_in6.sa_addr))
        return join_address(host, socket.ntohs(address.s_in6.sa_port))
    host = socket.inet_ntop(socket.AF_INET, struct.pack("=I", address.s_in.sa_addr))
    return join_address(host, socket.ntohs(address.s_in.sa_port))


def _reason(error: int) -> str:
    return _REASONS.get(error) or ffi.string(lib.nng_strerror(error)).decode().lower()


def _diagnosis(dial: Dial) -> str:
    """Return why ``dial`` timed out. A plain TCP connection tells an unreachable host from a server that does not
    respond.
    """
    try:
        socket.create_connection((dial.host, dial.port), DIAGNOSIS_TIMEOUT_S).close()
    except OSError:
        return TIMED_OUT
    return f"{NOT_GARY}, or an unresponsive one: the peer accepts connections but does not complete the handshake"


async def persevere(attempt: Callable[[], None], attempts: int, delay_s: float) -> None:
    """Call ``attempt`` up to ``attempts`` times, ``delay_s`` apart, until it raises no ``TransportError``; re-raise the
    last one.
    """
    for left in reversed(range(attempts)):
        try:
            attempt()
        except TransportError:
            if not left:
                raise
            await asyncio.sleep(delay_s)
        else:
            return


_limit_threads()


class NngTransport:
    """The default ``gossip.transport.Transport``, which sends frames over TCP or mutual TLS with the nng library."""

    def __init__(self, config: TransportConfig) -> None:
        self._config = config
        self._traffic = Traffic(config, COUNTERS)
        self._ends: dict[Lane, LaneConnections] = {}
        self._sockets: dict[Lane, _Socket] = {}
        self._address = ""
        self._renewing = asyncio.Lock()
        self._handshake_limiter: HandshakeLimiter | None = None
        self._reopening: asyncio.Task[None] | None = None

    @property
    def address(self) -> str:
        """The ``host:port`` of the probe lane; the bulk lane uses the next port. Empty if the transport does not
        listen.
        """
        return self._address

    @property
    def ports(self) -> int:
        """The number of consecutive ports that the transport listens on: one for probes and one for bulk data."""
        return len(Lane)

    async def start(self, receiver: Receiver) -> None:
        """Start the transport, and listen on both ports if a bind address is configured.

        Raises ``TransportError`` if a port is in use, or an address or the credentials are invalid.
        """
        tls = None if self._config.credentials is None else _tls(self._config.credentials)
        self._dialler = Dialler(asyncio.get_running_loop(), self._config.dials_max)
        if self._config.bind:
            self._address = self._listen(receiver, tls)
            if HandshakeLimiter.works_here():
                self._handshake_limiter = HandshakeLimiter(self._remotes, self._reopen_soon)
                self._handshake_limiter.watch([sock.listen_address() for sock in self._sockets.values()])
        else:
            self._attach(receiver, tls)
        instance = os.urandom(framing.INSTANCE_BYTES)
        for lane, end in self._ends.items():
            end.open(Hello(self._config.node, instance, self._address, lane))

    def _listen(self, receiver: Receiver, tls: _Tls | None) -> str:
        """Listen on the configured port and the next one, and return the address to advertise.

        Port 0 picks any two consecutive free ports.
        """
        try:
            host, port = split_address(self._config.bind)
            advertised_address(self._config, port)
        except ValueError as error:
            raise TransportError(str(error)) from error
        attempts = PORT_PAIR_ATTEMPTS if port == 0 else 1
        while True:
            attempts -= 1
            self._attach(receiver, tls)
            try:
                bound = self._sockets[Lane.PROBE].listen(host, port)
                self._sockets[Lane.BULK].listen(host, bound + 1)
            except TransportError:
                _Socket.close_all(self._detach())
                if attempts == 0:
                    raise
            else:
                return advertised_address(self._config, bound)

    def _attach(self, receiver: Receiver, tls: _Tls | None) -> None:
        self._sockets = {lane: _Socket(lane, self._config.frame_size_bytes_max, tls) for lane in Lane}
        for lane, sock in self._sockets.items():
            self._ends[lane] = LaneConnections(lane, self._config, sock, self._dialler, receiver, self._traffic)
            sock.attach(self._ends[lane])

    def _detach(self) -> list[_Socket]:
        sockets = list(self._sockets.values())
        if self._handshake_limiter is not None:
            self._handshake_limiter.close()
            self._handshake_limiter = None
        if self._reopening is not None:
            self._reopening.cancel()
        for end in self._ends.values():
            end.close()
        for sock in sockets:
            sock.detach()
        self._ends, self._sockets = {}, {}
        return sockets

    def send(self, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Queue ``frame`` for ``peer``. Before ``start`` and after ``close``, the frame is dropped."""
        end = self._ends.get(lane)
        if end is None:
            self._traffic.count["dropped_closed"] += 1
        elif self._traffic.admits(peer, frame):
            end.send(peer, frame)

    def forget(self, peer: Peer) -> None:
        """Close the connections to ``peer`` and drop its queued frames, on both lanes."""
        for end in self._ends.values():
            end.forget(peer)

    def expel(self, node: str) -> None:
        """Disconnect ``node`` on both lanes and block all traffic to and from it from now on."""
        self._traffic.expelled.add(node)
        for end in self._ends.values():
            end.expel(node)

    def _remotes(self) -> list[str]:
        return [remote for sock in self._sockets.values() for remote in sock.remotes()]

    def counters(self) -> Mapping[str, int]:
        """Return the counters for traffic, connections and failed handshakes, by name.

        ``handshakes_shed`` counts handshakes that were closed for exceeding the limit or the timeout. ``connections``
        is the current number of connections.
        """
        handshakes = [sock.handshakes_failed() for sock in self._sockets.values()]
        return {
            **self._traffic.count,
            **{reason: sum(failed[reason] for failed in handshakes) for reason in _HANDSHAKES.values()},
            "handshakes_shed": 0 if self._handshake_limiter is None else self._handshake_limiter.shed,
            "connections": sum(end.connections for end in self._ends.values()),
        }

    async def renew(self, credentials: Credentials) -> None:
        """Switch to new TLS ``credentials`` and reopen every connection.

        Raises ``TransportError``, without changing anything, if the credentials are invalid or the transport is not
        running with credentials. Also raises it if a port cannot be bound again; peers then cannot connect until
        another ``renew`` succeeds.
        """
        if self._config.credentials is None or not self._sockets:
            raise TransportError(
                "cannot renew TLS credentials: the transport is not running, or was started without any"
            )
        await self._listen_again(_tls(credentials))

    def _reopen_soon(self) -> None:
        self._reopening = asyncio.get_running_loop().create_task(self._reopen())

    async def _reopen(self) -> None:
        """Reopen the listeners, retrying until it works. Closing a listener makes nng free the connections that it
        leaked.
        """
        self._traffic.count["doors_reopened"] += 1
        while True:
            try:
                return await self._listen_again(None)
            except TransportError:
                await asyncio.sleep(RELISTEN_AGAIN_S)

    async def _listen_again(self, tls: _Tls | None) -> None:
        """Reopen the listeners and all connections, with ``tls`` if given. Raises ``TransportError`` if a port cannot
        be bound.
        """
        async with self._renewing:
            for end in self._ends.values():
                end.hold()
            await asyncio.sleep(SETTLE_S)
            if self._handshake_limiter is not None:
                self._handshake_limiter.watch(())
            for lane, sock in self._sockets.items():
                sock.renew(tls)
                self._ends[lane].reconnect()
            for lane in Lane:
                if lane not in self._sockets:
                    raise TransportError("cannot reopen the listener: the transport was closed")
                # The retries are a precaution: in practice the kernel releases the port immediately.
                await persevere(self._sockets[lane].relisten, RELISTEN_ATTEMPTS, RELISTEN_DELAY_S)
            if self._handshake_limiter is not None:
                self._handshake_limiter.watch([sock.listen_address() for sock in self._sockets.values()])

    async def close(self) -> None:
        """Close both sockets and stop the dial threads."""
        sockets = self._detach()
        if sockets:
            await asyncio.sleep(SETTLE_S)
            await asyncio.to_thread(self._release, sockets)

    def _release(self, sockets: list[_Socket]) -> None:
        _Socket.close_all(sockets)
        self._dialler.close()
