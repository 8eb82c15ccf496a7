"""Services for private network tests, and helpers that check connectivity from inside their containers."""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any

from tests.engines.applications import UNWATCHED
from tests.engines.engines import IMAGE, EngineError
from tests.engines.hosts import Cluster, Host

TUNNEL_PORT = 51820
ROUTER = f"gary-{TUNNEL_PORT}"
"""The name of the network namespace that an agent creates."""
DEPLOY_TIMEOUT_S = 90.0
PATIENCE_S = 20
"""The timeout for a single request that must succeed."""
PORT = 80


def service(host: Host, *command: str, image: str = IMAGE) -> dict[str, Any]:
    """Return a service with one container on ``host``."""
    return anywhere(*command, image=image, constraints=(f"node.hostname == {host.name}",))


def anywhere(*command: str, image: str = IMAGE, constraints: tuple[str, ...] = (), replicas: int = 1) -> dict[str, Any]:
    """Return a service whose containers run on any hosts that satisfy the constraints."""
    deploy = {"replicas": replicas, "placement": {"constraints": list(constraints)}, "update_config": dict(UNWATCHED)}
    return {"image": image, "command": list(command), "stop_signal": "SIGKILL", "deploy": deploy}


def answering(line: str) -> tuple[str, ...]:
    """Return the command of a concurrent server that answers each connection to ``PORT`` with ``line``'s output."""
    return "nc", "-ll", "-p", str(PORT), "-e", "sh", "-c", line


def asking_patiently(target: str) -> tuple[str, ...]:
    """Return the command of a client that logs one line per request, with a timeout long enough for slow responses."""
    ask = f"echo $$(nc -w {PATIENCE_S} {target} </dev/null 2>&1); usleep 10000"
    return "sh", "-c", f"while :; do {ask}; done >/tmp/answers"


@dataclass(frozen=True, slots=True)
class Inside:
    """The container that currently runs a slot on a host. Its methods raise ``EngineError`` if there is none.

    ``deployment`` is the opaque ID, needed if several deployments have a slot of that name.
    """

    host: Host
    slot: str
    deployment: str = ""

    def run(self, *command: str) -> str:
        """Run a command in the container and return its output. Raises ``CommandError`` if it fails."""
        pid = self._inspected()["State"]["Pid"]
        return self.host.machine.run(["nsenter", f"--target={pid}", "--all", "--", *command])

    def asked(self, name: str, patience_s: int = 2) -> str:
        """Return the response of the server at ``name`` (a DNS name or an address), or an empty string."""
        return self.run("sh", "-c", f"timeout {patience_s} nc {name} {PORT} </dev/null 2>/dev/null || true").strip()

    def looked_up(self, name: str) -> set[str]:
        """Return the addresses that Gary's DNS server returns for a name in the container's networks."""
        output = self.run("sh", "-c", f"nslookup -type=a {name}.gary.internal 2>&1 || true")
        return set(re.findall(r"^Address: ([0-9.]+)$", output, re.MULTILINE))

    @property
    def address(self) -> str:
        """The container's IP address, as reported by its engine."""
        (network,) = self._inspected()["NetworkSettings"]["Networks"].values()
        return str(network["IPAddress"])

    @property
    def range(self) -> IPv4Network:
        """The subnet of the container's only network."""
        (network,) = self._inspected()["NetworkSettings"]["Networks"].values()
        return IPv4Interface((network["IPAddress"], network["IPPrefixLen"])).network

    @property
    def network(self) -> Path:
        """The path of the container's network namespace."""
        return self.host.engine.proc / str(self._inspected()["State"]["Pid"]) / "ns/net"

    def _inspected(self) -> Any:
        found = [container for container in self.host.running(self.deployment) if container.slot == self.slot]
        if len(found) != 1:
            raise EngineError(f"{len(found)} containers run on {self.slot} at {self.host}")
        return self.host.engine.ask("GET", f"/containers/{found[0].id}/json")


def reaches(hosts: Cluster, asker: Inside, name: str, answer: str) -> None:
    """Wait until the server at ``name`` (a DNS name or an address) returns ``answer``."""
    why = f"{asker.slot} receives {answer!r} from {name}"
    hosts.eventually(lambda: asker.asked(name) == answer, DEPLOY_TIMEOUT_S, why)


def response_to(host: Host, target: str, port: int, uid: int = 0) -> str:
    """Connect from the host itself to a server, and return the response or an empty string."""
    line = f"timeout 2 setpriv --reuid={uid} busybox nc {target} {port} </dev/null || true"
    return host.machine.run(["sh", "-c", line]).strip()


def key_pair(host: Host) -> tuple[str, str]:
    """Return a new WireGuard private key and its public key."""
    private = host.machine.run(["wg", "genkey"]).strip()
    return private, host.machine.run(["wg", "pubkey"], stdin=private).strip()


def bare_tunnel(host: Host, own: str, key: str, port: int, peer_key: str, endpoint: str) -> None:
    """Create the WireGuard device ``bare0`` on a host, with one peer. ``own`` is its address in CIDR notation."""
    make = "ip link add bare0 type wireguard 2>/dev/null || setsid --fork wireguard-go -f bare0 >/dev/null 2>&1"
    host.machine.run(["sh", "-c", f"{make}; until wg show bare0 >/dev/null 2>&1; do sleep 0.1; done"])
    lines = [
        *("[Interface]", f"PrivateKey = {key}", f"ListenPort = {port}"),
        *("[Peer]", f"PublicKey = {peer_key}", f"Endpoint = {endpoint}", f"AllowedIPs = {IPv4Interface(own).network}"),
    ]
    host.machine.run(["wg", "setconf", "bare0", "/dev/stdin"], stdin="\n".join([*lines, ""]))
    host.machine.run(["ip", "-batch", "-"], stdin=f"address add {own} dev bare0\nlink set bare0 mtu 1420 up\n")
