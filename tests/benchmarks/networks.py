"""Compares private networks with Docker Swarm's overlay and a bare WireGuard link.

    python -m tests.benchmarks.networks [--only death] [--repeats 3] [--rest-minutes 1] [--json figures.json]

Needs root and the prerequisites of the engine tests. All contestants use the same engines. Clients continuously open
new connections by name. If the kernel has no WireGuard, both Gary and the bare link use ``wireguard-go``, so only their
ratio is meaningful. That program replaces the kernel, so it is not counted as part of an idle agent.
"""

from __future__ import annotations

import argparse
import json
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Protocol, TypeVar

from rich.console import Console
from rich.table import Table

from tests.benchmarks.contestants import Contestant, Gary, Swarm
from tests.benchmarks.measuring import children_cpu_s, cpu_s, resident_mb
from tests.benchmarks.orchestrators import HOSTS, Trial
from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE, EngineError, missing_for_engines
from tests.engines.hosts import Cluster, Host, cluster, in_parallel
from tests.engines.namespaces import address, enter_network
from tests.engines.networked import PORT, ROUTER, answering, anywhere, bare_tunnel, key_pair, service

T = TypeVar("T")

TIMEOUT_S = 60.0
STREAM_S = 2.0
ROUND_TRIPS = 1000
NETWORKS = 10
SETTLE_S = 3.0
BARE_PORT = 51999
TABLE_WIDTH = 170
ROWS = ("name", "death", "tunnel", "wireguard", "rest")

# Requests run concurrently. ``$`` is escaped as ``$$``, as in Compose files.
ASKING = f"""
while usleep 25000; do (
    read -r begin rest </proc/uptime
    answer=$$(timeout 1 nc server {PORT} </dev/null 2>/dev/null)
    read -r end rest </proc/uptime
    echo $$begin $$end $$answer >>/tmp/requests
) & done
"""

Ends = tuple[Path, Path, str]
"""Two network namespaces, and the address of the second one."""


@dataclass(frozen=True, slots=True)
class Request:
    """One client request, with Unix times. ``answer`` is the responding container's host name, or empty."""

    begin_s: float
    end_s: float
    answer: str


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement, with Gary's results and those of the system that it is compared with."""

    work: str
    unit: str
    ours: tuple[float, ...]
    other: str
    theirs: tuple[float, ...]
    wanted: str


class Overlay(Contestant, Protocol):
    """A contestant that connects containers on different hosts by name."""

    def run(self, cluster: Cluster, name: str, on: Sequence[Host], *command: str) -> None:
        """Add a service with one replica on each of these hosts. All services can reach each other."""

    def healthy_at_s(self, cluster: Cluster, name: str) -> float:
        """Return the Unix time when a replica of the service was first reported healthy, or 0 if none was."""

    def dead_at_s(self, cluster: Cluster, host: Host) -> float:
        """Return the Unix time when any node first reported this host as dead, or 0 if none has."""

    def container(self, host: Host, name: str) -> str:
        """Return the ID of the service's running container. Raises ``EngineError`` if there is none."""


class PrivateGary(Gary):
    """Gary with a private network for each application."""

    name = "Gary's private network"

    def __init__(self) -> None:
        self._services: dict[str, Any] = {}

    def prepare(self, cluster: Cluster) -> None:
        self._services = {}
        super().prepare(cluster)

    def run(self, cluster: Cluster, name: str, on: Sequence[Host], *command: str) -> None:
        constraints = tuple(f"node.hostname != {host.name}" for host in cluster.hosts if host not in on)
        self._services[name] = anywhere(*command, constraints=constraints, replicas=len(on))
        self._services[name]["deploy"]["placement"]["max_replicas_per_node"] = 1
        self._services[name]["labels"] = {"service": name}
        cluster.deploy(cluster.hosts[0], {"name": "shop", "services": self._services})

    def healthy_at_s(self, cluster: Cluster, name: str) -> float:
        return self._first_event_at_s(cluster, "healthy", f"{name}/")

    def dead_at_s(self, cluster: Cluster, host: Host) -> float:
        return self._first_event_at_s(cluster, f"node {host.name} is dead")

    def container(self, host: Host, name: str) -> str:
        return _only(host, f"service={name}")

    def _first_event_at_s(self, cluster: Cluster, message: str, slot: str = "") -> float:
        events = (event for host in cluster.hosts if host.is_on for event in host.agent.events())
        matching = (event for event in events if event["message"] == message and event["slot"].startswith(slot))
        return min((float(event["at"]) for event in matching), default=0.0)


