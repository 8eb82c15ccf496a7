"""Hosts made of namespaces, with agents for their networks, and containers that are a network namespace each.

The tests' own sockets are in the containers: a thread makes them there and hands them over.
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
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final, TypeVar

from dnslib import QTYPE, DNSRecord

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
"""All machines share the real one's files; these are each host's own. As engines have it, packets pass from one network
to another only where a rule says so.
"""


class Place:
    """A network namespace at ``path``, and an address that it has."""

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
        """Raises ``OSError``, as a program there would get it."""
        return self.inside(lambda: socket.create_connection((address, port), timeout_s))

    def listen(self, port: int = 80) -> socket.socket:
        listening = self.inside(lambda: socket.create_server((self.address, port)))
        listening.settimeout(PATIENCE_S)
        return listening

    def datagrams(self, port: int = 0) -> socket.socket:
        made = self.inside(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        made.settimeout(PATIENCE_S)
        made.bind((self.address, port))
        return made


class Container(Place):
    """``address``: as the engine would have given it; ``router``: whom it asks for names."""

    def __init__(self, path: Path, address: str, router: str) -> None:
        super().__init__(path, address)
        self._router = router

    def ask(self, name: str, kind: str = "A", timeout_s: float = PATIENCE_S) -> DNSRecord:
        """What the name service says. Raises ``TimeoutError``."""
        with self.datagrams() as asking:
            asking.connect((self._router, 53))
            for _ in range(math.ceil(timeout_s)):  # as resolvers do: the router may not be plugged in yet
                asking.send(DNSRecord.question(name, kind).pack())
                if select.select([asking], [], [], 1)[0]:
                    return DNSRecord.parse(asking.recv(4096))
        raise TimeoutError(name)

    def addresses(self, name: str) -> tuple[str, ...]:
        return tuple(str(record.rdata) for record in self.ask(name).rr if record.rtype == QTYPE.A)


class Agent:
    """A process on a machine that does what an agent does with its host's network."""

    def __init__(self, machine: Machine, settings: NetworkSettings) -> None:
        self.settings = settings
        self.questions: Mapping[str, int] = {}
        self._machine = machine
        self._process: subprocess.Popen[str] | None = None

    def start(self, manager: Path | None = None, kept: Sequence[int] = (), installed: Path = REPOSITORY) -> None:
        """``manager``: a socket where somebody listens as systemd does. ``kept``: files that it has kept.
        ``installed``: the directory from which the package ``gary`` is imported.
        """
        agent = [sys.executable, "-m", "tests.gary.network.agent", encoded(self.settings)]
        environment = {
            "PYTHONPATH": os.pathsep.join(
                [str(installed), str(REPOSITORY), *sys.path]
            ),  # it starts in another directory
            "NOTIFY_SOCKET": str(manager or ""),
            "LISTEN_FDNAMES": ":".join([self.settings.namespace] * len(kept)),
        }
        # The files have to be those from number 3 on, and the agent is told its own process id.
        files = " ".join(f"{3 + place}<&{number}" for place, number in enumerate(kept))
        command = ["bash", "-c", f'LISTEN_PID=$$ exec "$@" {files}', "bash", *agent]
        self._process = subprocess.Popen(
            self._machine.entering(command, environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            pass_fds=kept,
        )

    def stop(self) -> None:
        """Return when it has ended in order, or was killed."""
        if self._process is not None:
            self._process.communicate(timeout=PATIENCE_S)

    def kill(self) -> None:
        """As a crash does. What it started lives on."""
        self.send_signal(signal.SIGKILL)
        self.stop()

    def send_signal(self, number: int) -> None:
        assert self._process is not None
        (agent,) = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
        os.kill(int(agent), number)
        if number != signal.SIGSTOP:
            self._process.send_signal(signal.SIGCONT)  # nsenter stops when its child does

    def apply(self, wanted: Wanted | None) -> str:
        """What it says has failed, or nothing. None: what is in its way."""
        failed = self._ask(wanted)
        assert isinstance(failed, str)
        return failed

    def taken(self) -> Sequence[Taken]:
        said = self._ask(Taken)
        assert isinstance(said, list)
        return said

    def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        failed = self._ask(("answer_names", networks))
        assert not failed, failed

    def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        said = self._ask(("carried", wanted))
        assert isinstance(said, dict), said
        return said

    def _ask(self, question: Wanted | tuple[str, object] | type[Taken] | None) -> object:
        assert self._process is not None
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(encoded(question) + "\n")
        self._process.stdin.flush()
        said: object
        said, self.questions = pickle.loads(bytes.fromhex(self._process.stdout.readline()))
        return said


class Host:
    """A machine with an agent for its network."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.machine = Machine(SETUP)
        self.agent = Agent(self.machine, NetworkSettings(key=bytes([number]) * 32))
        self._containers = 0

    def peer(self, *subnets: str) -> Peer:
        """This host as the others see it."""
        settings = self.agent.settings
        key = run(["wg", "pubkey"], stdin=b64encode(settings.key).decode())
        return Peer(b64decode(key), f"{address(self.number)}:{settings.port}", subnets)

    @property
    def place(self) -> Place:
        """Its own network, as its other programs have it."""
        return Place(Path(f"/proc/{self.machine.first_pid}/ns/net"), address(self.number))

    def make_bridge(self, network: PrivateNetwork) -> None:
        """As the engine does with the first container of a network."""
        name = bridge(network.id)
        gateway, size = IPv4Network(network.subnets[0])[0], IPv4Network(network.addresses).prefixlen
        self.ip(f"link add name {name} type bridge", f"address add {gateway}/{size} dev {name}", f"link set {name} up")
        within = ["--in-interface", name, "--out-interface", name]
        self.machine.run(["iptables", "--append", "FORWARD", *within, "--jump", "ACCEPT"])

    def run_container(self, network: PrivateNetwork, own: str) -> Container:
        """Its bridge is there."""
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

    def ip(self, *lines: str) -> None:
        for line in lines:  # a batch cannot make namespaces
            self.machine.run(["ip", *line.split()])

    def resolver(self) -> socket.socket:
        """Where the host's own questions for names arrive."""
        return Place(Path(f"/proc/{self.machine.first_pid}/ns/net"), "127.0.0.1").datagrams(53)

    def in_router(self, *command: str) -> str:
        return self.machine.run(["nsenter", "--net=/run/netns/gary", *command])


@contextlib.contextmanager
def hosts(count: int) -> Iterator[list[Host]]:
    """Hosts 1 to ``count``, on and linked, with agents that have nothing to do yet."""
    require_engines()
    require_programs("wg", "nft")
    switch, made = Switch(), [Host(number) for number in range(1, count + 1)]
    try:
        switch.start()
        for host in made:
            host.machine.power_on()
            switch.plug_in(host.machine, host.number)
            host.agent.start()
        yield made
    finally:
        for host in made:
            host.machine.power_off()
            host.agent.stop()
        switch.stop()
