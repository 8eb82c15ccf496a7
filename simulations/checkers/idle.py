"""Check that an idle cluster is quiet: documents do not grow, writes stop, and only probes are sent (rule 6)."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from gary.core.replication.home.snapshot_schedule import INTERVAL_S, INTERVAL_S_MIN, LOAD_BYTES_PER_S
from gary.core.storage.stored_records import KNOWN_HOSTS, PRESENT_AT
from gary.model.identity import service_of
from gary.spec import Service
from gary.spec.replication import Replicate
from gary.storage.base import Table
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.checkers.expected import expected_slots
from simulations.checkers.membership import active_hosts
from simulations.cluster import Cluster

QUIET_BYTES_PER_S = 1_000.0
"""The traffic limit for an idle agent, which sends pings, acks and occasional document comparisons."""

WRITES_MAX = 2
"""The disk writes allowed per idle agent, plus one per document, for flushing its peer list and last updates."""

GROUP_BYTES_PER_S = 1_000.0
"""The traffic limit for the leases and snapshots of one replicated group, summed over all agents."""

ROUND_BYTES = 3_000.0
"""The additional limit for each copy of a snapshot that follows changes. A simulated service writes all the time."""


class GossipSettled(Checker):
    name = "quiet"
    about = "gossip has reached all agents and has stopped"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        hosts = [host for host in active_hosts(cluster) if host.agent is not None and len(host.agent.alive) > 1]
        gossiping = [host for host in hosts if host.agent is not None and host.agent.swim.has_news]
        if gossiping:
            yield f"{len(gossiping)} of {len(hosts)} agents, including {gossiping[0].name}, are still gossiping"
        for host in hosts:
            states = [] if host.agent is None else [each.state for each in host.agent.deployments.values()]
            if any(
                "engine is not responding" in p.reason.text for state in states for p in state.promises_of(host.node)
            ):
                yield f"{host.name} has not reported yet that its engine responds again"
        views = Counter(host.agent.swim.digest for host in hosts if host.agent is not None)
        if len(views) > 1:
            differing = len(hosts) - max(views.values())
            yield f"{differing} of {len(hosts)} agents disagree with the rest about members or their published data"


class IdleActivity(Checker):
    name = "steadiness"
    about = "in an idle cluster no document grows, disk writes stop, and only probes are sent"

    def __init__(self) -> None:
        super().__init__()
        self._before: tuple[float, dict[tuple[str, str], int], dict[str, int], int] | None = None
        self._snapshots = self._minimums = 0
        self._late_records: set[tuple[str, str, bytes | None]] = set()

    def begin(self, cluster: Cluster) -> None:
        """Record document sizes, write counts and traffic at the start of the idle period."""
        self._before = cluster.clock.now, _sizes(cluster), _writes(cluster), cluster.network.sent["bytes"]
        self._snapshots, self._minimums = _sequences(cluster)
        self._late_records = _late_records(cluster)

    def end(self, cluster: Cluster) -> None:
        """Report documents that grew, and excessive snapshots, writes or traffic, during the idle period."""
        assert self._before is not None, "begin() must be called before end()"
        since, sizes, writes, sent = self._before
        idle_s, groups = cluster.clock.now - since, _replicated_groups(cluster)
        for_runs = _changes_for_runs(cluster, idle_s)
        for (name, id), size in _sizes(cluster).items():
            before = sizes.get((name, id), 0)
            if size != before and (not for_runs[id] or size > before + for_runs[id]):
                self.found(
                    cluster,
                    f"document {id[:6]} on {name} grew from {before} to {size} changes while the cluster was idle",
                )
        held = Counter(name for name, _ in sizes)
        snapshots, minimums = _sequences(cluster)
        snapshots, minimums = snapshots - self._snapshots, minimums - self._minimums
        is_loaded = cluster.transfer_service.stores.changed_bytes >= LOAD_BYTES_PER_S * INTERVAL_S
        round_s = INTERVAL_S_MIN if is_loaded else INTERVAL_S
        intervals_s = (_interval_s(each.replicate, round_s) for each in groups if each.replicate)
        if snapshots > sum(1 + math.ceil(idle_s / interval_s) for interval_s in intervals_s):
            self.found(cluster, f"the homes took {snapshots} snapshots while the cluster was idle")
        claims = _writes_for_claims(cluster)
        late = Counter(name for name, _, _ in _late_records(cluster) - self._late_records)
        # Voters store a new minimum whenever a snapshot gets too old, which includes the extra ones of a recovery.
        for name, count in _writes(cluster).items():
            runs = sum(for_runs[id] + claims[id] for holder, id in sizes if holder == name)
            if count - writes.get(name, count) > WRITES_MAX + held[name] + minimums + runs + late[name]:
                self.found(cluster, f"{name} wrote to disk {count - writes[name]} times while the cluster was idle")
        agents = max(1, len(cluster.live()))
        rate = (cluster.network.sent["bytes"] - sent) / idle_s / agents
        copies = sum(each.replicate.copies for each in groups if each.replicate and each.replicate.follows_changes)
        if rate > QUIET_BYTES_PER_S + (len(groups) * GROUP_BYTES_PER_S + copies * ROUND_BYTES / round_s) / agents:
            self.found(cluster, f"agents sent {rate:.0f} bytes per second each while the cluster was idle")


def _interval_s(settings: Replicate, round_s: float) -> float:
    return round_s if settings.follows_changes else settings.every_s


def _sequences(cluster: Cluster) -> tuple[int, int]:
    """Return the sequence numbers of the groups' newest snapshots and of their minimums, each added up."""
    agents = [host.agent for host in active_hosts(cluster) if host.agent is not None]
    homes = [g.local for agent in agents for g in agent.here.replicator.all_groups() if g.local.voter.is_home]
    newest = [home.store.newest.sequence for home in homes if home.store.newest is not None]
    return sum(newest), sum(home.record.minimum for home in homes)


