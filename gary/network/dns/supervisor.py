"""Supervises the DNS server process, which listens in the router's network namespace, and sends it records."""

from __future__ import annotations

import contextlib
import logging
import marshal
import select
import socket
import time
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from gary.network.base import SEARCH_DOMAIN, NetworkFailed, PrivateNetwork, bridge, router_of
from gary.network.dns.base import COUNTERS, PORT, NetworkRow, Table
from gary.network.namespace import Namespace
from gary.system.child_processes import ServerSupervisor, connect_to

_log = logging.getLogger(__name__)

_CONTROL_ADDRESS: Final = "\0gary-dns"
"""The DNS server's control socket. An abstract address is local to the namespace (so root only) and leaves no file."""
_HUNG_S: Final = 3.5
_BUFFER_SIZE_BYTES: Final = 4 << 20
"""The UDP socket's buffer size, enough for query bursts of several containers. Only queued messages use memory."""
_SO_SNDBUFFORCE: Final = 32
_SO_RCVBUFFORCE: Final = 33


def table(networks: Sequence[PrivateNetwork]) -> Table:
    """Convert networks into the table of records that the DNS server process answers from."""
    routers = {router_of(subnet) for network in networks for subnet in network.subnets[:1]}
    return SEARCH_DOMAIN, [_row(network, routers) for network in networks]


def _row(network: PrivateNetwork, routers: Collection[str]) -> NetworkRow:
    """A resolver in ``routers`` is left out. It is this server, which would forward each query to itself again."""
    clients = {
        client.address: (
            dict(client.names),
            client.networks,
            [ip for ip in client.resolvers if ip not in routers],
            client.may_have_ipv6,
        )
        for client in network.clients
    }
    names, hosts = dict(network.names), dict(network.hosts)
    return network.id, bridge(network.id), network.addresses, network.is_internal, names, hosts, clients


class DnsSupervisor(ServerSupervisor):
    """Keeps one DNS server running for the router in ``namespace``, from the first ``serve`` until ``stop``."""

    TITLE = "the DNS server (gary-dns)"
    MODULE = "gary.network.dns.process"
    IS_PROTECTED = True
    SOCKET_COUNT = 3
    COUNTERS = COUNTERS

    def __init__(self, namespace: Namespace) -> None:
        super().__init__()
        self._namespace = namespace
        self._stalled: tuple[Counter[str], float] | None = None
        """The counters when a query was first seen waiting, and that time."""

    async def serve(self, served: Table) -> None:
        """Send the DNS server a new table of records, and wait until it is in use. Raises ``NetworkFailed``."""
        try:
            await self.send(marshal.dumps(served))
        except OSError as error:
            raise NetworkFailed(str(error)) from error

    def kill_if_hung(self) -> None:
        """Kill a server that leaves queries waiting and answers none, so that it is restarted. Call this regularly."""
        if not self._pid or not _has_input(self._files[0]):
            self._stalled = None
        elif self._stalled is None or self._stalled[0] != self.counts:
            self._stalled = self.counts, time.monotonic()
        elif time.monotonic() > self._stalled[1] + _HUNG_S:
            self._stalled = None
            _log.warning("the DNS server has answered no query for %g s", _HUNG_S)
            self._send_kill()

    async def _connect(self) -> socket.socket | None:
        return await self._namespace.inside(lambda: connect_to(_CONTROL_ADDRESS))

    async def _listen(self) -> list[int]:
        return await self._namespace.inside(_make_sockets)

    def _arguments(self) -> Sequence[object]:
        return self._namespace.path, self._namespace.identity


def _has_input(descriptor: int) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


def _make_sockets() -> list[int]:
    """Create the DNS server's sockets in the calling thread's network namespace."""
    with contextlib.ExitStack() as stack:
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        tcp = stack.enter_context(socket.socket())
        control = stack.enter_context(socket.socket(socket.AF_UNIX))
        _enlarge_buffers(udp)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        udp.bind(("0.0.0.0", PORT))
        tcp.bind(("0.0.0.0", PORT))
        tcp.listen(socket.SOMAXCONN)
        control.bind(_CONTROL_ADDRESS)
        control.listen()
        return [udp.detach(), tcp.detach(), control.detach()]


def _enlarge_buffers(udp: socket.socket) -> None:
    for forced, limited in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            udp.setsockopt(socket.SOL_SOCKET, forced, _BUFFER_SIZE_BYTES)
        except PermissionError:  # In a user namespace, root is bound by the host's buffer limit.
            udp.setsockopt(socket.SOL_SOCKET, limited, _BUFFER_SIZE_BYTES)
