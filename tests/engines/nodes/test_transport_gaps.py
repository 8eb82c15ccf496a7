"""The nng transport with TLS between two network namespaces, on a path that has a gap or is slow."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator, Iterator
from dataclasses import asdict

import pytest

from gossip import Lane
from gossip.certificates import Authority
from gossip.connections.recovery import GIVE_UP_S
from gossip.testing import node_id
from tests.engines.namespaces import Machine, Switch, address
from tests.engines.requirement import require_engines, require_programs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

NODE = """
import asyncio, json, sys
from gossip.nng import NngTransport
from gossip.transport import Credentials, Lane, Peer, TransportConfig

class Printer:
    def received(self, sender, lane, frame):
        print(frame.decode(), flush=True)
    def unreachable(self, peer, reason):
        print(reason, flush=True)

async def main(own, other, credentials):
    transport = NngTransport(TransportConfig(*own, credentials=Credentials(**credentials)))
    await transport.start(Printer())
    print("started", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        lane, text = line.split(maxsplit=1)
        transport.send(Peer(*other), Lane[lane], text.strip().encode())
    await transport.close()

asyncio.run(main(*json.loads(sys.stdin.readline())))
"""


class Node:
    """A process that sends frames to the other node, and prints the frames and failures that its transport reports."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._input, self._output = process.stdin, process.stdout
        self.printed: list[str] = []

    def write(self, line: str) -> None:
        self._input.write(f"{line}\n".encode())

    def send(self, lane: Lane, text: str) -> None:
        self.write(f"{lane.name} {text}")

    async def prints(self, *lines: str) -> None:
        async with asyncio.timeout(GIVE_UP_S):
            while not set(lines) <= set(self.printed):
                line = await self._output.readline()
                assert line, "the node has exited"
                self.printed.append(line.decode().strip())


@pytest.fixture
def network() -> Iterator[tuple[Switch, list[Machine]]]:
    require_engines()
    switch, machines = Switch(), [Machine(), Machine()]
    with contextlib.ExitStack() as stack:
        switch.start()
        stack.callback(switch.stop)
        for number, machine in enumerate(machines, 1):
            machine.power_on()
            stack.callback(machine.power_off)
            switch.plug_in(machine, number)
        yield switch, machines


@contextlib.asynccontextmanager
async def nodes_on(machines: list[Machine]) -> AsyncIterator[list[Node]]:
    authority, pipe = Authority(), asyncio.subprocess.PIPE
    peers = [(node_id(number), f"{address(number)}:7000") for number in (1, 2)]
    commands = [m.entering([sys.executable, "-c", NODE], {"PYTHONPATH": os.pathsep.join(sys.path)}) for m in machines]
    processes = [await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe) for command in commands]
    try:
        nodes = [Node(process) for process in processes]
        for node, own, other in zip(nodes, peers, reversed(peers), strict=True):
            node.write(json.dumps([own, other, asdict(authority.credentials(own[0]))]))
            await node.prints("started")
        yield nodes
    finally:
        for process in processes:
            await process.communicate(b"")


async def exchange(nodes: list[Node]) -> None:
    for sender, receiver in (nodes, nodes[::-1]):
        for lane in Lane:
            sender.send(lane, f"first {lane.name}")
            await receiver.prints(f"first {lane.name}")


@contextlib.contextmanager
def without_packets(switch: Switch, machine: Machine, how: str) -> Iterator[None]:
    if how == "dropped":
        with switch.dropping("iifname p1", "oifname p1"):
            yield
    else:
        machine.run(["ip", "link", "set", "eth0", "down"])
        yield
        machine.run(["ip", "link", "set", "eth0", "up"])


@pytest.mark.parametrize("senders", [2, 1])
@pytest.mark.parametrize("how", ["dropped", "no route"])
async def test_frames_sent_in_a_gap_arrive_soon_after_it(
    network: tuple[Switch, list[Machine]], how: str, senders: int
) -> None:
    """TCP alone would retransmit 13 s after the gap began, which is 5 s after its end."""
    switch, machines = network
    loop = asyncio.get_running_loop()
    async with nodes_on(machines) as nodes:
        await exchange(nodes)
        probes = [f"probe {number}" for number in range(16)]
        with without_packets(switch, machines[0], how):
            for node in nodes[:senders]:
                node.send(Lane.BULK, "document")
            for probe in probes:
                for node in nodes[:senders]:
                    node.send(Lane.PROBE, probe)
                await asyncio.sleep(0.5)
        ended_at = loop.time()
        for node in nodes[::-1][:senders]:
            await node.prints("document", *probes)
        assert loop.time() - ended_at < 4.0


async def test_a_peer_that_stays_silent_is_reported_and_reconnects_later(
    network: tuple[Switch, list[Machine]],
) -> None:
    switch, machines = network
    async with nodes_on(machines) as (one, other):
        await exchange([one, other])
        with without_packets(switch, machines[0], "dropped"):
            one.send(Lane.BULK, "lost")
            await asyncio.sleep(GIVE_UP_S / 2)
            await one.prints("timed out")
        await asyncio.sleep(3.0)  # An ARP lookup that began in the gap may still fail.
        other.send(Lane.BULK, "on the connection that was given up")
        await one.prints("on the connection that was given up")
        one.send(Lane.BULK, "later")
        await other.prints("later")
        assert "lost" not in other.printed


async def test_a_dial_succeeds_on_a_path_where_it_takes_several_seconds(network: tuple[Switch, list[Machine]]) -> None:
    require_programs("wirefilter", "vde_plug")
    switch, machines = network
    with switch.slowing(1, delay_ms=300):
        async with nodes_on(machines) as (one, other):
            one.send(Lane.PROBE, "hello")
            await other.prints("hello")