class PlainGary(Gary):
    """Gary with private networks turned off."""

    def prepare(self, cluster: Cluster) -> None:
        cluster.start_agents(len(cluster.hosts), arguments=["--network-port", "0"])


class OverlaySwarm(Swarm):
    """Swarm with an unencrypted overlay network."""

    name = "Swarm's overlay"

    def prepare(self, cluster: Cluster) -> None:
        super().prepare(cluster)
        cluster.hosts[0].engine.ask("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})

    def run(self, cluster: Cluster, name: str, on: Sequence[Host], *command: str) -> None:
        others = [host.engine.ask("GET", "/info")["Swarm"]["NodeID"] for host in cluster.hosts if host not in on]
        task = {
            "ContainerSpec": {
                "Image": IMAGE,
                "Command": [word.replace("$$", "$") for word in command],
                "StopSignal": "SIGKILL",
            },
            "Networks": [{"Target": "shop"}],
            "Placement": {"Constraints": [f"node.id != {node}" for node in others]},
        }
        # Swarm's virtual IPs need IPVS, which not every kernel has.
        file = {"Name": name, "TaskTemplate": task, "Mode": {"Global": {}}, "EndpointSpec": {"Mode": "dnsrr"}}
        cluster.hosts[0].engine.ask("POST", "/services/create", file)

    def healthy_at_s(self, cluster: Cluster, name: str) -> float:
        leader = cluster.hosts[0].engine
        id = leader.ask("GET", f"/services/{name}")["ID"]
        matching = [task["Status"] for task in leader.ask("GET", "/tasks") if task["ServiceID"] == id]
        return min((_seconds(one["Timestamp"]) for one in matching if one["State"] == "running"), default=0.0)

    def dead_at_s(self, cluster: Cluster, host: Host) -> float:
        down = [node for node in cluster.hosts[0].engine.ask("GET", "/nodes") if node["Status"]["State"] == "down"]
        return next((_seconds(one["UpdatedAt"]) for one in down if one["Status"]["Addr"] == address(host.number)), 0.0)

    def container(self, host: Host, name: str) -> str:
        return _only(host, f"com.docker.swarm.service.name={name}")


def _seconds(moment: str) -> float:
    return datetime.fromisoformat(moment).timestamp()


def _only(host: Host, label: str) -> str:
    found = host.engine.containers(label)
    if len(found) != 1:
        raise EngineError(f"{len(found)} containers have the label {label} at {host}")
    return found[0].id


class Connected:
    """Measures the connectivity between a client and a service on different hosts."""

    def __init__(self, hosts: Cluster, overlay: Overlay) -> None:
        self._hosts = hosts
        self._overlay = overlay
        self._client, self._server, *_ = hosts.hosts
        self._replicas = hosts.hosts[-2:]  # none of Swarm's managers

    def name_s(self) -> float:
        """Return the time from a new service becoming healthy to its first response to a remote client, by name."""
        hosts, overlay = self._hosts, self._overlay
        overlay.run(hosts, "client", [self._client], "sh", "-c", ASKING)
        hosts.eventually(self._requests, TIMEOUT_S, "the client sends requests")
        overlay.run(hosts, "server", self._replicas, *answering("hostname"))
        answered = hosts.eventually(self._answered, TIMEOUT_S, "the client reaches the server")
        healthy_s = hosts.eventually(lambda: overlay.healthy_at_s(hosts, "server"), TIMEOUT_S, "the server is up")
        return max(0.0, min(one.end_s for one in answered) - healthy_s)

    def death_s(self) -> float:
        """Return the time from detecting the death of one of two replicas' hosts to the last failed request.

        Call ``name_s`` first.
        """
        hosts = self._hosts
        homes = hosts.eventually(
            lambda: {self._inspected(host, "server")["Config"]["Hostname"]: host for host in self._replicas},
            TIMEOUT_S,
            "both run",
        )
        time.sleep(SETTLE_S)
        lost = homes[self._answered()[-1].answer]  # a resolver may prefer one of them
        lost.power_off()
        known_s = hosts.eventually(lambda: self._overlay.dead_at_s(hosts, lost), TIMEOUT_S, "the host is dead")

        def last_miss_s() -> float:
            return max([known_s, *(one.begin_s for one in self._requests() if not one.answer)])

        hosts.eventually(lambda: self._answered()[-1].begin_s > last_miss_s() + SETTLE_S, TIMEOUT_S, "no failures")
        return last_miss_s() - known_s

    def idle_ends(self) -> Ends:
        """Start an idle container on each of the first two hosts."""
        self._overlay.run(self._hosts, "client", [self._client], *SLEEP)
        self._overlay.run(self._hosts, "server", [self._server], *SLEEP)
        ends = self._hosts.eventually(self._ends, TIMEOUT_S, "both run")
        time.sleep(SETTLE_S)
        return ends

    def _ends(self) -> Ends:
        server = self._inspected(self._server, "server")
        addresses = [
            network["IPAddress"]
            for name, network in server["NetworkSettings"]["Networks"].items()
            if name == "shop" or name.startswith("gary-")
        ]
        return self._network(self._client, "client"), self._network(self._server, "server"), addresses[0]

    def _answered(self) -> list[Request]:
        return [one for one in self._requests() if one.answer]

    def _requests(self) -> list[Request]:
        boot_s = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
        *noted, _ = (self._process(self._client, "client") / "root/tmp/requests").read_text().split("\n")
        lines = map(str.split, noted)
        return [Request(boot_s + float(begin), boot_s + float(end), "".join(answer)) for begin, end, *answer in lines]

    def _network(self, host: Host, name: str) -> Path:
        return self._process(host, name) / "ns/net"

    def _process(self, host: Host, name: str) -> Path:
        return host.engine.proc / str(self._inspected(host, name)["State"]["Pid"])

    def _inspected(self, host: Host, name: str) -> Any:
        return host.engine.ask("GET", f"/containers/{self._overlay.container(host, name)}/json")


def use_kernel_tunnel(hosts: Sequence[Host]) -> None:
    """Connect two hosts' routers with unencrypted VXLAN. The agents must be stopped, or they would undo this."""
    for host, peer in zip(hosts, reversed(hosts), strict=True):
        tunnel = f"type vxlan id 77 remote {address(peer.number)} dev eth0 dstport 4790"
        host.machine.run(["ip", "link", "add", "plain0", *tunnel.split()])
        host.machine.run(["ip", "link", "set", "plain0", "netns", ROUTER])
        lines = ["ntable change name arp_cache dev plain0 proxy_delay 0", "link set plain0 up"]
        lines += ["route replace default dev plain0", ""]
        host.machine.run(["ip", "-netns", ROUTER, "-batch", "-"], stdin="\n".join(lines))


@contextmanager
def bare_link(hosts: Sequence[Host]) -> Iterator[Ends]:
    """Create a plain WireGuard link between two hosts."""
    keys = {host: key_pair(host) for host in hosts}
    for host, peer in zip(hosts, reversed(hosts), strict=True):
        endpoint = f"{address(peer.number)}:{BARE_PORT}"
        bare_tunnel(host, f"10.99.0.{host.number}/24", keys[host][0], BARE_PORT, keys[peer][1], endpoint)
    yield hosts[0].machine.network, hosts[1].machine.network, f"10.99.0.{hosts[1].number}"
    for host in hosts:
        host.machine.run(["ip", "link", "delete", "bare0"])


def inside(network: Path, make: Callable[[], T]) -> T:
    """Call ``make`` in a network namespace. The sockets that it opens stay there."""

    def enter_and_make() -> T:
        enter_network(network)
        return make()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter_and_make).result()


