"""The orchestrators under test: how each one deploys the application, and what it says about it."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from typing import Any

from tests.benchmarks import contestants
from tests.chaos import application
from tests.chaos.application import IMAGE, NAME, PORT
from tests.chaos.recording import ADDRESS, PAGES, ROUTES
from tests.engines.agents import AgentError, GaryCommandError
from tests.engines.engines import EngineError
from tests.engines.floating import holders
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import TUNNEL_PORT
from tests.engines.releases import Release

DEPLOY_TIMEOUT_S = 300.0
NO_ANSWER = "no answer"
UNREACHABLE = (AgentError, EngineError, OSError, http.client.HTTPException, AssertionError)
"""The errors of a question to a broken host. A machine asserts that it is on."""


class Gary:
    """Gary with its default settings, and the whole application. Clients use the address ``floating``, if it is set."""

    routes = ROUTES
    tunnel_port = TUNNEL_PORT
    stateless_labels = tuple(f"gary.slot={service}/{index}" for service in ("web", "pages") for index in (1, 2))
    all_labels = ("gary.slot",)

    def __init__(self, cluster: Cluster, release: Release, floating: str) -> None:
        self.floating = floating
        self.cluster = cluster
        self.hosts = cluster.hosts
        self._release = release
        self._version = 0

    def install(self) -> None:
        images = application.images()

        def prepare(host: Host) -> None:
            host.agent.detects_address = True
            for name, archive in images.items():
                host.engine.import_image(archive, name)
            # Otherwise the agent's first fsync waits for the images.
            host.machine.run(["sync", "--file-system", str(host.engine.data)], timeout_s=DEPLOY_TIMEOUT_S)

        in_parallel(prepare, self.hosts)
        self.cluster.start_agents(len(self.hosts), release=self._release)
        try:
            self.deploy(self.hosts[0])
        except GaryCommandError as error:
            # On a loaded machine the command can give up while the agents go on. The caller waits until they settle.
            if json.loads(error.output or "{}").get("error", {}).get("code") != "timeout":
                raise

    def deploy(self, host: Host) -> None:
        self._version += 1
        file = self.cluster.write(application.compose_file(self._version, self.floating))
        host.agent.gary("deploy", str(file), timeout_s=DEPLOY_TIMEOUT_S)

    def boot(self, host: Host) -> None:
        host.boot()

    def shut_down(self, host: Host) -> None:
        host.agent.stop(is_host_shutting_down=True)
        host.engine.stop()

    def state(self, host: Host) -> str:
        """Return the state that ``gary ps`` shows on ``host``."""
        try:
            return next((each["state"] for each in host.agent.ask("/v1/deployments")["deployments"]), NO_ANSWER)
        except UNREACHABLE:
            return NO_ANSWER

    def status(self, host: Host) -> Any:
        return host.agent.ask(f"/v1/deployments/{NAME}")

    def placement(self) -> dict[str, list[str]]:
        """Return the services of each host, and ``address`` for the one that has the floating address."""
        slots = self.status(self.hosts[0])["slots"]
        found = {
            host.name: [each["service"] for each in slots if each["node_name"] == host.name] for host in self.hosts
        }
        for host in holders(self.hosts, self.floating) if self.floating else ():
            found[host.name].append(ADDRESS)
        return found

    def unsettled(self) -> Iterator[str]:
        """Yield the reasons why the cluster is not ready for another fault."""
        for host in self.hosts:
            status = self.status(host)
            if status["state"] != "whole":
                yield f"{host} says {status['state']}"
            for group in status["replication"]:
                copies = [each for each in group["copies"] if each["is_reachable"] and each["age_s"] is not None]
                if sum(not each["is_late"] and not each["problem"] for each in copies) < len(self.hosts) - 1:
                    yield f"{group['name']} lacks a copy"
                if group["mode"] != "heal" and len(group["voters"]) < len(self.hosts):
                    yield f"{group['name']} lacks a voter"


class Swarm:
    """Docker Swarm with three managers, and the stateless services.

    Its routing mesh and virtual IPs need IPVS, which not every kernel has. So ``web`` runs on every host in place of
    the mesh, finds ``pages`` through DNS, and is spared when replicas crash.
    """

    routes = (PAGES,)
    floating = ""
    tunnel_port = 4789
    stateless_labels = all_labels = (f"com.docker.swarm.service.name={NAME}_pages",)

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.hosts = cluster.hosts
        self._version = 0

    def install(self) -> None:
        archive = application.images()[IMAGE]
        in_parallel(lambda host: host.engine.import_image(archive, IMAGE), self.hosts)
        contestants.Swarm().prepare(self.cluster)
        self.deploy(self.hosts[0])

    def deploy(self, host: Host) -> None:
        self._version += 1
        services = application.stateless_services(self._version)
        ports = [{"target": 80, "published": PORT, "mode": "host"}]
        services["web"] |= {"deploy": {"mode": "global"}, "ports": ports, "environment": {}}
        del services["web"]["healthcheck"]
        for service in services.values():
            service["deploy"]["endpoint_mode"] = "dnsrr"
        file = json.dumps({"services": services})
        host.docker("stack", "deploy", "--detach=false", "--resolve-image=never", "-c", "-", NAME, stdin=file)

    def boot(self, host: Host) -> None:
        host.power_on()

    def shut_down(self, host: Host) -> None:
        host.engine.stop()

    def state(self, host: Host) -> str:
        """Return ``whole`` if ``docker service ls`` on ``host`` shows all replicas as running."""
        try:
            counts = [each["ServiceStatus"] for each in host.engine.ask("GET", "/services?status=true")]
        except UNREACHABLE:
            return NO_ANSWER
        return "whole" if all(each["RunningTasks"] == each["DesiredTasks"] for each in counts) else "degraded"

    def placement(self) -> dict[str, list[str]]:
        return {host.name: [PAGES for _ in host.engine.containers(*self.all_labels)] for host in self.hosts}

    def unsettled(self) -> Iterator[str]:
        for host in self.hosts:
            if (state := self.state(host)) != "whole":
                yield f"{host} says {state}"


System = Gary | Swarm
