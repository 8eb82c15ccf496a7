"""Clusters and applications for whole-agent tests in virtual time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from gary.core.client.local_artifacts import LocalArtifacts
from gary.core.effects import Effect
from gary.core.messages import Message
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


class Safely:
    """All that watches at all times, as one. ``canaries``: bytes of documents."""

    def __init__(self, *canaries: bytes) -> None:
        disk_log = DiskRecords()
        self._checkers = (disk_log, *safety(disk_log, canaries))
        self.watches = tuple({kind: None for checker in self._checkers for kind in checker.watches})

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        for checker in self._checkers:
            if type(effect) in checker.watches:
                checker.performs(cluster, host, effect)

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        for checker in self._checkers:
            checker.wrote(cluster, host, writes)

    @property
    def violations(self) -> list[str]:
        """Everything that was found."""
        return [finding.said for checker in self._checkers for finding in checker.findings]

    def pop(self) -> str:
        """What was found last by whoever found anything; it is forgotten."""
        checker = next(checker for checker in self._checkers if checker.findings)
        return checker.findings.pop().said


@dataclass
class Tap:
    """Everything that the cluster's nodes send each other, as it was sent."""

    watches = (Send,)
    sent: list[tuple[Host, Peer, bytes]] = field(default_factory=list)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, Send):
            self.sent.append((host, effect.peer, effect.frame))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass

    def to(self, host: Host) -> Iterator[Message]:
        """What was said to a host."""
        for _, peer, data in self.sent:
            if peer.node == host.node:
                yield from messages(data)


def asked(cluster: Cluster, host: Host, operation: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """The items that the agent on ``host`` answers to who asks it as an operator's command does."""
    number = cluster.post(host, operation, arguments)
    if not cluster.run_until(lambda: any(reply.last for reply in host.replies[number]), 30.0, 0.01):
        raise TimeoutError(f"{operation} on {host.name} was not answered")
    yield from reply_items(host.replies.pop(number))


def growth(cluster: Cluster, seconds: float) -> list[str]:
    """What is wrong with a cluster in which nothing happens for so long."""
    idle_activity = IdleActivity()
    idle_activity.begin(cluster)
    cluster.run(seconds)
    idle_activity.end(cluster)
    return [finding.said for finding in idle_activity.findings]


def app(replicas: int, *, name: str = "shop", resilience: int = 3, **service: Any) -> Spec:
    """One service, ``web``, of an image that runs for ever."""
    return Spec(name, (Service("web", **{"image": "img", "replicas": replicas, **service}),), resilience)


def planted(spec: Spec) -> Spec:
    """With stand-ins in secrets (small, large and external), a config and a file; their canaries are ``FORMS``."""
    return replace(spec, services=tuple(map(with_files, spec.services)))


def deployed(cluster: Cluster, host: Host, spec: Spec) -> Mapping[str, Any]:
    """Set its external secrets, upload its blobs, and deploy it, all through ``host``. Raises ``CommandError``."""
    for file in external_files(spec):
        cluster.answer(host, "deploy", {"spec": to_json(external(file.external))})
    cargo = LocalArtifacts(
        lambda node, ticket, blob: cluster.upload(host, ticket, blob), lambda line: None, blobs=blobs_of(spec)
    )
    return cluster.operator(host).deploy({"spec": to_json(spec)}, cargo)


def cluster_of(count: int, seed: int, **options: Any) -> Cluster:
    """``count`` joined agents that have seen their containers' engines and each other."""
    cluster = Cluster(count, seed, **options)
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(1.5)
    return cluster


def wanted(replicas: int, service: str = "web") -> list[str]:
    return sorted(f"{service}/{index}" for index in range(1, replicas + 1))


def runs(cluster: Cluster, replicas: int, hosts: list[Host] | None = None) -> bool:
    """Each wanted slot runs exactly once on hosts that have power; ``hosts`` limits the look to those."""
    names = {host.name for host in hosts or cluster.hosts}
    found = {slot: [name for name in where if name in names] for slot, where in cluster.running().items()}
    return sorted(slot for slot, where in found.items() if where) == wanted(replicas) and all(
        len(where) <= 1 for where in found.values()
    )


def has_all(cluster: Cluster, replicas: int, hosts: list[Host]) -> bool:
    """Each wanted slot runs at least once on ``hosts``."""
    names = {host.name for host in hosts}
    found = cluster.running()
    return all(names & set(found.get(slot, ())) for slot in wanted(replicas))


def per_host(cluster: Cluster) -> Counter[str]:
    return Counter(name for where in cluster.running().values() for name in where)


def is_whole(cluster: Cluster, host: Host, app: str = "shop") -> bool:
    """``host``'s own view of the deployment says that nothing is missing."""
    return bool(cluster.answer(host, "status", {"app": app})["state"] == "whole")


def settled(cluster: Cluster, spec: Spec, host: Host | None = None) -> Cluster:
    """Deploy ``spec`` and wait until it is whole."""
    host = host or cluster.hosts[0]
    if blobs_of(spec):
        deployed(cluster, host, spec)
    else:
        reply = cluster.deploy(host, spec)
        assert reply.error is None, reply.error
    assert cluster.run_until(lambda: is_whole(cluster, host, spec.name), 30.0, 0.5)
    cluster.run(2.0)
    return cluster
