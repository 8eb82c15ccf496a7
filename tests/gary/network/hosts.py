"""Test hosts built from namespaces, each with a network agent. A container is just a network namespace.

To open a socket inside a container, a thread enters its namespace, creates the socket and returns it.
"""

from __future__ import annotations

import contextlib
import math
import os
import pickle
import select
import signal
import socket
import subprocess
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final, TypeVar

from dnslib import QTYPE, DNSRecord

from gary.core.io.base import IoRequest
from gary.core.io.fence_requests import FenceRequest
from gary.network.base import NetworkSettings, Peer, PrivateNetwork, Taken, Wanted, bridge, router_of
from gary.network.namespace import enter
from tests.engines.engines import MACHINE_SETUP
from tests.engines.namespaces import Machine, Switch, address, run
from tests.engines.requirement import require_engines, require_programs
from tests.gary.network.agent import encoded

T = TypeVar("T")

PATIENCE_S: Final = 30.0
REPOSITORY: Final = Path(__file__).parents[3]

SETUP: Final = f"""{MACHINE_SETUP}
echo 1 > /proc/sys/net/ipv4/ip_forward
iptables --policy FORWARD DROP
"""
"""Shell commands that set up a host. As under Docker, packets are forwarded only if a rule allows it."""


class Place:
    """A network namespace at ``path``, and one of its addresses."""

    def __init__(self, path: Path, address: str) -> None:
        self.address = address
        self._path = path

    def inside(self, function: Callable[[], T]) -> T:
        def enter_and_call() -> T:
            enter(self._path)
            return function()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(enter_and_call).result()

    def ip(self, line: str) -> None:
        run(["nsenter", f"--net={self._path}", "ip", *line.split()])

    def connect(self, address: str, port: int = 80, timeout_s: float = PATIENCE_S) -> socket.socket:
        """Open a TCP connection from this namespace. Raises ``OSError``."""
        return self.inside(lambda: socket.create_connection((address, port), timeout_s))

    def listen(self, port: int = 80) -> socket.socket:
        listening = self.inside(lambda: socket.create_server((self.address, port)))
        listening.settimeout(PATIENCE_S)
        return listening

    def datagrams(self, port: int = 0) -> socket.socket:
        sock = self.inside(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        sock.settimeout(PATIENCE_S)
        sock.bind((self.address, port))
        return sock


class Container(Place):
    """A container with the ``address`` that the engine would assign. ``router`` is its DNS server."""

    def __init__(self, path: Path, address: str, router: str) -> None:
        super().__init__(path, address)
        self.name = path.name
        self._router = router

    def ask(self, name: str, kind: str = "A", timeout_s: float = PATIENCE_S) -> DNSRecord:
        """Send a DNS query and return the response. Raises ``TimeoutError``."""
        with self.datagrams() as sock:
            sock.connect((self._router, 53))
            for _ in range(math.ceil(timeout_s)):  # Retry as resolvers do, because the router may not be connected yet.
                sock.send(DNSRecord.question(name, kind).pack())
                if select.select([sock], [], [], 1)[0]:
                    return DNSRecord.parse(sock.recv(4096))
        raise TimeoutError(name)

    def addresses(self, name: str) -> tuple[str, ...]:
        return tuple(str(record.rdata) for record in self.ask(name).rr if record.rtype == QTYPE.A)


class Agent:
    """A process that manages a test host's network, as the real agent does."""

    def __init__(self, machine: Machine, settings: NetworkSettings) -> None:
        self.settings = settings
        self.questions: Mapping[str, int] = {}
        self._machine = machine
        self._process: subprocess.Popen[str] | None = None

    def start(self, installed: Path = REPOSITORY) -> None:
        """Start the agent, importing ``gary`` from the directory ``installed``."""
        agent = [sys.executable, "-m", "tests.gary.network.agent", encoded(self.settings)]
        path = os.pathsep.join([str(installed), str(REPOSITORY), *sys.path])  # It starts in another directory.
        self._process = subprocess.Popen(
            self._machine.entering(agent, {"PYTHONPATH": path}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def stop(self) -> None:
        """Close the agent's input and wait until it has exited."""
        if self._process is not None:
            self._process.communicate(timeout=PATIENCE_S)

    def kill(self) -> None:
        """Kill the agent, as in a crash. Its child processes keep running."""
        self.send_signal(signal.SIGKILL)
        self.stop()

    def send_signal(self, number: int) -> None:
        assert self._process is not None
        (agent,) = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
        os.kill(int(agent), number)
        if number != signal.SIGSTOP:
            self._process.send_signal(signal.SIGCONT)  # nsenter stops when its child does

    def apply(self, wanted: Wanted | None) -> str:
        """Apply ``wanted`` and return the error message, or an empty string. With None, return the obstacles."""
        failed = self._request(wanted)
        assert isinstance(failed, str)
        return failed

    def ask(self, request: FenceRequest | IoRequest[None]) -> str:
        """Execute an IO request of the core and return the error message, or an empty string."""
        return self.ask_at_once([request])[0]

    def ask_at_once(self, requests: Iterable[FenceRequest | IoRequest[None]]) -> list[str]:
        failed = self._request(list(requests))
        assert isinstance(failed, list)
        return failed

    def keep_repaired(self) -> None:
        self._request("keep_repaired")

    def taken(self) -> Sequence[Taken]:
        response = self._request(Taken)
        assert isinstance(response, list)
        return response

    def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        failed = self._request(("answer_names", networks))
        assert not failed, failed

    def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        response = self._request(("carried", wanted))
        assert isinstance(response, dict), response
        return response

    def has_clients(self, *networks: str) -> bool:
        response = self._request(("has_clients", networks))
        assert isinstance(response, bool), response
        return response

    def watch_paths(self, known: Mapping[str, int] | None) -> Mapping[str, int]:
        response = self._request(("watch_paths", known))
        assert isinstance(response, dict), response
        return response

    def _request(
        self, request: Wanted | list[FenceRequest | IoRequest[None]] | tuple[str, object] | type[Taken] | str | None
    ) -> object:
        assert self._process is not None
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(encoded(request) + "\n")
        self._process.stdin.flush()
        response: object
        response, self.questions = pickle.loads(bytes.fromhex(self._process.stdout.readline()))
        return response


class Host:
    """A machine with an agent for its network."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.machine = Machine(SETUP)
        self.agent = Agent(self.machine, NetworkSettings(key=bytes([number]) * 32))
        self._containers = 0

    def peer(self, *subnets: str) -> Peer:
        """Return this host as a WireGuard peer of the other hosts."""
        settings = self.agent.settings
        key = run(["wg", "pubkey"], stdin=b64encode(settings.key).decode())
        return Peer(b64decode(key), f"{address(self.number)}:{settings.port}", subnets)

    @property
    def place(self) -> Place:
        """The host's own network namespace."""
        return Place(Path(f"/proc/{self.machine.first_pid}/ns/net"), address(self.number))

    def make_bridge(self, network: PrivateNetwork) -> None:
        """Create the network's bridge, as the engine does for the first container."""
        name = bridge(network.id)
        gateway, size = IPv4Network(network.subnets[0])[0], IPv4Network(network.addresses).prefixlen
        self.ip(f"link add name {name} type bridge", f"address add {gateway}/{size} dev {name}", f"link set {name} up")
        within = ["--in-interface", name, "--out-interface", name]
        self.machine.run(["iptables", "--append", "FORWARD", *within, "--jump", "ACCEPT"])

    def run_container(self, network: PrivateNetwork, own: str) -> Container:
        """Create a container with the address ``own``. The network's bridge must exist."""
        self._containers += 1
        name, port = f"c{self._containers}", f"port{self._containers}"
        self.ip(
            f"netns add {name}",
            f"link add name {port} type veth peer name eth0 netns {name}",
            f"link set {port} master {bridge(network.id)} up",
            f"-n {name} link set lo up",
            f"-n {name} address add {own}/{IPv4Network(network.addresses).prefixlen} dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} route add default via {IPv4Network(network.subnets[0])[0]}",
        )
        return Container(self.machine.outside(Path("/run/netns", name)), own, router_of(network.subnets[0]))

    def start_process(self, container: Container) -> None:
        """Start an idle process in the container. It ends with the host."""
        idle = "setsid --fork sleep 100000 </dev/null >/dev/null 2>&1"
        self.machine.run(["nsenter", f"--net=/run/netns/{container.name}", "sh", "-c", idle])

    def ip(self, *lines: str) -> None:
        for line in lines:  # ip -batch cannot create namespaces
            self.machine.run(["ip", *line.split()])

    def resolver(self) -> socket.socket:
        """Return a socket that receives the host's upstream DNS queries."""
        return Place(Path(f"/proc/{self.machine.first_pid}/ns/net"), "127.0.0.1").datagrams(53)

    def in_router(self, *command: str) -> str:
        return self.machine.run(["nsenter", "--net=/run/netns/gary", *command])


@contextlib.contextmanager
def hosts(count: int) -> Iterator[list[Host]]:
    """Yield hosts 1 to ``count``, powered on and connected, each with an idle agent."""
    require_engines()
    require_programs("wg", "nft")
    switch, all_hosts = Switch(), [Host(number) for number in range(1, count + 1)]
    try:
        switch.start()
        for host in all_hosts:
            host.machine.power_on()
            switch.plug_in(host.machine, host.number)
            host.agent.start()
        yield all_hosts
    finally:
        for host in all_hosts:
            host.machine.power_off()
            host.agent.stop()
        switch.stop()