def connected(client: Path, server: Path, target: str) -> tuple[socket.socket, socket.socket]:
    """Open a TCP connection between two network namespaces, and return both ends."""
    with inside(server, lambda: socket.create_server(("", 0))) as listening:
        ours = inside(client, lambda: socket.create_connection((target, listening.getsockname()[1]), TIMEOUT_S))
        theirs, _ = listening.accept()
    for each in (ours, theirs):
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return ours, theirs


def megabits(client: Path, server: Path, target: str) -> float:
    """Return the throughput of one connection in Mbit/s."""
    ours, theirs = connected(client, server, target)
    received = 0

    def receive() -> None:
        nonlocal received
        buffer = bytearray(1 << 20)
        while size := theirs.recv_into(buffer):
            received += size

    receiving = threading.Thread(target=receive)
    receiving.start()
    begin, block = time.monotonic(), bytes(1 << 18)
    with ours:
        while time.monotonic() < begin + STREAM_S:
            ours.sendall(block)
    receiving.join()
    theirs.close()
    return received * 8e-6 / (time.monotonic() - begin)


def round_trip_us(client: Path, server: Path, target: str) -> float:
    """Return the median round-trip time in microseconds."""
    ours, theirs = connected(client, server, target)

    def answer() -> None:
        while byte := theirs.recv(1):
            theirs.sendall(byte)

    answering_back = threading.Thread(target=answer)
    answering_back.start()
    taken = []
    with ours:
        for _ in range(ROUND_TRIPS):
            begin = time.perf_counter()
            ours.sendall(b".")
            ours.recv(1)
            taken.append(time.perf_counter() - begin)
    answering_back.join()
    theirs.close()
    return statistics.median(taken) * 1e6


