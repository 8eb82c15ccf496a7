"""Renews a lease beyond its timeout while a fenced container sends on an open connection, and then lets it expire.

It runs in a QEMU guest, whose network it changes, and writes the times as JSON to the file in its argument. It imports
little, because the guest's processor is emulated.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import socket
import sys
import time
from bisect import bisect
from pathlib import Path

from gary.core.io.fence_requests import ActivateLease, PrepareLease
from gary.daemon.replication.fence import Fences
from gary.network.namespace import Namespace
from gary.network.system_tools import ip

TIMEOUT_S = 45.0
"""Longer than a real lease, because one renewal can take ten seconds on an emulated processor of a busy machine."""
_BRIDGE, _HOST, _FENCED, _CONTROL = "gary-00005409", "10.130.16.16", "10.130.16.18", "10.130.16.19"
_PAUSE_S = 0.05


async def _connect(name: str, address: str) -> tuple[socket.socket, socket.socket]:
    """Create a container, and return both ends of its connection to the host."""
    namespace = Namespace(name)
    await namespace.create()
    await ip([f"link add {name} up master {_BRIDGE} type veth peer name eth0 netns {name}"])
    await namespace.ip([f"address add {address}/20 dev eth0", "link set eth0 up"])
    with socket.create_server((_HOST, 80)) as listening:
        return await namespace.inside(lambda: socket.create_connection((_HOST, 80))), listening.accept()[0]


async def _stream(sender: socket.socket, receiver: socket.socket, delivered: list[float]) -> None:
    """Send bytes one at a time, and record when those that arrive were sent."""
    receiver.setblocking(False)
    while True:
        sent = time.monotonic()
        sender.send(b"x")
        await asyncio.get_running_loop().sock_recv(receiver, 1)
        delivered.append(sent)
        await asyncio.sleep(_PAUSE_S)


async def _measure() -> dict[str, object]:
    await ip([f"link add {_BRIDGE} up type bridge", f"address add {_HOST}/20 dev {_BRIDGE}"])
    fences, fenced, control = Fences(Path("/var/lib/gary")), list[float](), list[float]()
    ends = await _connect("fenced", _FENCED), await _connect("control", _CONTROL)
    streams = [asyncio.create_task(_stream(*ends[0], fenced)), asyncio.create_task(_stream(*ends[1], control))]
    start = time.monotonic()
    for number in itertools.count():
        before = time.monotonic()
        assert await fences.answer([PrepareLease("db", number, TIMEOUT_S)]) == ("",)
        after = time.monotonic()
        assert await fences.answer([ActivateLease("db", number, (_FENCED,))]) == ("",)
        if before > start + 1.2 * TIMEOUT_S:
            break
        await asyncio.sleep(3)
    await asyncio.sleep(TIMEOUT_S + 5)
    for stream in streams:
        stream.cancel()
    gaps = itertools.pairwise([start, *fenced, before + TIMEOUT_S])
    return {
        # A busy machine pauses the whole guest, so gaps are measured in bytes of the control connection.
        "longest_gap": max(bisect(control, later) - bisect(control, earlier) for earlier, later in gaps),
        "latest_end_s": after + TIMEOUT_S - start,
        "last_fenced_s": fenced[-1] - start,
        "last_control_s": control[-1] - start,
    }


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps(asyncio.run(_measure())))
