"""After all faults: containers find those of their own application by name, and nobody else's."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from gary.core.effects import CreateContainer, Effect, StartContainer
from gary.network.base import default_host_name
from gary.network.memory import MemoryNetwork
from gary.runtime.base import Attachment, Container, ContainerState, StartRequest
from simulations.checkers.base import Checker
from simulations.checkers.membership import staying
from simulations.cluster import Cluster
from simulations.host import Host


@dataclass(frozen=True, slots=True)
class _Connected:
    """A container that runs, and the request that it was made by: it has the addresses of that for as long as it is
    there.
    """

    host: MemoryNetwork
    container: Container
    request: StartRequest
    is_released: bool
    """Its host runs a released Gary, which may not know all of today's names."""

    @property
    def places(self) -> Mapping[str, Attachment]:
        """Its place in each network, by the network's id."""
        return {place.network: place for place in self.request.attachments}

    @property
    def title(self) -> str:
        return f"{self.request.labels.slot} of {self.request.application}"

    @property
    def service(self) -> str:
        return self.request.service.name

    @property
    def name(self) -> str:
        """What this container alone is called."""
        return f"{self.service}.{self.request.index}"

    @property
    def host_name(self) -> str:
        """What ``hostname`` prints in it."""
        return (self.request.service.hostname or default_host_name(self.request.name)).lower()

    def reaches(self, target: str) -> str:
        """The address of the container that answers when this one connects to ``target``; empty: none does."""
        for place in self.request.attachments:
            if IPv4Address(target) in IPv4Network(place.addresses):
                return self.host.reaches(place.address, target)
        return ""

    def resolves(self, name: str) -> Sequence[str]:
        """Its engine asks the router of the first network for names."""
        return self.host.names(self.request.attachments[0].address, name)


class Connections(Checker):
    """It judges only clusters whose hosts have private networks."""

    name = "connections"
    about = "containers reach all of their application by name in a network of both, nobody else, and share no address"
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
        for one in connected:
            by_application.setdefault(one.container.labels.deployment, []).append(one)
        for id, fellows in by_application.items():
            strangers = [one for other, others in by_application.items() if other != id for one in others]
            for one in fellows:
                yield from _unreached(one, fellows)
                yield from _known(one, fellows, strangers)

    def _connected(self, cluster: Cluster) -> Iterator[_Connected]:
        for host in staying(cluster):
            for container in host.engine.present(cluster.clock.now):
                request = self._requests.get((host.name, container.name))
                is_there = request is not None and request.attachments and container.state is ContainerState.RUNNING
                if is_there and request is not None and host.private_network is not None:
                    yield _Connected(host.private_network, container, request, bool(host.release))


def _shared_addresses(connected: Sequence[_Connected]) -> Iterator[str]:
    owners: dict[tuple[str, str], _Connected] = {}
    for one in connected:
        for network, place in one.places.items():
            other = owners.setdefault((network, place.address), one)
            if other is not one:
                yield f"{one.title} and {other.title} have the same address {place.address}"


def _unreached(one: _Connected, fellows: Sequence[_Connected]) -> Iterator[str]:
    """Of whom ``one`` shares a network with, who does not answer to the names that it has."""
    for other in fellows:
        own = {place.address for network, place in other.places.items() if network in one.places}
        if own and own.isdisjoint(map(one.reaches, one.resolves(other.name))):
            yield f"{one.title} does not reach {other.title} by its name"
        if own and not any(map(one.reaches, one.resolves(other.service))):
            yield f"{one.title} reaches nobody as {other.service}"
        if own and not one.is_released and not any(map(one.reaches, one.resolves(other.host_name))):
            yield f"{one.title} reaches nobody by the hostname of {other.title}"
    addresses = {place.address for place in one.request.attachments}
    if not one.is_released and addresses.isdisjoint(one.resolves(one.service)[:1]):
        yield f"{one.title} does not get its own address first as {one.service}"
    # A container always finds itself. Without this a lone service's virtual address could lead nowhere unnoticed.
    network = one.host.network_of(one.request.attachments[0].address)
    if network is None or not any(map(one.reaches, dict(network.names).get(one.service, ()))):
        yield f"the address of {one.service} leads nowhere from {one.title}"


def _known(one: _Connected, fellows: Sequence[_Connected], strangers: Sequence[_Connected]) -> Iterator[str]:
    """Who is in no network of ``one``, and can be found from there all the same."""
    near = {other.service for other in fellows if one.places.keys() & other.places.keys()}
    for other in (*fellows, *strangers):
        if other.service not in near and one.resolves(other.name):
            yield f"{one.title} knows the name of {other.title}"
    for stranger in strangers:
        if one.places.keys() & stranger.places.keys():
            yield f"{one.title} is in a network of {stranger.title}"
