"""Runs the same network probes against Docker Compose on one engine and Gary on two.

Each probe states the result under Compose, so a probe that is broken on both sides fails too. If Gary differs on
purpose, the probe names the row of ``docs/differences.md`` that documents it.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest

from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import NETWORK, address
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, answering, anywhere, service
from tests.engines.outside import (
    DATAGRAM_BYTES_MAX,
    LARGE_ANSWER_RECORDS,
    collector,
    dns_server,
    in_namespace,
    udp_server,
)
from tests.engines.parity import CONNECTING, TIMEOUT_S, Compose, Container, Gary, Orchestrator
from tests.engines.requirement import docker_compose, newest_compose

DIFFERENCES = Path(__file__).parents[3] / "docs" / "differences.md"
OUTSIDE, FAULTY_DNS, SOUND_DNS = address(4), f"{NETWORK}.201", f"{NETWORK}.202"
FROM_FAULTY, FROM_SOUND = "192.0.2.1", "192.0.2.2"
REPORT_PORT, TCP_PORT, UDP_PORT, ECHO_PORT = 9000, 8090, 5515, 514
DATAGRAM_SIZES = [100, 1400, 1450, 1480, 8000, DATAGRAM_BYTES_MAX]
SHARED = {"traffic": {"external": True}}
"""Docker searches a container's networks in the order of their names, so this name sorts after ``shop_default``."""


def server(host: Host, answer: str, **keys: Any) -> dict[str, Any]:
    """Return a service that sends ``answer``, followed by the client's address."""
    peer = "netstat -tn | awk '/:80 .*(ESTABLISHED|CLOSE_WAIT)/ {print $$5}'"
    return service(host, *answering(f"echo {answer}; {peer}")) | keys


def peer(host: Host, name: str, other: str) -> dict[str, Any]:
    """Return a service that listens on its own name, and is healthy once it reaches itself and ``other`` by name."""
    test = f"wget -qO- http://{name}/hostname && wget -qO- http://{other}/hostname"
    check = {"test": test, "interval": "2s", "timeout": "3s", "retries": 30}
    own_address = f"$$(nslookup -type=a {name}. | awk '/^Address: / {{print $$2}}')"
    return service(host, "sh", "-c", f"exec httpd -f -h /etc -p {own_address}:{PORT}") | {"healthcheck": check}


def shop(near: Host, far: Host, workers: int) -> dict[str, Any]:
    last_writes = "for i in 1 2 3; do sleep 1; timeout 2 nc db 80 </dev/null | head -n 1; done"
    report = f"echo $$({last_writes}) | nc reports.example {REPORT_PORT}; exit"
    worker = anywhere("sh", "-c", f"trap '{report}' TERM; sleep 100000 & wait", replicas=workers)
    worker["deploy"]["placement"]["constraints"] = [f"node.hostname == {near.name}"]
    db_networks = {"default": {"aliases": ["postgres"]}, "closed": {}}
    services = {
        "web": server(near, "shop-web", networks=["default", "traffic"], links=["db:store"]),
        "db": server(far, "shop-db", networks=db_networks, container_name="the-db"),
        "vault": server(near, "vault", networks=["closed"], hostname="safe"),
        "left": peer(near, "left", "right") | {"dns": [FAULTY_DNS, SOUND_DNS]},
        "right": peer(far, "right", "left"),
        "worker": worker | {"stop_signal": "SIGTERM", "stop_grace_period": "30s", "depends_on": ["db"]},
    }
    return {"name": "shop", "services": services, "networks": {"closed": {"internal": True}, **SHARED}}


def blog(near: Host, far: Host) -> dict[str, Any]:
    ports = [
        {"target": PORT, "published": TCP_PORT, "mode": "ingress"},
        {"target": ECHO_PORT, "published": UDP_PORT, "protocol": "udp", "mode": "ingress"},
    ]
    services = {
        "db": server(near, "blog-db", networks=["traffic"]),
        "web": server(far, "blog-web", networks=["traffic"], ports=ports),
    }
    return {"name": "blog", "services": services, "networks": SHARED}


