"""The orchestrators under test: how each one deploys the application, and what it says about it."""

from __future__ import annotations

import http.client
import itertools
import json
import re
import time
from collections.abc import Iterator, Mapping
from typing import Any

from tests.benchmarks import contestants
from tests.chaos import application
from tests.chaos.application import IMAGE, NAME, PORT
from tests.chaos.recording import ADDRESS, ORDERS, PAGES, ROUTES
from tests.engines.agents import AgentError, GaryCommandError
from tests.engines.engines import EngineError
from tests.engines.floating import holders
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import TUNNEL_PORT
from tests.engines.releases import Release

DEPLOY_TIMEOUT_S = 300.0
COPIES = 2
NO_ANSWER = "no answer"
UNREACHABLE = (AgentError, EngineError, OSError, http.client.HTTPException, AssertionError)
"""The errors of a question to a broken host. A machine asserts that it is on."""


class Gary:
    """Gary with its default settings, and the whole application. Clients use the address ``floating``, if it is set."""

    tunnel_port = TUNNEL_PORT
    stateless_labels = tuple(f"gary.slot={service}/{index}" for service in ("web", "pages") for index in (1, 2))
    all_labels = ("gary.slot",)

    def __init__(self, cluster: Cluster, release: Release, floating: str, applications: int) -> None:
        self._numbers = range(1, applications + 1)
        self.routes = (*ROUTES, *(f"{ORDERS}-{number}" for number in self._numbers[1:]))
        self.floating = floating
        self.cluster = cluster
        self.hosts = cluster.hosts
        self._release = release
        self._voters = 5 if len(self.hosts) >= 5 and _has_five_voters(release) else 3
        self._version = 0

    def install(self) -> None:
        images = application.images()

        def prepare(host: Host) -> None:
            host.agent.detects_address = True
            _fill_buffers(host)
            for name, archive in images.items():
                host.engine.import_image(archive, name)
            # Otherwise the agent's first fsync waits for the images.
            host.machine.run(["sync", "--file-system", str(host.engine.data)], timeout_s=DEPLOY_TIMEOUT_S)

        in_parallel(prepare, self.hosts)
        self.cluster.start_agents(len(self.hosts), release=self._release)
        for number in self._numbers:
            try:
                if number == 1:
                    self.deploy(self.hosts[0])
                else:
                    self._deploy(self.hosts[0], application.further_file(number, self.floating))
            except GaryCommandError as error:
                # On a loaded machine the command can give up while the agents go on. The caller waits for them.
                if json.loads(error.output or "{}").get("error", {}).get("code") != "timeout":
                    raise

    def deploy(self, host: Host) -> None:
        self._version += 1
        self._deploy(host, application.compose_file(self._version, self.floating))

    def _deploy(self, host: Host, file: Mapping[str, Any]) -> None:
        host.agent.gary("deploy", str(self.cluster.write(file)), timeout_s=DEPLOY_TIMEOUT_S)

    def boot(self, host: Host) -> None:
        host.boot()
        _fill_buffers(host)

    def shut_down(self, host: Host) -> None:
        host.agent.stop(is_host_shutting_down=True)
        host.engine.stop()

    def state(self, host: Host) -> str:
        """Return the state that ``gary ps`` shows on ``host``."""
        try:
            rows = host.agent.ask("/v1/deployments")["deployments"]
        except UNREACHABLE:
            return NO_ANSWER
        return next((each["state"] for each in rows if each["name"] == NAME), NO_ANSWER)

    def advises_promotion(self, host: Host) -> bool:
        """Whether ``gary status`` on ``host`` tells the user to promote a copy of the database."""
        try:
            waiting = self.database(host)["waiting"]
        except UNREACHABLE:
            return False
        return bool(waiting and waiting["needs_operator"])

    def status(self, host: Host, number: int = 1) -> Any:
        return host.agent.ask(f"/v1/deployments/{application.name_of(number)}")

    def database(self, host: Host) -> Any:
        """Return the database's group, as ``host`` describes it. Raises ``AgentError``."""
        for group in self.status(host).get("replication", ()):
            if "db/1" in group["slots"]:
                return group
        raise AgentError(f"{host} does not list the database's copies")

    def has_copies_since(self, home: Host, at: float) -> bool:
        """Whether all copies of the database have what was written until ``at``."""
        elapsed_s = time.time() - at
        ages_s = [copy["age_s"] for copy in self.database(home)["copies"]]
        return len(ages_s) >= COPIES and all(age_s is not None and age_s + 1 < elapsed_s for age_s in ages_s)

    def databases(self) -> set[tuple[str, str, str]]:
        """Return the name, container and start time of each database whose process exists, even if it is paused."""
        found = set()
        for host in self.hosts:
            for each in host.engine.containers("gary.slot=db/1", running=False):
                state = host.engine.ask("GET", f"/containers/{each.id}/json")["State"]
                if state["Running"]:
                    found.add((f"{each.name} on {host}", each.id, state["StartedAt"]))
        return found

    def deaths(self) -> int:
        """Return how often the agents have logged that a node is dead."""
        return sum(len(re.findall(rb"node \S+ is dead", host.agent.log.read_bytes())) for host in self.hosts)

    def placement(self) -> dict[str, list[str]]:
        """Return the services of each host, and ``address`` for the one that has the floating address."""
        found: dict[str, list[str]] = {host.name: [] for host in self.hosts}
        for number in self._numbers:
            for slot in self.status(next(host for host in self.hosts if host.is_on), number)["slots"]:
                if slot["node_name"] in found:
                    found[slot["node_name"]].append(slot["service"] + f"-{number}" * (number > 1))
        for host in holders(self.hosts, self.floating) if self.floating else ():
            found[host.name].append(ADDRESS)
        return found

    def host_of(self, service: str) -> Host:
        """Return a running host that has ``service``. Raises ``AgentError``."""
        placement = self.placement()
        for host in self.hosts:
            if host.is_on and service in placement[host.name]:
                return host
        raise AgentError(f"no running host has {service}: {placement}")

    def unsettled(self) -> Iterator[str]:
        """Yield the reasons why the cluster is not ready for another fault."""
        for host, number in itertools.product(self.hosts, self._numbers):
            status = self.status(host, number)
            if status["state"] != "whole":
                yield f"{host} says that {status['name']} is {status['state']}"
            for group in status["replication"]:
                copies = [each for each in group["copies"] if each["is_reachable"] and each["age_s"] is not None]
                if sum(not each["is_late"] and not each["problem"] for each in copies) < COPIES:
                    yield f"{group['name']} of {status['name']} lacks a copy"
                if group["mode"] != "heal" and len(group["voters"]) < self._voters:
                    yield f"{group['name']} of {status['name']} lacks a voter"


def _fill_buffers(host: Host) -> None:
    """Make TCP fill a slow link's buffer, as Debian's default does and BBR does not. A namespace may choose Reno."""
    host.machine.run(["sysctl", "net.ipv4.tcp_congestion_control=reno"])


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

    def advises_promotion(self, host: Host) -> bool:
        return False

    def databases(self) -> set[tuple[str, str, str]]:
        return set()

    def deaths(self) -> int:
        """Return 0, because no fault that applies to Swarm counts deaths."""
        return 0

    def placement(self) -> dict[str, list[str]]:
        return {host.name: [PAGES for _ in host.engine.containers(*self.all_labels)] for host in self.hosts}

    def unsettled(self) -> Iterator[str]:
        for host in self.hosts:
            if (state := self.state(host)) != "whole":
                yield f"{host} says {state}"


System = Gary | Swarm


def _has_five_voters(release: Release) -> bool:
    """Early commits have three. The source tells, because any commit can be tested, whatever its version."""
    return any("VOTERS_MAX" in path.read_text() for path in (release.directory / "gary").rglob("choices.py"))
