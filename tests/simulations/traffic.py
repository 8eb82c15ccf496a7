"""Track where the traffic of simulated containers is routed, and when the containers get their stop signal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from gary.core.io.effects import CreateContainer, Effect, StartContainer, StopContainer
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
        return {attachment.address for attachment in self.request.attachments}

    def resolves(self, name: str) -> Sequence[str]:
        assert self.host.private_network is not None
        return self.host.private_network.names(self.request.attachments[0].address, name)

    def reaches(self, name: str) -> set[str]:
        """Return the addresses of the containers that this container reaches under ``name``."""
        network = self.host.private_network
        assert network is not None
        return {network.reaches(own, target) for own in self.addresses for target in self.resolves(name)} - {""}


@dataclass(frozen=True)
class Signal:
    """A stop signal to a running container.

    ``routed_by`` lists the hosts that still route traffic to it, and ``beside`` the other slots that are running.
    """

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
        for running in self.running():
            if (
                isinstance(effect, StopContainer)
                and running.host is host
                and running.container.id == effect.container_id
            ):
                beside = [other.slot for other in self.running() if other != running]
                self.signals.append(Signal(running.slot, cluster.clock.now, self.routed_by(running), beside))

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

    def runs(self, running: Running) -> bool:
        return any(
            other.host is running.host and other.container.id == running.container.id for other in self.running()
        )

    def routed_by(self, running: Running) -> list[str]:
        """Return the live hosts on which a service address, DNS name or ingress port leads to the container."""
        service = running.request.service.name
        return [host.name for host in self.cluster.live() if running.addresses & _targets(host, service)]

    def deploy(self, spec: Spec) -> None:
        assert self.cluster.deploy(self.cluster.live()[0], spec).error is None


def _targets(host: Host, service: str) -> set[str]:
    assert host.private_network is not None
    found: set[str] = set()
    for network in host.private_network.applied.networks:
        found.update(*(route.replicas for route in network.virtual), *(route.replicas for route in network.ingress))
        found.update(*(addresses for name, addresses in network.names if name in (service, f"tasks.{service}")))
    return found


def traffic_of(*specs: Spec, hosts: int = 3, stop_s: float = 0.1) -> Traffic:
    """Start a cluster that has the shared network ``EDGE`` and runs ``specs``. Containers take ``stop_s`` to exit."""
    traffic = Traffic(cluster_of(hosts, 1, has_private_networks=True))
    traffic.cluster.watch(traffic)
    for host in traffic.cluster.hosts:
        host.timing.stop_s = (stop_s, stop_s)
    traffic.deploy(Spec("edge", (), networks=(Network(DEFAULT_NETWORK),)))
    traffic.cluster.run(1.5)
    for spec in specs:
        settled(traffic.cluster, spec)
    return traffic
