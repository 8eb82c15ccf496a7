"""Where the traffic of simulated containers goes, and when containers are told to stop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from gary.core.effects import CreateContainer, Effect, StartContainer, StopContainer
from gary.runtime.base import Container, ContainerState, StartRequest
from gary.spec import DEFAULT_NETWORK, Network, Spec
from gary.storage.base import Write
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import cluster_of, settled

EDGE = Network("edge", external_name="edge")


@dataclass(frozen=True)
class Running:
    host: Host
    container: Container
    request: StartRequest

    @property
    def slot(self) -> str:
        return self.container.labels.slot

    @property
    def addresses(self) -> set[str]:
        return {place.address for place in self.request.attachments}

    def resolves(self, name: str) -> Sequence[str]:
        assert self.host.private_network is not None
        return self.host.private_network.names(self.request.attachments[0].address, name)

    def reaches(self, name: str) -> set[str]:
        """The addresses of the containers that answer."""
        network = self.host.private_network
        assert network is not None
        return {network.reaches(own, target) for own in self.addresses for target in self.resolves(name)} - {""}


@dataclass(frozen=True)
class Signal:
    """A running container is told to stop. ``routed_by``: the hosts that still lead to it. ``beside``: what runs."""

    slot: str
    at_s: float
    routed_by: list[str]
    beside: list[str]


@dataclass
class Traffic:
    cluster: Cluster
    signals: list[Signal] = field(default_factory=list)
    _requests: dict[tuple[str, str], StartRequest] = field(default_factory=dict)
    watches = (CreateContainer, StartContainer, StopContainer)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, CreateContainer | StartContainer):
            self._requests[host.name, effect.request.name] = effect.request
        for one in self.running():
            if isinstance(effect, StopContainer) and one.host is host and one.container.id == effect.container_id:
                beside = [other.slot for other in self.running() if other != one]
                self.signals.append(Signal(one.slot, cluster.clock.now, self.routed_by(one), beside))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass

    def running(self, slot: str = "") -> Iterator[Running]:
        for host in self.cluster.hosts:
            for container in host.engine.present(self.cluster.clock.now):
                if container.state is ContainerState.RUNNING and slot in ("", container.labels.slot):
                    yield Running(host, container, self._requests[host.name, container.name])

    def one(self, slot: str) -> Running:
        (found,) = self.running(slot)
        return found

    def runs(self, one: Running) -> bool:
        return any(other.host is one.host and other.container.id == one.container.id for other in self.running())

    def routed_by(self, one: Running) -> list[str]:
        """The live hosts on which a service address, a service's name or an ingress port leads to that container."""
        service = one.request.service.name
        return [host.name for host in self.cluster.live() if one.addresses & _targets(host, service)]

    def deploy(self, spec: Spec) -> None:
        assert self.cluster.deploy(self.cluster.live()[0], spec).error is None


def _targets(host: Host, service: str) -> set[str]:
    assert host.private_network is not None
    found: set[str] = set()
    for network in host.private_network.applied.networks:
        found.update(*(one.replicas for one in network.virtual), *(one.replicas for one in network.ingress))
        found.update(*(addresses for name, addresses in network.names if name in (service, f"tasks.{service}")))
    return found


def traffic_of(*specs: Spec, hosts: int = 3, stop_s: float = 0.1) -> Traffic:
    """A cluster that has the shared network ``EDGE`` and runs ``specs``. Containers take ``stop_s`` to exit."""
    traffic = Traffic(cluster_of(hosts, 1, has_private_networks=True))
    traffic.cluster.watch(traffic)
    for host in traffic.cluster.hosts:
        host.timing.stop_s = (stop_s, stop_s)
    traffic.deploy(Spec("edge", (), networks=(Network(DEFAULT_NETWORK),)))
    traffic.cluster.run(1.5)
    for spec in specs:
        settled(traffic.cluster, spec)
    return traffic