def delays(hosts: Cluster, chosen: Collection[str], repeats: int) -> Iterator[Row]:
    """Yield the rows ``name`` and ``death``, which share their trials."""

    def trial(overlay: Overlay) -> dict[str, float]:
        with Trial(hosts, overlay):
            between = Connected(hosts, overlay)
            return {"name": between.name_s()} | ({"death": between.death_s()} if "death" in chosen else {})

    pairs = [(trial(PrivateGary()), trial(OverlaySwarm())) for _ in range(repeats)]
    for row, work, wanted in (
        ("name", "reachable by name after healthy", "1 s"),
        ("death", "no new connections after a host's death is known", "0.5 s"),
    ):
        if row in chosen:
            ours, theirs = tuple(one[row] for one, _ in pairs), tuple(one[row] for _, one in pairs)
            yield Row(work, "s", ours, OverlaySwarm.name, theirs, wanted)


def over_kernel_tunnel(hosts: Cluster, repeats: int) -> Iterator[Row]:
    """Compare Gary's routers, without encryption, with Swarm's overlay."""
    rates, trips = [], []
    for overlay in (PrivateGary(), OverlaySwarm()):
        with Trial(hosts, overlay):
            ends = Connected(hosts, overlay).idle_ends()
            if isinstance(overlay, PrivateGary):
                for host in hosts.hosts:
                    host.agent.kill()
                use_kernel_tunnel(hosts.hosts[:2])
            rates.append(tuple(megabits(*ends) for _ in range(repeats)))
            trips.append(tuple(round_trip_us(*ends) for _ in range(repeats)))
    yield Row("unencrypted kernel tunnel: throughput", "Mbit/s", rates[0], OverlaySwarm.name, rates[1], "1 x or more")
    yield Row("unencrypted kernel tunnel: round trip", "us", trips[0], OverlaySwarm.name, trips[1], "1 x or less")


def over_wireguard(hosts: Cluster, repeats: int) -> Iterator[Row]:
    """Measure Gary and a bare WireGuard link alternately."""
    gary = PrivateGary()
    with Trial(hosts, gary), bare_link(hosts.hosts[:2]) as bare:
        ends = Connected(hosts, gary).idle_ends()
        for work, unit, measure, wanted in (
            ("throughput", "Mbit/s", megabits, "0.9 x or more"),
            ("round trip", "us", round_trip_us, "1.11 x or less"),
        ):
            ours, theirs = zip(*((measure(*ends), measure(*bare)) for _ in range(repeats)), strict=True)
            yield Row(f"WireGuard: {work}", unit, ours, "a bare link", theirs, wanted)