class Setup:
    """Both applications under one orchestrator. With Gary, ``db``, ``right`` and ``blog`` are on the second host."""

    def __init__(self, orchestrator: Orchestrator, outside: Host) -> None:
        self.outside = outside
        self.entry = orchestrator.hosts[0]
        self.web, self.db, self.vault, self.left, self.right = (
            orchestrator.containers("shop", name)[0] for name in ("web", "db", "vault", "left", "right")
        )
        self.workers = orchestrator.containers("shop", "worker")
        self.blog, self.blog_db = (orchestrator.containers("blog", name)[0] for name in ("web", "db"))

    def replicas_of_worker(self, client: Container, name: str) -> list[int] | str:
        """Return the sorted numbers of the replicas that a name resolves to. 0 stands for any other address."""
        numbers = {ip: number for number, worker in enumerate(self.workers, 1) for ip in worker.addresses}
        found = client.lookup(name)
        return found if isinstance(found, str) else sorted(numbers.get(ip, 0) for ip in found)

    def published(self, client: Host, target: str, timeout_s: float = TIMEOUT_S) -> list[str]:
        """Return the lines that the published TCP port sends, or the error."""
        try:
            connect = partial(socket.create_connection, (target, TCP_PORT), timeout_s)
            with CONNECTING, in_namespace(client.machine.network, connect) as opened, opened.makefile() as lines:
                return lines.read().split()
        except OSError as error:
            return [type(error).__name__]


def echoed(namespace: Path, target: str, port: int, sizes: Sequence[int] = DATAGRAM_SIZES) -> list[int]:
    """Return the sizes of the datagrams that are echoed. Each is sent up to three times, as a busy host drops some."""
    family, found = socket.AF_INET6 if ":" in target else socket.AF_INET, []
    for size in sizes:
        with in_namespace(namespace, partial(socket.socket, family, socket.SOCK_DGRAM)) as client:
            client.settimeout(1)
            client.connect((target, port))
            for _ in range(3):
                with contextlib.suppress(OSError):  # The size is then missing from the result.
                    client.send(bytes(size))
                    found.append(len(client.recv(DATAGRAM_BYTES_MAX)))
                    break
    return found


def ipv6_address(host: Host) -> str:
    return f"fd77::{host.number}"


def reverse_lookup_leads_back(client: Container, target: Container) -> bool:
    (ip,) = target.addresses
    names = client.lookup(IPv4Address(ip).reverse_pointer, "PTR")
    return isinstance(names, list) and [client.lookup(name) for name in names] == [[ip]]


def sees_client_address(client: Container, name: str) -> bool:
    seen = client.receive(name)
    return any(f"{ip}:" in seen for ip in client.addresses)


