"""What the real kernel says of addresses, on loopback."""

import socket

from gary.daemon.host_diagnostics import dial
from gossip.transport import REFUSED


async def test_a_host_that_is_up_refuses_in_the_words_by_which_it_is_known() -> None:
    with socket.socket() as taken:  # Bound, and not listening: nobody else gets the port.
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        assert await dial(f"127.0.0.1:{port}", 1) == [f"127.0.0.1:{port}: {REFUSED}"]
        taken.listen()
        assert await dial(f"127.0.0.1:{port}", 1) == []
