"""Helpers that build clusters and applications for tests of complete agents in virtual time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.io.effects import Effect
from gary.core.messaging.messages import Message
from gary.spec import Service, Spec, to_json
from gary.spec.external import external_files
from gary.storage.base import Write
from gossip import Peer, Send
from simulations.checkers import safety
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.frames import messages
from simulations.checkers.idle import IdleActivity
from simulations.cluster import Cluster, reply_items
from simulations.content.placeholders import blobs_of, external, with_files
from simulations.host import Host

SEEDS = (1, pytest.param(2, marks=pytest.mark.soak))
"""``make soak`` repeats each test with a second seed."""


def long(*values: object) -> object:
    """Return one set of parameters that CI tries, but ``make test`` does not."""
    return pytest.param(*values, marks=pytest.mark.long)


def soak(*values: object) -> object:
    """Return one set of parameters that only ``make soak`` tries."""
    return pytest.param(*values, marks=pytest.mark.soak)


def first_of(*values: object) -> list[object]:
    """Return parameters of which ``make soak`` tries all but the first."""
    rows = [value if isinstance(value, tuple) else (value,) for value in values]
    return [pytest.param(*row, marks=[pytest.mark.soak] * bool(index)) for index, row in enumerate(rows)]


class Safely:
    """Runs all safety checkers as one watcher. ``canaries`` are byte strings that must not leak out of documents."""

    def __init__(self, *canaries: bytes) -> None:
        disk_log = DiskRecords()
        self._checkers = (disk_log, *safety(disk_log, canaries))
        self.watches = tuple({kind: None for checker in self._checkers for kind in checker.watches})
        self._watching = {kind: [each for each in self._checkers if kind in each.watches] for kind in self.watches}

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        for checker in self._watching.get(type(effect), ()):
            checker.performs(cluster, host, effect)

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        for checker in self._checkers:
            checker.wrote(cluster, host, writes)

    @property
    def violations(self) -> list[str]:
        """The messages of all checkers' findings."""
        return [finding.said for checker in self._checkers for finding in checker.findings]

    def pop(self) -> str:
        """Remove and return the latest finding of the first checker that has any."""
        checker = next(checker for checker in self._checkers if checker.findings)
        return checker.findings.pop().said


@dataclass
class Tap:
    """Records every frame that the cluster's nodes send to each other."""

    watches = (Send,)
    sent: list[tuple[Host, Peer, bytes]] = field(default_factory=list)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, Send):
            self.sent.append((host, effect.peer, effect.frame))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass

    def to(self, host: Host) -> Iterator[Message]:
        """Yield the messages that were sent to ``host``."""
        for _, peer, data in self.sent:
            if peer.node == host.node:
                yield from messages(data)


def asked(
    cluster: Cluster, host: Host, operation: str, arguments: Mapping[str, Any], **options: bool
) -> Iterator[Mapping[str, Any]]:
    """Send a command to the agent on ``host`` as the CLI does, and yield the items of its replies."""
    number = cluster.post(host, operation, arguments, **options)
    if not cluster.run_until(lambda: any(reply.last for reply in host.replies[number]), 30.0, 0.01):
        raise TimeoutError(f"{operation} on {host.name} was not answered")
    yield from reply_items(host.replies.pop(number))


def growth(cluster: Cluster, seconds: float) -> list[str]:
    """Run an idle cluster for ``seconds``, and return any findings of growing documents, disk writes or traffic."""
    idle_activity = IdleActivity()
    idle_activity.begin(cluster)
    cluster.run(seconds)
    idle_activity.end(cluster)
    return [finding.said for finding in idle_activity.findings]


def app(replicas: int, *, name: str = "shop", resilience: int = 3, **service: Any) -> Spec:
    """Return an application with one service, ``web``, whose containers never exit."""
    return Spec(name, (Service("web", **{"image": "img", "replicas": replicas, **service}),), resilience)


def planted(spec: Spec) -> Spec:
    """Add placeholder secrets (small, large and external), a config and a file. ``FORMS`` lists their canaries."""
    return replace(spec, services=tuple(map(with_files, spec.services)))


def deployed(cluster: Cluster, host: Host, spec: Spec, **flags: bool) -> Mapping[str, Any]:
    """Set the external secrets, upload the blobs and deploy ``spec`` through ``host``. Raises ``CommandError``."""
    for file in external_files(spec):
        cluster.answer(host, "deploy", {"spec": to_json(external(file.external))})
    artifacts = LocalArtifacts(
        lambda node, ticket, blob: cluster.upload(host, ticket, blob), lambda line: None, blobs=blobs_of(spec)
    )
    return cluster.operator(host).deploy({"spec": to_json(spec), **flags}, artifacts)


def cluster_of(count: int, seed: int, **options: Any) -> Cluster:
    """Return a cluster of ``count`` joined agents that have seen their container engines and each other."""
    cluster = Cluster(count, seed, **options)
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(1.5)
    return cluster


def wanted(replicas: int, service: str = "web") -> list[str]:
    return sorted(f"{service}/{index}" for index in range(1, replicas + 1))


def runs(cluster: Cluster, replicas: int, hosts: list[Host] | None = None) -> bool:
    """Whether exactly the wanted slots run, each once, on ``hosts`` (default: all hosts that are powered on)."""
    names = {host.name for host in hosts or cluster.hosts}
    found = {slot: [name for name in where if name in names] for slot, where in cluster.running().items()}
    return sorted(slot for slot, where in found.items() if where) == wanted(replicas) and all(
        len(where) <= 1 for where in found.values()
    )


def has_all(cluster: Cluster, replicas: int, hosts: list[Host]) -> bool:
    """Whether each wanted slot runs at least once on ``hosts``."""
    names = {host.name for host in hosts}
    found = cluster.running()
    return all(names & set(found.get(slot, ())) for slot in wanted(replicas))


def per_host(cluster: Cluster) -> Counter[str]:
    return Counter(name for where in cluster.running().values() for name in where)


def is_whole(cluster: Cluster, host: Host, app: str = "shop") -> bool:
    """Whether ``host`` reports the deployment as converged (the state ``whole``)."""
    return bool(cluster.answer(host, "status", {"app": app})["state"] == "whole")


def settled(cluster: Cluster, spec: Spec, host: Host | None = None, **flags: bool) -> Cluster:
    """Deploy ``spec`` and wait until it has converged."""
    host = host or cluster.hosts[0]
    if blobs_of(spec):
        deployed(cluster, host, spec, **flags)
    else:
        reply = cluster.deploy(host, spec, **flags)
        assert reply.error is None, reply.error
    assert cluster.run_until(lambda: is_whole(cluster, host, spec.name), 30.0, 0.5)
    cluster.run(2.0)
    return cluster


def claim_slot(cluster, host, slot):
    """Make ``host`` promise a slot of its only deployment without being asked."""

    def write(agent, now):
        (deployment,) = agent.deployments.values()
        draft = deployment.document.draft()
        deployment.local_slots.admission.claim(draft, deployment.state, deployment.view(), slot)
        deployment.write(draft, now)
        return agent.here.take_effects()

    cluster.act(host, write)
