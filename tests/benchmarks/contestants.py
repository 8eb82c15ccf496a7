"""The systems that the benchmarks compare: the raw Docker API, Docker Swarm and Gary, each through its local API."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import aiodocker

from gary import compose
from gary.spec import to_json
from tests.engines.engines import IMAGE, EngineError, request
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import address
from tests.engines.releases import PRESENT, Release

COMMAND = ("sleep", "1000000")
PRIVATE = "private"
"""The network that a Compose file gets: Gary's private network, Swarm's overlay, or a user-defined bridge."""
MANAGERS = 3
SWARM_PORT = 2377
READY_TIMEOUT_S = 30.0


class Contestant(Protocol):
    """A system that runs containers on the hosts of a cluster."""

    name: str
    survives: bool
    """Whether it replaces the containers of a lost host."""

    def prepare(self, cluster: Cluster) -> None:
        """Form a cluster of all hosts, which have just been reset with ``Cluster.reset``."""

    def deploy(self, cluster: Cluster, count: int, network: str, name: str = "benchmark") -> float:
        """Request ``count`` containers on "host" or a new ``PRIVATE`` network. Return the monotonic time of that."""

    def special(self, cluster: Cluster) -> Host:
        """Return the host that the others might depend on: the leader, or the one that received the deploy."""

    def clear(self, cluster: Cluster) -> None:
        """Undo ``prepare``. All hosts are powered on and connected."""


class Orchestrator(Contestant, Protocol):
    """A contestant that deploys Compose files."""

    def deploy_file(self, cluster: Cluster, file: Mapping[str, Any], *, detach: bool) -> None:
        """Deploy ``file`` with the contestant's command on the first host. Without ``detach``, it has its defaults."""


class RawApi:
    """Creates and starts all containers concurrently through the Docker API: the fastest that the engines can do."""

    name = "raw API"
    survives = False

    def prepare(self, cluster: Cluster) -> None:
        """Nothing is needed."""

    def deploy(self, cluster: Cluster, count: int, network: str, name: str = "benchmark") -> float:
        return asyncio.run(self._deploy(cluster.hosts, count, name if network == PRIVATE else network))

    async def _deploy(self, hosts: Sequence[Host], count: int, network: str) -> float:
        clients = [aiodocker.Docker(url=host.engine.url) for host in hosts]
        try:
            await asyncio.gather(*(client.version() for client in clients))
            begin = time.monotonic()
            if network != "host":
                await asyncio.gather(*(client.networks.create({"Name": network}) for client in clients))
            await asyncio.gather(*(self._run(clients[n % len(clients)], network) for n in range(count)))
            return begin
        finally:
            await asyncio.gather(*(client.close() for client in clients))

    async def _run(self, client: aiodocker.Docker, network: str) -> None:
        config: dict[str, Any] = {"Image": IMAGE, "Cmd": list(COMMAND), "HostConfig": {"NetworkMode": network}}
        container = await client.containers.create(config)
        await container.start()

    def special(self, cluster: Cluster) -> Host:
        return cluster.hosts[0]

    def clear(self, cluster: Cluster) -> None:
        for host in cluster.hosts:
            host.engine.ask("POST", "/networks/prune")


class Swarm:
    """Docker's own orchestrator, with three managers; the first of them is the leader."""

    name = "Swarm"
    survives = True

    def prepare(self, cluster: Cluster) -> None:
        leader, *others = cluster.hosts
        self._enter(leader, "/swarm/init", {})
        tokens = leader.engine.ask("GET", "/swarm")["JoinTokens"]
        for position, host in enumerate(others, start=1):
            token = tokens["Manager" if position < MANAGERS else "Worker"]
            self._enter(
                host, "/swarm/join", {"JoinToken": token, "RemoteAddrs": [f"{address(leader.number)}:{SWARM_PORT}"]}
            )

        def ready() -> bool:
            nodes = leader.engine.ask("GET", "/nodes")
            return len(nodes) == len(cluster.hosts) and all(node["Status"]["State"] == "ready" for node in nodes)

        cluster.eventually(ready, READY_TIMEOUT_S, "all Swarm nodes are ready")

    def _enter(self, host: Host, target: str, more: dict[str, object]) -> None:
        own = f"{address(host.number)}:{SWARM_PORT}"
        host.engine.ask("POST", target, {"ListenAddr": own, "AdvertiseAddr": own, **more})

    def deploy(self, cluster: Cluster, count: int, network: str, name: str = "benchmark") -> float:
        # A host that was cut off keeps the overlay of an earlier trial, so the name cannot be used again.
        target = f"overlay-{time.monotonic_ns()}" if network == PRIVATE else network
        task = {"ContainerSpec": {"Image": IMAGE, "Command": list(COMMAND)}, "Networks": [{"Target": target}]}
        service = {"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": count}}}
        begin = time.monotonic()
        if network == PRIVATE:
            cluster.hosts[0].engine.ask("POST", "/networks/create", {"Name": target, "Driver": "overlay"})
            service["EndpointSpec"] = {"Mode": "dnsrr"}  # Virtual IPs need IPVS, which not every kernel has.
        cluster.hosts[0].engine.ask("POST", "/services/create", service)
        return begin

    def deploy_file(self, cluster: Cluster, file: Mapping[str, Any], *, detach: bool) -> None:
        unnamed = json.dumps({"services": file["services"]})  # Swarm takes the name only as an argument.
        cluster.hosts[0].docker("stack", "deploy", "--compose-file", "-", file["name"], stdin=unnamed)

    def special(self, cluster: Cluster) -> Host:
        return cluster.hosts[0]

    def clear(self, cluster: Cluster) -> None:
        for host in reversed(cluster.hosts):  # the leader last
            try:
                host.engine.ask("POST", "/swarm/leave?force=1")
            except EngineError:
                self._delete_swarm_state(host)

    def _delete_swarm_state(self, host: Host) -> None:
        """Delete the Swarm state, which is the only way for a manager without a quorum to leave."""
        host.engine.stop()
        host.engine.forget_swarm()
        host.engine.start()


@dataclass
class Gary:
    """An agent on each host; the application is deployed at the first one."""

    release: Release = PRESENT
    name: str = "Gary"
    survives = True

    def prepare(self, cluster: Cluster) -> None:
        cluster.start_agents(len(cluster.hosts), release=self.release)

    def deploy(self, cluster: Cluster, count: int, network: str, name: str = "benchmark") -> float:
        service = {"image": IMAGE, "command": COMMAND, "stop_signal": "SIGKILL", "deploy": {"replicas": count}}
        service |= {} if network == PRIVATE else {"network_mode": network}
        spec = compose.load(cluster.write({"name": name, "services": {"web": service}}))
        body = json.dumps({"spec": to_json(spec), "dry_run": False, "replace": False}).encode()
        agent = cluster.hosts[0].agent
        begin = time.monotonic()
        status, answer = request(agent.socket, "POST", "/v1/deployments", body)
        if status != 200:
            raise RuntimeError(f"the deployment was refused: {status} {answer.decode(errors='replace')}")
        return begin

    def deploy_file(self, cluster: Cluster, file: Mapping[str, Any], *, detach: bool) -> None:
        cluster.deploy(cluster.hosts[0], file, *["--detach"] * detach)

    def special(self, cluster: Cluster) -> Host:
        return cluster.hosts[0]

    def clear(self, cluster: Cluster) -> None:
        """Nothing to do: ``Cluster.reset`` removes everything."""
