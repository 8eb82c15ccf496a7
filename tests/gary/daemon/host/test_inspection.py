"""Tests of the reachability check of ``gary doctor`` against the real kernel, on loopback."""

import socket

from gary.daemon.host.host_diagnostics import dial
from gossip.transport import REFUSED


async def test_a_closed_port_is_reported_as_connection_refused() -> None:
    with socket.socket() as taken:  # Bound but not listening, which reserves the port.
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        assert await dial(f"127.0.0.1:{port}", 1) == [f"127.0.0.1:{port}: {REFUSED}"]
        taken.listen()
        assert await dial(f"127.0.0.1:{port}", 1) == []