def receives_broadcast(client: Container, server: Container) -> bool:
    with in_namespace(server.network, lambda: socket.socket(type=socket.SOCK_DGRAM)) as receiver:
        receiver.bind(("", 9999))
        receiver.settimeout(1)
        with in_namespace(client.network, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.sendto(b"hello", ("255.255.255.255", 9999))
        try:
            return receiver.recv(16) == b"hello"
        except TimeoutError:
            return False


@dataclass(frozen=True)
class Probe:
    """One network check and its expected result under ``compose``.

    If Gary differs, ``difference`` is the subject of a row in the docs, and Gary's result.
    """

    name: str
    run: Callable[[Setup], object]
    compose: object
    difference: tuple[str, object] | None = None

    @property
    def gary(self) -> object:
        return self.compose if self.difference is None else self.difference[1]


BURST = [f"burst.{number}.example" for number in range(80)]
NAMES = [
    Probe("service name", lambda s: s.web.call("db"), "shop-db"),
    Probe("own database first", lambda s: {s.web.call("db") for _ in range(10)}, {"shop-db"}),
    Probe("upper case", lambda s: s.web.call("DB"), "shop-db"),
    Probe("trailing dot", lambda s: s.web.call("db."), "shop-db"),
    Probe("alias", lambda s: s.web.call("postgres"), "shop-db"),
    Probe("alias of another network", lambda s: s.vault.call("postgres"), ""),
    Probe("link", lambda s: s.web.call("store"), "shop-db"),
    Probe("link of another service", lambda s: s.right.call("store"), ""),
    Probe("container_name", lambda s: s.web.call("the-db"), "shop-db"),
    Probe("hostname from the file", lambda s: s.db.call("safe"), "vault"),
    Probe("default hostname", lambda s: s.web.call(s.db.shell("hostname")), "shop-db"),
    Probe("name with its network", lambda s: s.web.call("db.shop_default"), "shop-db"),
    Probe("container name of Compose", lambda s: s.replicas_of_worker(s.db, "shop-worker-2"), [2]),
    Probe(
        "same service name",
        lambda s: [s.blog_db.call(f"{n}-web-1") for n in ("shop", "blog")],
        ["shop-web", "blog-web"],
    ),
    Probe("service in no common network", lambda s: s.web.call("vault"), ""),
    Probe("other application's private service", lambda s: s.blog.call("postgres"), ""),
    Probe("own name", lambda s: s.right.lookup("right") == [*s.right.addresses], True),
    Probe("own name with replicas", lambda s: s.replicas_of_worker(s.workers[0], "worker"), [1, 2]),
    Probe("no IPv6 address", lambda s: s.web.lookup("db", "AAAA"), []),
    Probe("no mail server", lambda s: s.web.lookup("db", "MX"), []),
    Probe("reverse lookup", lambda s: reverse_lookup_leads_back(s.web, s.right), True),
    Probe("replicas", lambda s: s.replicas_of_worker(s.db, "worker"), [1, 2], ("service names", [0])),
    Probe("tasks", lambda s: s.replicas_of_worker(s.db, "tasks.worker"), "NXDOMAIN", ("further names", [1, 2])),
    Probe("name of Swarm", lambda s: s.blog_db.call("shop_web"), "", ("further names", "shop-web")),
    Probe("TTL", lambda s: s.web.queries(["db"])[0].rr[0].ttl, 600, ("service names", 1)),
]
EXTERNAL_NAMES = [
    Probe("host's DNS server", lambda s: s.web.lookup("www.example"), [OUTSIDE]),
    Probe("short external name", lambda s: s.web.lookup("intranet"), [OUTSIDE]),
    Probe("unknown name", lambda s: s.web.lookup("nobody"), "NXDOMAIN"),
    Probe("first server of dns", lambda s: s.left.lookup("www.example"), [FROM_FAULTY]),
    Probe("next server after SERVFAIL", lambda s: s.left.lookup("servfail.example"), [FROM_SOUND]),
    Probe("next server after REFUSED", lambda s: s.left.lookup("refused.example"), [FROM_SOUND]),
    Probe("no next server after NXDOMAIN", lambda s: s.left.lookup("missing.example"), "NXDOMAIN"),
    Probe("slow server", lambda s: s.left.lookup("slow.example"), [FROM_FAULTY]),
    Probe("concurrent queries", lambda s: sum(len(one.rr) for one in s.left.queries(BURST)), len(BURST)),
    Probe("large answer", lambda s: len(s.left.lookup("large.example", "TXT")), LARGE_ANSWER_RECORDS),
    Probe("internal network", lambda s: s.vault.lookup("www.example"), "SERVFAIL", ("external names", "NXDOMAIN")),
    Probe("other record types", lambda s: s.web.lookup("db", "TXT"), "NXDOMAIN", ("external names", [])),
]
PACKETS = [
    Probe("ping", lambda s: s.web.shell("ping -c 1 -W 3 db >/dev/null && echo up"), "up"),
    Probe("closed port", lambda s: "refused" in s.web.shell("timeout 3 nc db 81 2>&1 </dev/null"), True),
    Probe("client address from another host", lambda s: sees_client_address(s.vault, "db"), True),
    Probe("client address", lambda s: sees_client_address(s.left, "web"), True),
    Probe("datagrams", lambda s: echoed(s.web.network, s.web.lookup("blog-web-1")[0], ECHO_PORT), DATAGRAM_SIZES),
    Probe("broadcast", lambda s: receives_broadcast(s.left, s.right), True, ("broadcast and multicast", False)),
]
PORTS = [
    Probe("published port", lambda s: s.published(s.outside, address(s.entry.number))[0], "blog-web"),
    Probe("published port on loopback", lambda s: s.published(s.entry, "127.0.0.1")[0], "blog-web"),
    Probe("published port over IPv6", lambda s: s.published(s.outside, ipv6_address(s.entry))[0], "blog-web"),
    Probe("published port on IPv6 loopback", lambda s: s.published(s.entry, "::1")[0], "blog-web"),
    Probe(
        "published port from a container",
        lambda s: s.web.receive(address(s.entry.number), TCP_PORT).partition("\n")[0],
        "blog-web",
    ),
    Probe(
        "published UDP port",
        lambda s: echoed(s.outside.machine.network, address(s.entry.number), UDP_PORT),
        DATAGRAM_SIZES,
    ),
    Probe(
        "published UDP port over IPv6",
        lambda s: echoed(s.outside.machine.network, ipv6_address(s.entry), UDP_PORT, [100, 8000]),
        [100, 8000],
    ),
]


def client_address_at_port(setup: Setup) -> bool:
    return any(OUTSIDE in line for line in setup.published(setup.outside, address(setup.entry.number)))


def port_behind(rule: str, setup: Setup) -> str:
    """Return the published port's response while ``DOCKER-USER`` drops the packets that match ``rule``."""
    setup.entry.machine.run(["iptables", "--insert", "DOCKER-USER", *rule.split(), "--jump", "DROP"])
    try:
        return setup.published(setup.outside, address(setup.entry.number), timeout_s=1)[0]
    finally:
        setup.entry.machine.run(["iptables", "--delete", "DOCKER-USER", "1"])


ONE_AT_A_TIME = [
    Probe("client address at a port", client_address_at_port, True, ("client addresses", False)),
    Probe("DOCKER-USER by source", partial(port_behind, f"-i eth0 -s {OUTSIDE}"), "TimeoutError"),
    Probe("DOCKER-USER by container port", partial(port_behind, f"-p tcp --dport {PORT}"), "TimeoutError"),
    Probe(
        "DOCKER-USER by host port",
        partial(port_behind, f"-p tcp -m conntrack --ctorigdstport {TCP_PORT}"),
        "TimeoutError",
    ),
]
CONCURRENT = [*NAMES, *EXTERNAL_NAMES, *PACKETS, *PORTS]
PROBES = [*CONCURRENT, *ONE_AT_A_TIME]


def results(setup: Setup) -> dict[str, object]:
    with udp_server(setup.blog.network, ("0.0.0.0", ECHO_PORT), bytes):
        found = in_parallel(lambda probe: probe.run(setup), CONCURRENT)
    found += [probe.run(setup) for probe in ONE_AT_A_TIME]
    return {probe.name: result for probe, result in zip(PROBES, found, strict=True)}


@contextlib.contextmanager
def outside_world(hosts: Sequence[Host], outside: Host) -> Iterator[list[str]]:
    """Give the hosts IPv6 addresses and DNS servers. Yields the lines that stopping workers report."""
    extra = [(host, f"{ipv6_address(host)}/64 nodad") for host in (*hosts, outside)]
    extra += [(outside, f"{FAULTY_DNS}/32"), (outside, f"{SOUND_DNS}/32")]
    with contextlib.ExitStack() as stack:
        for host, words in extra:
            host.machine.run(["ip", "address", "add", "dev", "eth0", *words.split()])
            stack.callback(host.machine.run, ["ip", "address", "delete", "dev", "eth0", words.split()[0]])
        for host in hosts:
            stack.enter_context(dns_server(host.machine.network, "127.0.0.1", OUTSIDE))
        stack.enter_context(dns_server(outside.machine.network, FAULTY_DNS, FROM_FAULTY, is_faulty=True))
        stack.enter_context(dns_server(outside.machine.network, SOUND_DNS, FROM_SOUND))
        yield stack.enter_context(collector(outside.machine.network, REPORT_PORT))


@pytest.mark.engine
@pytest.mark.soak
@pytest.mark.parametrize("program", [docker_compose, pytest.param(newest_compose, marks=pytest.mark.platform)])
def test_services_reach_each_other_as_under_docker_compose(
    hosts: Cluster, program: Callable[[], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GARY_TEST_COMPOSE", program())
    near, far = hosts.start_agents(2)
    single, outside = hosts.hosts[2:4]
    both = compose, gary = Compose(single), Gary(hosts, [near, far])

    def start(orchestrator: Orchestrator) -> Setup:
        orchestrator.up(blog(near, far))
        orchestrator.up(shop(near, far, workers=2))
        setup = Setup(orchestrator, outside)
        hosts.eventually(
            lambda: setup.web.call("db") and setup.blog.call("shop-web-1"), DEPLOY_TIMEOUT_S, "both applications are up"
        )
        return setup

    def assert_last_writes_arrive(stop: Callable[[Orchestrator], None], why: str) -> None:
        reports.clear()
        in_parallel(stop, both)
        hosts.eventually(lambda: len(reports) == len(both), DEPLOY_TIMEOUT_S, f"both workers report {why}")
        assert reports == ["shop-db shop-db shop-db"] * len(both), why

    with outside_world([near, far, single], outside) as reports:
        under_compose, under_gary = in_parallel(start, both)
        assert results(under_compose) == {probe.name: probe.compose for probe in PROBES}
        assert results(under_gary) == {probe.name: probe.gary for probe in PROBES}

        # Compose has no agent, so nothing may depend on Gary's.
        for host in gary.hosts:
            host.agent.kill()
        assert results(under_gary) == {probe.name: probe.gary for probe in PROBES}
        in_parallel(lambda host: host.agent.start(), gary.hosts)
        hosts.eventually(lambda: hosts.sees(near, gary.hosts), DEPLOY_TIMEOUT_S, "the agents are back")

        assert_last_writes_arrive(lambda each: each.up(shop(near, far, workers=1)), "on scale-down")
        assert_last_writes_arrive(lambda each: each.down("shop"), "on removal")
    assert compose.containers("shop", "db") == []


@pytest.mark.parametrize("subject", sorted({probe.difference[0] for probe in PROBES if probe.difference}))
def test_each_difference_from_compose_is_documented(subject: str) -> None:
    assert f"\n| {subject} |" in DIFFERENCES.read_text()
