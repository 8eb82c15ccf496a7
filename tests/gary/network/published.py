"""Two hosts, of which the first has ingress ports and the second is their client."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from gary.network.base import Ingress, VirtualAddress, Wanted, bridge
from gary.network.testing import SHOP, container, network, part
from tests.gary.network.hosts import PATIENCE_S, Container, Host, hosts

NEAR, FAR = container(SHOP, 1), container(SHOP, 2)
TO_NEAR, TO_FAR = "10.130.31.250", "10.130.31.251"
"""Service addresses, on the first host."""
WEB = Ingress(8080, "tcp", 80, (NEAR,)), Ingress(8081, "tcp", 80, (FAR,))
"""Two services with the same container port."""


@dataclass
class Site:
    entry: Host
    other: Host
    near: Container
    far: Container

    def publish(self, *ports: Ingress) -> None:
        virtual = VirtualAddress(TO_NEAR, (NEAR,)), VirtualAddress(TO_FAR, (FAR,))
        ours = replace(network(SHOP, 1), ingress=ports, virtual=virtual)
        failed = self.entry.agent.apply(Wanted((ours,), (self.other.peer(part(SHOP, 2)),)))
        assert not failed, failed

    def shell(self, lines: str) -> str:
        """Run shell commands on the first host."""
        return self.entry.machine.run(["sh", "-ec", lines])

    def answers(self, port: int, timeout_s: float = PATIENCE_S, address: str = "") -> bool:
        """Whether a connection from the second host to one of the ``WEB`` ports reaches that port's replica."""
        replica = self.near if port == WEB[0].host_port else self.far
        with replica.listen() as listening:
            try:
                client = self.other.place.connect(address or self.entry.place.address, port, timeout_s)
            except OSError:
                return False
            with client, listening.accept()[0] as served:
                served.sendall(b"hello")
                return client.recv(5) == b"hello"

    def is_blocked(self, port: int) -> bool:
        return not self.answers(port, timeout_s=0.3)


def run_container(host: Host, address: str) -> Container:
    """Create a container with the MTU that Gary sets on the engine's networks."""
    created = host.run_container(network(SHOP, host.number), address)
    created.ip("link set eth0 mtu 1420")
    for line in host.machine.run(["ip", "-brief", "link", "show", "master", bridge("00005409")]).splitlines():
        if line.startswith("port"):
            host.ip(f"link set {line.partition('@')[0]} mtu 1420")
    return created


@contextlib.contextmanager
def site() -> Iterator[Site]:
    with hosts(2) as (entry, other):
        for host, peer in ((entry, other), (other, entry)):
            ours = network(SHOP, host.number)
            assert host.agent.apply(Wanted((ours,), (peer.peer(part(SHOP, peer.number)),))) == ""
            host.make_bridge(ours)
        yield Site(entry, other, run_container(entry, NEAR), run_container(other, FAR))


def seconds_until(condition: Callable[[], bool]) -> float:
    start = time.monotonic()
    while not condition():
        assert time.monotonic() < start + PATIENCE_S, "timed out waiting for the condition"
        time.sleep(0.05)
    return time.monotonic() - start


def echoes(client: socket.socket, server: socket.socket, target: tuple[str, int], size: int = 4) -> bool:
    """Whether a datagram of ``size`` bytes makes the round trip at the first attempt."""
    data = (bytes(range(251)) * 262)[:size]
    client.sendto(data, target)
    try:
        received, sender = server.recvfrom(65535)
        server.sendto(received, sender)
        return client.recv(65535) == data
    except TimeoutError:
        return False
