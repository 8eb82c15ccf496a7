"""One interface to Docker Compose and to Gary, so that a test can send the same probes to both."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from dnslib import EDNS0, RCODE, DNSRecord

from tests.engines.agents import CLI_TIMEOUT_S
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import run
from tests.engines.networked import PORT
from tests.engines.outside import DATAGRAM_BYTES_MAX, in_namespace
from tests.engines.requirement import docker_compose

EMBEDDED_DNS = ("127.0.0.11", 53)
TIMEOUT_S = 5
CONNECTING = threading.Semaphore(2)
"""BusyBox's ``nc`` listens with a backlog of 2. Further connections are dropped, and retried seconds later."""


@dataclass(frozen=True)
class Container:
    host: Host
    pid: int
    addresses: frozenset[str]

    @property
    def network(self) -> Path:
        return self.host.engine.proc / str(self.pid) / "ns/net"

    def shell(self, line: str) -> str:
        """Return the output of a shell command in the container, even if it fails."""
        command = ["nsenter", f"--target={self.pid}", "--all", "--", "sh", "-c", f"({line}) 2>/dev/null || true"]
        return self.host.machine.run(command).strip()

    def call(self, name: str) -> str:
        """Return the first line from the server at ``name``, resolved by the C library, or an empty string."""
        return self.receive(name).partition("\n")[0]

    def receive(self, name: str, port: int = PORT) -> str:
        """Return all that the server at ``name`` sends."""
        with CONNECTING:
            return self.shell(f"timeout {TIMEOUT_S} nc {name} {port} </dev/null")

    def queries(self, names: Sequence[str], kind: str = "A") -> list[DNSRecord]:
        """Send all queries to the container's DNS server at once, and return the responses that arrive in time."""
        responses = []
        with in_namespace(self.network, lambda: socket.socket(type=socket.SOCK_DGRAM)) as client:
            client.settimeout(TIMEOUT_S)
            for number, name in enumerate(names):
                query = DNSRecord.question(name, kind)
                query.header.id = number
                query.add_ar(EDNS0(udp_len=4096))
                client.sendto(query.pack(), EMBEDDED_DNS)
            while len(responses) < len(names):
                try:
                    responses.append(DNSRecord.parse(client.recv(DATAGRAM_BYTES_MAX)))
                except TimeoutError:
                    break
        return responses

    def lookup(self, name: str, kind: str = "A") -> list[str] | str:
        """Return the sorted DNS records of a name, or the name of the error."""
        for response in self.queries([name], kind):
            return _records(response)
        return "timeout"

    def lookup_over_tcp(self, name: str) -> list[str] | str:
        query = DNSRecord.question(name)
        response = in_namespace(self.network, lambda: query.send(*EMBEDDED_DNS, tcp=True, timeout=TIMEOUT_S))
        return _records(DNSRecord.parse(response))


def _records(response: DNSRecord) -> list[str] | str:
    code = response.header.rcode
    return RCODE[code] if code else sorted(str(record.rdata) for record in response.rr)


@cache
def _inspect(host: Host, id: str) -> Container:
    details = host.engine.ask("GET", f"/containers/{id}/json")
    addresses = frozenset(network["IPAddress"] for network in details["NetworkSettings"]["Networks"].values())
    return Container(host, details["State"]["Pid"], addresses)


class Orchestrator(Protocol):
    """Docker Compose or Gary. ``hosts`` are the hosts on which it runs containers."""

    hosts: Sequence[Host]

    def up(self, file: Mapping[str, Any]) -> None:
        """Deploy the file and wait until all containers are healthy."""

    def down(self, application: str) -> None:
        """Remove the application."""

    def containers(self, application: str, service: str) -> list[Container]:
        """Return the running replicas of a service, in order."""


def _external_networks(file: Mapping[str, Any]) -> set[str]:
    return {name for name, network in file["networks"].items() if network.get("external")}


class Compose:
    """Docker Compose on one host. Like ``Gary``, it first creates the file's external networks."""

    def __init__(self, host: Host) -> None:
        self.hosts = [host]
        self._host = host
        self._networks: set[str] = set()

    def up(self, file: Mapping[str, Any]) -> None:
        for name in _external_networks(file) - self._networks:
            # With this label the reset after the test removes it.
            self._host.engine.ask("POST", "/networks/create", {"Name": name, "Labels": {"gary.network": ""}})
            self._networks.add(name)
        self._compose("--file", "-", "up", "--wait", "--wait-timeout", "60", stdin=json.dumps(file))

    def down(self, application: str) -> None:
        self._compose("--project-name", application, "down")

    def containers(self, application: str, service: str) -> list[Container]:
        listed = self._host.engine.containers(f"com.docker.compose.project={application}")
        return [
            _inspect(self._host, each.id) for each in listed if each.labels["com.docker.compose.service"] == service
        ]

    def _compose(self, *arguments: str, stdin: str = "") -> None:
        command = self._host.machine.entering([docker_compose(), *arguments], self._host.agent.docker_environment)
        run(command, stdin=stdin, timeout_s=CLI_TIMEOUT_S)


class Gary:
    def __init__(self, cluster: Cluster, hosts: Sequence[Host]) -> None:
        self.hosts = hosts
        self._cluster = cluster
        self._ids: dict[str, str] = {}

    def up(self, file: Mapping[str, Any]) -> None:
        agent = self.hosts[0].agent
        for name in _external_networks(file) - {each["name"] for each in agent.gary("network", "ls")["deployments"]}:
            agent.gary("network", "create", name)
        self._ids[file["name"]] = self._cluster.deploy(self.hosts[0], file)["id"]

    def down(self, application: str) -> None:
        self.hosts[0].agent.gary("remove", application)

    def containers(self, application: str, service: str) -> list[Container]:
        listed = {each.slot: (host, each.id) for host in self.hosts for each in host.running(self._ids[application])}
        return [_inspect(*listed[slot]) for slot in sorted(listed) if slot.startswith(f"{service}/")]
