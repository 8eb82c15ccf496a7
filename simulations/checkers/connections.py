"""Check that containers can reach their own application's containers by DNS name, and no other application's."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from gary.core.io.effects import CreateContainer, Effect, StartContainer
from gary.network.memory import MemoryNetwork
from gary.runtime.base import Attachment, Container, ContainerState, StartRequest
from simulations.checkers.base import Checker
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class _Connected:
    """A running container and the request that created it, which fixes its IP addresses for its lifetime."""

    host: MemoryNetwork
    container: Container
    request: StartRequest

    @property
    def places(self) -> Mapping[str, Attachment]:
        """Return the container's network attachments, keyed by network ID."""
        return {attachment.network: attachment for attachment in self.request.attachments}

    @property
    def title(self) -> str:
        return f"{self.request.labels.slot} of {self.request.application}"

    @property
    def service(self) -> str:
        return self.request.service.name

    @property
    def name(self) -> str:
        """Return the DNS name of this particular container, such as ``web.1``."""
        return f"{self.service}.{self.request.index}"

    @property
    def host_name(self) -> str:
        """Return the hostname inside the container."""
        return self.container.hostname.lower()

    def reaches(self, target: str) -> str:
        """Return the address of the container that accepts a connection to ``target``, or an empty string."""
        for attachment in self.request.attachments:
            if IPv4Address(target) in IPv4Network(attachment.addresses):
                return self.host.reaches(attachment.address, target)
        return ""

    def resolves(self, name: str) -> Sequence[str]:
        """Resolve a DNS name as the container would, through the gateway of its first network."""
        return self.host.names(self.request.attachments[0].address, name)


class Connections(Checker):
    """Checks DNS and connectivity between containers. Clusters without private networks are skipped."""

    name = "connections"
    about = "containers have unique addresses, and reach by name only their application's containers on shared networks"
    watches = (CreateContainer, StartContainer)

    def __init__(self) -> None:
        super().__init__()
        self._requests: dict[tuple[str, str], StartRequest] = {}

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, CreateContainer | StartContainer)
        name = effect.request.name
        if all(container.name != name for container in host.engine.present(cluster.clock.now)):
            self._requests[host.name, name] = effect.request

    def judge(self, cluster: Cluster) -> Iterator[str]:
        if cluster.wire is None:
            return
        connected = list(self._connected(cluster))
        yield from _shared_addresses(connected)
        by_application: dict[str, list[_Connected]] = {}
        for running in connected:
            by_application.setdefault(running.container.labels.deployment, []).append(running)
        for id, same_app in by_application.items():
            other_apps = [foreign for other, others in by_application.items() if other != id for foreign in others]
            for source in same_app:
                yield from _reachability_violations(source, same_app)
                yield from _isolation_violations(source, same_app, other_apps)

    def _connected(self, cluster: Cluster) -> Iterator[_Connected]:
        for host in active_hosts(cluster):
            for container in host.engine.present(cluster.clock.now):
                request = self._requests.get((host.name, container.name))
                is_there = request is not None and request.attachments and container.state is ContainerState.RUNNING
                if is_there and request is not None and host.private_network is not None:
                    yield _Connected(host.private_network, container, request)


def _shared_addresses(connected: Sequence[_Connected]) -> Iterator[str]:
    owners: dict[tuple[str, str], _Connected] = {}
    for source in connected:
        for network, attachment in source.places.items():
            other = owners.setdefault((network, attachment.address), source)
            if other is not source:
                yield f"{source.title} and {other.title} have the same address {attachment.address}"


def _reachability_violations(source: _Connected, same_app: Sequence[_Connected]) -> Iterator[str]:
    """Yield a violation for each container on a network of ``source`` that it cannot reach by DNS name."""
    for other in same_app:
        own = {attachment.address for network, attachment in other.places.items() if network in source.places}
        if own and own.isdisjoint(map(source.reaches, source.resolves(other.name))):
            yield f"{source.title} cannot reach {other.title} by its DNS name"
        if own and not any(map(source.reaches, source.resolves(other.service))):
            yield f"{source.title} cannot reach any container by the service name {other.service}"
        if own and not any(map(source.reaches, source.resolves(other.host_name))):
            yield f"{source.title} cannot reach any container by the hostname of {other.title}"
    addresses = {attachment.address for attachment in source.request.attachments}
    if addresses.isdisjoint(source.resolves(source.service)[:1]):
        yield f"{source.title} does not get its own address first when it resolves {source.service}"
    # A container always finds itself, so a broken virtual IP of a single-replica service needs its own check.
    network = source.host.network_of(source.request.attachments[0].address)
    if network is None or not any(map(source.reaches, dict(network.names).get(source.service, ()))):
        yield f"{source.title} cannot reach the virtual IP of {source.service}"


def _isolation_violations(
    source: _Connected, same_app: Sequence[_Connected], other_apps: Sequence[_Connected]
) -> Iterator[str]:
    """Yield a violation for each container that should be isolated from ``source`` but is visible to it."""
    near = {other.service for other in same_app if source.places.keys() & other.places.keys()}
    for other in (*same_app, *other_apps):
        if other.service not in near and source.resolves(other.name):
            yield f"{source.title} can resolve the name of {other.title}, although they share no network"
    for foreign in other_apps:
        if source.places.keys() & foreign.places.keys():
            yield f"{source.title} shares a network with another application's container, {foreign.title}"
