"""A simulated cluster with an application that has a floating address, and a client that knows only that address."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from gary.model.identity import service_of
from gary.spec import Port, Service, Spec
from simulations.checkers.floating_addresses import AddressHolders, serves
from simulations.faults.base import Fault, FaultContext, Undo
from simulations.host import Host
from tests.simulations.support import Safely, cluster_of, is_whole, settled

ADDRESS = "192.168.1.50"
SUBNETS = ("192.168.1.0/24",)
STEP_S = 0.05


def service(name: str = "web", replicas: int = 2, port: int = 80, **settings: Any) -> Service:
    defaults = {"image": "img", "ports": (Port(80, host=port),), "floating_addresses": (ADDRESS,)}
    return Service(name, replicas=replicas, **{**defaults, **settings})


def shop(*services: Service) -> Spec:
    return Spec("shop", services or (service(),))


class Site:
    """A cluster with the safety checkers. Nothing is deployed at first."""

    def __init__(self, count: int = 3, seed: int = 1, *, address: str = ADDRESS, **options: Any) -> None:
        self.cluster = cluster_of(count, seed, **{"subnets": SUBNETS, **options})
        self.address = address
        self.spec = shop()
        self._safely = Safely(b"shop", address.encode())
        self.cluster.watch(self._safely)

    def deploy(self, *services: Service) -> Host:
        """Deploy the application ``shop``, wait until it is whole, and return the holder of the address."""
        self.spec = shop(*services)
        settled(self.cluster, self.spec, self.cluster.live()[0])
        return self.settle()

    def submit(self, *services: Service) -> None:
        self.spec = shop(*services)
        reply = self.cluster.deploy(self.cluster.live()[0], self.spec)
        assert reply.error is None, reply.error

    def run(self, operation: str, **arguments: Any) -> Any:
        return self.cluster.answer(self.cluster.live()[0], operation, {"app": "shop", **arguments})

    def inject(self, fault: Fault, *hosts: Host) -> Undo:
        undo = fault.inject(cast("FaultContext", SimpleNamespace(cluster=self.cluster)), hosts)
        assert undo is not None
        return undo

    def others(self, *hosts: Host) -> list[Host]:
        return [host for host in self.cluster.hosts if host not in hosts]

    def hosts_of(self, name: str = "web") -> list[Host]:
        running = {host for slot, hosts in self.cluster.running().items() if service_of(slot) == name for host in hosts}
        return [host for host in self.cluster.hosts if host.name in running]

    def holders(self) -> list[Host]:
        return self.cluster.lan.holders(self.address)

    def server(self) -> Host | None:
        """Return the host that would serve a client now, for all services of the address."""
        cluster = self.cluster
        users = [each for each in self.spec.services if self.address in each.floating_addresses]
        is_claimed = users[0].address_claim
        host = cluster.provider.records.get(self.address) if is_claimed else cluster.lan.reached(self.address)
        if host is None or (self.address == ADDRESS and host not in self.holders()):
            return None
        ids = {c.labels.deployment for each in cluster.hosts for c in each.engine.present(cluster.clock.now)}
        return host if any(all(serves(cluster, host, id, each) for each in users) for id in ids) else None

    def wait(self, condition: Callable[[], object], within_s: float) -> None:
        assert self.cluster.run_until(lambda: bool(condition()), within_s, STEP_S)

    def until_served(self, within_s: float, but: Host | None = None) -> Host:
        self.wait(lambda: self.server() not in (None, but), within_s)
        return cast("Host", self.server())

    def servers_during(self, seconds: float) -> list[Host | None]:
        """Run for ``seconds``, and return the hosts that served the client in turn. None stands for an outage."""
        found = [self.server()]
        for _ in range(round(seconds / STEP_S)):
            self.cluster.run(STEP_S)
            if (server := self.server()) is not found[-1]:
                found.append(server)
        return found

    def settle(self, within_s: float = 30.0) -> Host:
        """Wait until the application is whole and the checkers are content, and return the holder."""
        cluster = self.cluster
        cluster.run_until(lambda: not self.violations() and is_whole(cluster, cluster.live()[0]), within_s, 0.5)
        found = self.violations(), self.problems(), self.run("status")["state"]
        assert found == ([], [], "whole"), found
        return self.until_served(0.0)

    def violations(self) -> list[str]:
        return [*self._safely.violations, *AddressHolders().judge(self.cluster)]

    def problems(self) -> list[str]:
        return [problem["cause"] for problem in self.run("status")["problems"]]

    def changes(self) -> int:
        """Return the size of the largest document."""
        held = (each for host in self.cluster.hosts if host.agent for each in host.agent.deployments.values())
        return max(each.document.replica.change_count for each in held)
