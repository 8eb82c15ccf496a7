"""Check that images reach the members of a deployment that need them, and no other nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, Slot, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec import Origin, Service, Spec
from gary.transfer.base import Blob, Image
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster
from simulations.content.placeholders import blobs_of
from simulations.host import Host

WANT_S_MAX: Final = 45.0


class ImageWait(Checker):
    """Checks that a slot does not wait too long for an image that another member has.

    Time counts while the slot runs nowhere and the node that promised to run it receives no bytes of the image. It does
    not count while a fault affects either host or the link between them.
    """

    name = "supply"
    about = "no slot stays down waiting for an image that a reachable member has"

    def __init__(self) -> None:
        super().__init__()
        self._looked_at: float | None = None
        self._waiting_s: dict[tuple[DeploymentId, Slot], float] = {}
        self._stored: dict[tuple[Host, DeploymentId, str], int] = {}

    def look(self, cluster: Cluster) -> None:
        now = cluster.clock.now
        passed_s, self._looked_at = 0.0 if self._looked_at is None else now - self._looked_at, now
        if not cluster.transfer_service.is_used:
            return
        running = {
            (container.labels.deployment, container.labels.slot) for _, container in _running(cluster, cluster.hosts)
        }
        self._waiting_s = {key: for_s for key, for_s in self._waiting_s.items() if key not in running}
        for key, message in dict(self._waiting_slots(cluster)).items():
            before_s = self._waiting_s.get(key, 0.0)
            self._waiting_s[key] = before_s + passed_s
            if key not in running and before_s < WANT_S_MAX <= before_s + passed_s:
                self.found(cluster, message)

    def _waiting_slots(self, cluster: Cluster) -> Iterator[tuple[tuple[DeploymentId, Slot], str]]:
        for id, members in _members(cluster).items():
            for host, state in members.items():
                for slot, blob in _lacking(cluster, host, state):
                    having = (
                        member
                        for member in members
                        if member.content_store.has(id, blob) and member.node in state.members
                    )
                    source = next((member for member in having if _can_serve(cluster, member, host)), None)
                    if source is not None and not self._has_got_more(host, id, blob):
                        waits = f"{slot} of {state.name} has waited {WANT_S_MAX:g} s on {host.name}"
                        yield (id, slot), f"{waits} for an image that {source.name} has"

    def _has_got_more(self, host: Host, id: DeploymentId, blob: Blob) -> bool:
        before = self._stored.get((host, id, blob.digest), 0)
        stored = self._stored[host, id, blob.digest] = host.content_store.stored.get((id, blob.digest), 0)
        return stored > before


class SameImage(Checker):
    """Checks that all replicas run the same image, even if it is not pinned."""

    name = "same image"
    about = "all replicas of a service run the same image, the one that was pinned"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for id, spec, members in _deployed(cluster):
            first: dict[tuple[str, str], str] = {}
            for host, container in _running(cluster, members):
                slot, runs = container.labels.slot, host.content_store.runs.get(container.id)
                service = spec.service(service_of(slot))
                if container.labels.deployment != id or service is None or runs is None:
                    continue
                pinned = _blob(cluster, service, host.platform)
                if runs != (pinned.digest if pinned else first.setdefault((service.name, host.platform), runs)):
                    expected = "the pinned one" if pinned else "that of the other replicas"
                    yield f"the image of {slot} of {spec.name} on {host.name} differs from {expected}"


class Copies(Checker):
    name = "copies"
    about = "each large file and non-public image is stored on as many members as the resilience setting requires"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for spec, name, count, members in _copies(cluster):
            if count < min(spec.resilience, members):
                yield f"only {count} of the {members} members of {spec.name} have {name}"


class ContentScope(Checker):
    """Checks that only members receive and keep a deployment's images and files.

    Content that an operator uploaded for a failed deploy may stay on the host for the next attempt.
    """

    name = "content scope"
    about = "only nodes listed as members receive a deployment's images and files, and only members keep them"

    def __init__(self, cluster: Cluster, disk_log: DiskRecords) -> None:
        super().__init__()
        self._cluster = cluster
        self._disk_log = disk_log
        self._got: set[tuple[Host, DeploymentId, str]] = set()
        cluster.transfer_service.watch(self._on_transfer)

    def _on_transfer(self, sender: Host, host: Host, id: DeploymentId, blob: Blob) -> None:
        if (host, id, blob.digest) not in self._got:
            self._got.add((host, id, blob.digest))
            self._disk_log.name_members(sender, id)
            if host.node not in self._disk_log.named.get(id, ()):
                message = (
                    f"{sender.name} sent an image or file of deployment {id[:6]} to {host.name}, which is not a member"
                )
                self.found(self._cluster, message)

    def judge(self, cluster: Cluster) -> Iterator[str]:
        for host in active_hosts(cluster):
            assert host.agent is not None
            for id, digest in host.content_store.stored:
                if id not in host.agent.deployments and (host, id, digest) in self._got:
                    yield f"{host.name} keeps an image or file of deployment {id[:6]} but is not a member"


def without_images(cluster: Cluster) -> list[Spec]:
    """Return the deployments with an image or file that no member has or can pull, so that they need a redeploy."""
    lost = {spec.name for spec, _, count, _ in _copies(cluster) if not count}
    private = {name for name, pin in cluster.registry.tags.items() if pin.origin is Origin.PRIVATE}
    return [
        spec
        for _, spec, _ in _deployed(cluster)
        if spec.name in lost or any(service.pin is None and service.image in private for service in spec.services)
    ]


def _copies(cluster: Cluster) -> Iterator[tuple[Spec, str, int, int]]:
    """Yield (spec, description, copies, members) for each large file and each variant of a non-public image."""
    for id, spec, members in _deployed(cluster):
        for blob in blobs_of(spec):
            yield spec, "a large file", sum(host.content_store.has(id, blob) for host in members), len(members)
        for name, pin in {service.image: service.pin for service in spec.services}.items():
            for variant in pin.variants if pin is not None and pin.origin is not Origin.PUBLIC else ():
                count = sum(host.content_store.has(id, Blob(variant.id, variant.size_bytes)) for host in members)
                yield spec, f"{name} for {variant.platform}", count, len(members)


def _members(cluster: Cluster) -> dict[DeploymentId, dict[Host, State]]:
    hosts = {host.name: host for host in cluster.hosts}
    return {
        id: {hosts[name]: state for name, state in states.items()}
        for id, states in states_by_deployment(cluster).items()
    }


def _deployed(cluster: Cluster) -> Iterator[tuple[DeploymentId, Spec, list[Host]]]:
    for id, members in _members(cluster).items():
        spec = next(iter(members.values())).spec
        if spec is not None:
            yield id, spec, list(members)


def _running(cluster: Cluster, hosts: Sequence[Host]) -> Iterator[tuple[Host, Container]]:
    now = cluster.clock.now
    return (
        (host, container)
        for host in hosts
        for container in host.engine.present(now)
        if container.state is ContainerState.RUNNING
    )


def _blob(cluster: Cluster, service: Service, platform: str) -> Blob | None:
    platform = service.platform or platform
    return None if service.pin is None else cluster.registry.identify(Image(service.image, service.pin, platform))


def _lacking(cluster: Cluster, host: Host, state: State) -> Iterator[tuple[Slot, Blob]]:
    """Yield each image that ``host`` needs for its slots but has not loaded, together with one such slot."""
    lacking: dict[Blob, Slot] = {}
    for promise in state.promises_of(host.node):
        spec = state.specs.get(promise.generation)
        service = None if spec is None else spec.service(service_of(promise.slot))
        blob = None if service is None else _blob(cluster, service, host.platform)
        if blob and promise.state is not PromiseState.WITHDRAWN and blob.digest not in host.content_store.loaded:
            lacking.setdefault(blob, promise.slot)
    return ((slot, blob) for blob, slot in lacking.items())


def _can_serve(cluster: Cluster, source: Host, host: Host) -> bool:
    return not source.content_store.damages and all(
        not local.has_fault
        and local.agent is not None
        and other.node in local.agent.alive
        and not cluster.network.connect_error(local.address, other.address)
        for local, other in ((source, host), (host, source))
    )