def at_rest(hosts: Cluster, contestant: Gary, minutes: int) -> tuple[tuple[float, ...], tuple[float, ...]]:
    """Return the resident megabytes and CPU percentage of each idle agent that runs containers of ten applications.

    The agent repairs its networks once a minute. The programs that it runs for this are included, with a total
    precision of about 10 ms.
    """
    with Trial(hosts, contestant):
        some = hosts.hosts[:3]
        services = {f"s{host.number}": service(host, *SLEEP) for host in some}
        files = [{"name": f"shop{number}", "services": services} for number in range(NETWORKS)]
        in_parallel(lambda file: hosts.deploy(some[0], file), files)
        time.sleep(5 * SETTLE_S)
        pids, rest_s = [host.agent.pid for host in some], 60 * minutes
        before = {pid: cpu_s(pid) + children_cpu_s(pid) for pid in pids}
        time.sleep(rest_s)  # the measurement itself
        used = [cpu_s(pid) + children_cpu_s(pid) - before[pid] for pid in pids]
        return tuple(map(resident_mb, pids)), tuple(100 * one / rest_s for one in used)


def measured(hosts: Cluster, chosen: Collection[str], repeats: int, minutes: int) -> Iterator[Row]:
    """Yield each chosen row as soon as it has been measured."""
    if "name" in chosen or "death" in chosen:
        yield from delays(hosts, chosen, repeats)
    if "tunnel" in chosen:
        yield from over_kernel_tunnel(hosts, repeats)
    if "wireguard" in chosen:
        yield from over_wireguard(hosts, repeats)
    if "rest" in chosen:
        (with_mb, with_cpu), (mb, cpu) = (at_rest(hosts, each, minutes) for each in (PrivateGary(), PlainGary()))
        work = f"an agent at rest with {NETWORKS} networks"
        yield Row(f"{work}: memory", "MB", with_mb, "without", mb, "3 MB more")
        yield Row(f"{work}: CPU", "%", with_cpu, "without", cpu, "0.05 % more")


def table(rows: Sequence[Row]) -> Table:
    """Return a table of medians, with minimums and maximums."""
    shown = Table(title="median (minimum to maximum)")
    for name in ("work", "Gary", "compared with", "", "ratio", "target"):
        shown.add_column(name, justify="left" if name in ("work", "compared with") else "right")
    for row in rows:
        ours, theirs = statistics.median(row.ours), statistics.median(row.theirs)
        ratio = f"{ours / theirs:.2f}" if theirs else ""
        shown.add_row(row.work, _text(row.ours, row.unit), row.other, _text(row.theirs, row.unit), ratio, row.wanted)
    return shown


def _text(values: Sequence[float], unit: str) -> str:
    return f"{statistics.median(values):.2f} {unit} ({min(values):.2f} to {max(values):.2f})"


def main() -> int:
    """Run the benchmark and print the results. Return exit code 2 if engines cannot run."""
    parser = argparse.ArgumentParser(description="Compare private networks with Swarm's overlay on the same engines.")
    parser.add_argument("--repeats", type=int, default=3, help="number of runs of each measurement")
    parser.add_argument("--only", choices=ROWS, action="append", help="measure only this row (repeatable)")
    parser.add_argument("--rest-minutes", type=int, default=1, help="minutes to measure idle agents")
    parser.add_argument("--json", type=Path, help="also write all values to this file")
    chosen = parser.parse_args()
    console = Console(stderr=True)
    if reason := missing_for_engines():
        console.print(f"cannot measure here: {reason}")
        return 2
    rows = []
    with cluster(HOSTS) as hosts:
        for row in measured(hosts, chosen.only or ROWS, chosen.repeats, chosen.rest_minutes):
            console.print(f"{time.strftime('%H:%M:%S')} {row}")
            rows.append(row)
    output = Console()
    output.print(table(rows)) if output.is_terminal else Console(width=TABLE_WIDTH).print(table(rows))
    if chosen.json:
        chosen.json.write_text(json.dumps([asdict(row) for row in rows], indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