def _changes_for_runs(cluster: Cluster, idle_s: float) -> dict[str, int]:
    """Return how many changes each document may get from scheduled jobs. Each may begin and end a run every minute."""
    found, hosts = {}, active_hosts(cluster)
    for id, states in states_by_deployment(cluster).items():
        spec = next(iter(states.values())).spec
        jobs = None if spec is None else replace(spec, services=tuple(each for each in spec.services if each.schedule))
        found[id] = 0 if jobs is None else 2 * math.ceil(idle_s / 60) * len(expected_slots(jobs, hosts))
    return found


def _writes_for_claims(cluster: Cluster) -> Counter[str]:
    """A claim command may be repeated once. As for any job, each replicated group stores its term and forgets it."""
    found = Counter[str]()
    for id, states in states_by_deployment(cluster).items():
        state = next(iter(states.values()))
        if state.spec is not None and any(service.address_claim for service in state.spec.services):
            found[id] = 2 * len({entry.group for entry in state.groups})
    return found


def _replicated_groups(cluster: Cluster) -> list[Service]:
    """Return the first service of each replicated group."""
    found = {
        entry.group: deployment.state.spec.service(service_of(entry.slots[0]))
        for host in active_hosts(cluster)
        if host.agent is not None
        for deployment in host.agent.deployments.values()
        if deployment.state.spec is not None
        for entry in deployment.state.groups
    }
    return [service for service in found.values() if service is not None and service.replicate is not None]


def _sizes(cluster: Cluster) -> dict[tuple[str, str], int]:
    return {
        (host.name, id): deployment.document.replica.change_count
        for host in active_hosts(cluster)
        if host.agent is not None
        for id, deployment in host.agent.deployments.items()
    }


def _late_records(cluster: Cluster) -> set[tuple[str, str, bytes | None]]:
    """Return each host's records that are saved some time after their cause. Each may change once."""
    hosts, keys = active_hosts(cluster), (KNOWN_HOSTS, PRESENT_AT)
    return {(host.name, key, host.storage.record(Table.NODE, key)) for host in hosts for key in keys}


def _writes(cluster: Cluster) -> dict[str, int]:
    return {host.name: host.storage.writes_count for host in active_hosts(cluster)}
