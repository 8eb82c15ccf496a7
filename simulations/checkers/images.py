"""Images get to the members that need them, and to nobody else."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from gary.core.deployments.state import PromiseState, State
from gary.identity import DeploymentId, Slot, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec import Origin, Service, Spec
from gary.transfer.base import Blob, Image
from simulations.checkers.base import Checker
from simulations.checkers.convergence import held
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.membership import staying
from simulations.cluster import Cluster
from simulations.content.placeholders import blobs_of
from simulations.host import Host

WANT_S_MAX: Final = 45.0


class Supply(Checker):
    """The time counts in which a slot runs nowhere, who has promised it gets no byte of its image, and a fellow has
    that. It does not count while anything is wrong with one of the two hosts, or between them.
    """

    name = "supply"
    about = "no slot stays empty for want of an image that a live member within reach has"

    def __init__(self) -> None:
        super().__init__()
        self._looked_at: float | None = None
        self._wanting_s: dict[tuple[DeploymentId, Slot], float] = {}
        self._stored: dict[tuple[Host, DeploymentId, str], int] = {}

    def look(self, cluster: Cluster) -> None:
        now = cluster.clock.now
        passed_s, self._looked_at = 0.0 if self._looked_at is None else now - self._looked_at, now
        if not cluster.couriers.is_used:
            return
        running = {(one.labels.deployment, one.labels.slot) for _, one in _running(cluster, cluster.hosts)}
        self._wanting_s = {key: for_s for key, for_s in self._wanting_s.items() if key not in running}
        for key, said in dict(self._wants(cluster)).items():
            before_s = self._wanting_s.get(key, 0.0)
            self._wanting_s[key] = before_s + passed_s
            if key not in running and before_s < WANT_S_MAX <= before_s + passed_s:
                self.found(cluster, said)

    def _wants(self, cluster: Cluster) -> Iterator[tuple[tuple[DeploymentId, Slot], str]]:
        for id, members in _members(cluster).items():
            for host, state in members.items():
                for slot, blob in _lacking(cluster, host, state):
                    having = (one for one in members if one.holdings.has(id, blob) and one.node in state.members)
                    source = next((one for one in having if _can_serve(cluster, one, host)), None)
                    if source is not None and not self._has_got_more(host, id, blob):
                        waits = f"{slot} of {state.name} has waited {WANT_S_MAX:g} s on {host.name}"
                        yield (id, slot), f"{waits} for an image that {source.name} has"

    def _has_got_more(self, host: Host, id: DeploymentId, blob: Blob) -> bool:
        before = self._stored.get((host, id, blob.digest), 0)
        stored = self._stored[host, id, blob.digest] = host.holdings.stored.get((id, blob.digest), 0)
        return stored > before


class SameImage(Checker):
    """Where a tag means two images and nothing is pinned, as beside agents of 0.1, that is found as well."""

    name = "same image"
    about = "all replicas of a service run the same image, the one that was pinned"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for id, spec, members in _deployed(cluster):
            first: dict[tuple[str, str], str] = {}
            for host, container in _running(cluster, members):
                slot, runs = container.labels.slot, host.holdings.runs.get(container.id)
                service = spec.service(service_of(slot))
                if container.labels.deployment != id or service is None or runs is None:
                    continue
                pinned = _blob(cluster, service, host.platform)
                if runs != (pinned.digest if pinned else first.setdefault((service.name, host.platform), runs)):
                    than = "was pinned" if pinned else "other replicas do"
                    yield f"{slot} of {spec.name} runs another image on {host.name} than {than}"


class Copies(Checker):
    name = "copies"
    about = "as many members as resilience says have each large file, and each image that is not public"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for spec, name, count, members in _copies(cluster):
            if count < min(spec.resilience, members):
                yield f"{count} of the {members} members of {spec.name} have {name}"


class ContentScope(Checker):
    """What an operator has brought to a host for a deploy that then failed may stay there for the next attempt."""

    name = "content scope"
    about = "only nodes that a member has named get a deployment's content, and only members keep it"

    def __init__(self, cluster: Cluster, books: DiskRecords) -> None:
        super().__init__()
        self._cluster = cluster
        self._books = books
        self._got: set[tuple[Host, DeploymentId, str]] = set()
        cluster.couriers.watch(self._gets)

    def _gets(self, sender: Host, host: Host, id: DeploymentId, blob: Blob) -> None:
        if (host, id, blob.digest) not in self._got:
            self._got.add((host, id, blob.digest))
            self._books.name_members(sender, id)
            if host.node not in self._books.named.get(id, ()):
                said = f"{sender.name} sends content of {id[:6]} to {host.name}, whom no member has named"
                self.found(self._cluster, said)

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for host in staying(cluster):
            assert host.agent is not None
            for id, digest in host.holdings.stored:
                if id not in host.agent.deployments and (host, id, digest) in self._got:
                    yield f"{host.name} keeps content of {id[:6]}, and is no member"


def without_images(cluster: Cluster) -> list[Spec]:
    """The deployments with an image or a file that no member has or can pull: only an operator can bring it."""
    lost = {spec.name for spec, _, count, _ in _copies(cluster) if not count}
    private = {name for name, pin in cluster.registry.tags.items() if pin.origin is Origin.PRIVATE}
    return [
        spec
        for _, spec, _ in _deployed(cluster)
        if spec.name in lost or any(service.pin is None and service.image in private for service in spec.services)
    ]


def _copies(cluster: Cluster) -> Iterator[tuple[Spec, str, int, int]]:
    """For each blob, and each variant of an image that is not public: how many have it, of how many members."""
    for id, spec, members in _deployed(cluster):
        for blob in blobs_of(spec):
            yield spec, "a large file", sum(host.holdings.has(id, blob) for host in members), len(members)
        for name, pin in {service.image: service.pin for service in spec.services}.items():
            for variant in pin.variants if pin is not None and pin.origin is not Origin.PUBLIC else ():
                count = sum(host.holdings.has(id, Blob(variant.id, variant.size_bytes)) for host in members)
                yield spec, f"{name} for {variant.platform}", count, len(members)


def _members(cluster: Cluster) -> dict[DeploymentId, dict[Host, State]]:
    hosts = {host.name: host for host in cluster.hosts}
    return {id: {hosts[name]: state for name, state in states.items()} for id, states in held(cluster).items()}


def _deployed(cluster: Cluster) -> Iterator[tuple[DeploymentId, Spec, list[Host]]]:
    for id, members in _members(cluster).items():
        spec = next(iter(members.values())).spec
        if spec is not None:
            yield id, spec, list(members)


def _running(cluster: Cluster, hosts: Sequence[Host]) -> Iterator[tuple[Host, Container]]:
    now = cluster.clock.now
    return ((host, one) for host in hosts for one in host.engine.present(now) if one.state is ContainerState.RUNNING)


def _blob(cluster: Cluster, service: Service, platform: str) -> Blob | None:
    return None if service.pin is None else cluster.registry.identify(Image(service.image, service.pin, platform))


def _lacking(cluster: Cluster, host: Host, state: State) -> Iterator[tuple[Slot, Blob]]:
    """The images that ``host`` needs for its promises and has not loaded, each with one of the slots."""
    lacking: dict[Blob, Slot] = {}
    for promise in state.promises_of(host.node):
        spec = state.specs.get(promise.generation)
        service = None if spec is None else spec.service(service_of(promise.slot))
        blob = None if service is None else _blob(cluster, service, host.platform)
        if blob and promise.state is not PromiseState.WITHDRAWN and blob.digest not in host.holdings.loaded:
            lacking.setdefault(blob, promise.slot)
    return ((slot, blob) for blob, slot in lacking.items())


def _can_serve(cluster: Cluster, source: Host, host: Host) -> bool:
    return not source.holdings.damages and all(
        _is_well(one)
        and one.agent is not None
        and other.node in one.agent.alive
        and not cluster.network.reaches(one.address, other.address)
        for one, other in ((source, host), (host, source))
    )


def _is_well(host: Host) -> bool:
    has_bad_engine = host.engine.is_down or host.engine_hangs or host.timing.engine_late_s
    return not (has_bad_engine or host.stands_still or host.late_s or host.storage.failing)
