"""Check that no write of a replicated service is deleted, and that its copies are restored after faults."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.core.io.snapshot_requests import SnapshotRequest, StartFromSnapshot
from gary.core.replication.failover.protocol import Record
from gary.core.replication.participant import Participant
from gary.model.identity import service_of
from gary.runtime.base import ContainerState
from gary.spec import Partition
from gary.volumes.replication.snapshots import Store
from simulations.checkers.base import Checker
from simulations.checkers.convergence import states_by_deployment
from simulations.checkers.documents import active_groups, confirmed_homes, is_former_member, move_target
from simulations.checkers.expected import is_expected
from simulations.checkers.membership import active_hosts
from simulations.checkers.replicated_writes import ReplicatedWrites, Writer, Writes, snapshots_of, writes_in
from simulations.cluster import Cluster
from simulations.content.host_data import Contents, Run, written_keys
from simulations.host import Host

RECENT_S = 20.0
"""The greatest age of a copy that follows changes, once all faults have ended."""


class KeptWrites(Checker):
    """Checks each change of a store. What the store no longer has must still be on some host.

    The state before a restore is kept only on the home. If that machine is destroyed, the other hosts need not keep
    the writes that the operator has undone.
    """

    name = "kept writes"
    about = "no agent deletes the last copy of a write to replicated data"

    def __init__(self, cluster: Cluster, writes: ReplicatedWrites) -> None:
        super().__init__()
        self._cluster = cluster
        self._writes = writes
        self._stored: dict[tuple[Host, int, Store], Writes] = {}
        self._undone: dict[tuple[Host, int], list[Contents]] = {}
        cluster.transfer_service.stores.watch(self._changed)
        cluster.driver.watch_starts(lambda host, request: self._note(host))

    def _note(self, host: Host) -> None:
        for store in host.data.stores:
            self._stored[host, host.machine, store] = writes_in(_in_store(host, store))

    def _note_restore(self, host: Host, store: Store) -> None:
        """A home that starts from an older snapshot than its newest one is restoring. A failover uses the newest."""
        live, snapshots = host.data.live(store), list(snapshots_of(host, store).values())
        assert live is not None
        has = writes_in(live.contents.values())
        undone = (tuple(run for run in runs if not _contains(has, run)) for runs in snapshots[-1].contents.values())
        self._undone.setdefault((host, host.machine), []).extend(undone)

    def _changed(self, host: Host, request: SnapshotRequest) -> None:
        key = host, host.machine, request.store
        before = self._stored.get(key, {})
        self._note(host)
        if isinstance(request, StartFromSnapshot):
            self._note_restore(host, request.store)
        gone = {run: until_s for run, until_s in before.items() if self._stored[key].get(run, 0.0) < until_s}
        if not gone:
            return
        destroyed = (c for (home, machine), undone in self._undone.items() if home.machine != machine for c in undone)
        left = writes_in((*destroyed, *(contents for other in self._cluster.hosts for contents in _on_host(other))))
        for run, until_s in gone.items():
            writer = self._writes.writers.get(run)
            if left.get(run, 0.0) < min(until_s, until_s if writer is None else writer.ended_s):
                self.found(self._cluster, f"{host.name} deleted the last copy of writes of {run.slot} on {run.host}")


class RestoredCopies(Checker):
    """Checks the running containers. ``RunningSlots`` checks that there is one for each slot."""

    name = "replication"
    about = "each replicated service is reachable, and as many other hosts as it asks for have a recent copy"

    def __init__(self, writes: ReplicatedWrites) -> None:
        super().__init__()
        self._writes = writes

    def judge(self, cluster: Cluster) -> Iterator[str]:
        hosts, now = active_hosts(cluster), cluster.clock.now
        states = {id: next(iter(by_host.values())) for id, by_host in states_by_deployment(cluster).items()}
        specs = {id: state.spec for id, state in states.items()}
        for state in states.values():
            yield from _unreplaced_nodes(state, hosts)
        for host in hosts:
            for container in host.engine.present(now):
                spec, slot = specs.get(container.labels.deployment), container.labels.slot
                service = None if spec is None else spec.service(service_of(slot))
                if service is None or container.state is not ContainerState.RUNNING:
                    continue
                if host.fenced_from_s(container.id) <= now:
                    yield f"{slot} is fenced on {host.name}"
                writer = self._writes.writers.get(host.data.runs[container.id])
                if written_keys(host.data.requests[container.id]) and (writer is None) != (service.replicate is None):
                    yield f"{slot} on {host.name} does not use the data that its setting of replicate asks for"
                elif writer is not None and service.replicate is not None:
                    others = [other for other in hosts if other is not host and not other.lacks_btrfs]
                    since_s = now - (RECENT_S if service.replicate.follows_changes else 2 * service.replicate.every_s)
                    count = sum(_has_copy(other, writer, since_s) for other in others)
                    if count != min(service.replicate.copies, len(others)):
                        yield f"{slot} has {count} recent copies, expected {min(service.replicate.copies, len(others))}"


def waiting_groups(cluster: Cluster) -> Iterator[tuple[Store, bool]]:
    """Yield the groups that may wait for an operator although all faults have ended, and whether a copy is left.

    A group may wait if most of its voters are gone or have left, or half of them and its home. It also may if its
    home's data is gone, and no copy reaches the minimum.
    With ``heal``, any copy must replace a lost home. In every mode, a group waits if its home was
    lost while the application was removed, or if an operator has released it to a host that cannot replicate. After
    replication is turned off, it waits if its home is gone or also has another replica of the service.
    """
    agents = [host.agent for host in active_hosts(cluster) if host.agent is not None]
    there = {agent.node for agent in agents}
    parts: dict[Store, list[Participant]] = {}
    for agent in agents:
        for group in agent.here.replicator.all_groups():
            parts.setdefault(group.local.saved.store, []).append(group.local)
    for store, known in sorted(parts.items()):
        newest = max(known, key=lambda part: (part.record.term, part.record.version))
        record, spec = newest.record, newest.state.spec
        service = None if spec is None else spec.service(service_of(store.name))
        if service is None or not record.voters or record.is_ended:
            continue
        copies = [part.store.newest for part in known if part.store.newest is not None]
        is_live = any(part.voter.node == record.home and part.store.has_live_data for part in known)
        if service.replicate is None:
            latest = {slot: node for node, slot in confirmed_homes(newest.state) if slot != store.name}
            is_shared = any((node, service_of(slot)) == (record.home, service.name) for slot, node in latest.items())
            if record.home not in there or is_shared:
                yield store, bool(copies)
            continue
        has_data = is_live or any(copy >= (record.term, record.minimum) for copy in copies)
        members = {node for node in there if not is_former_member(newest.state, node)}
        wins_tie = is_live and all(part.voter.term <= record.term for part in known)
        has_majority = all(2 * len(voters & members) + wins_tie > len(voters) for voters in record.voters)
        heals = service.partition is Partition.HEAL and len(record.all_voters) == 1 and copies and not has_majority
        has_begun = any(entry.group == store.group for entry in newest.state.groups)
        unable = {host.node for host in active_hosts(cluster) if host.lacks_btrfs}
        is_misplaced = move_target(newest.state, store.name) in unable
        if is_misplaced or not (has_begun or is_live) or not ((has_data and has_majority) or heals):
            yield store, is_live or bool(copies)


def _unreplaced_nodes(state: State, hosts: Sequence[Host]) -> Iterator[str]:
    """Yield the groups that are changing their voters, or count on a lost node that another host could replace."""
    there, able = {host.node for host in hosts}, {host.node for host in hosts if not host.lacks_btrfs}
    for entry in active_groups(state):
        record = entry.record
        if record.home not in there and not is_expected(state.spec, entry.slots[0]):
            continue  # Only a home replaces nodes, and a replica that is scaled down may have none.
        home = state.members.get(record.home)
        if home and home.role is MemberRole.FORGOTTEN and record.home in there and len(record.all_voters) > 1:
            yield f"the home of {entry.slots[0]} has returned, but is not a member again"
        if record.holders - there and able - record.holders - {record.home}:
            yield f"a lost holder of {entry.slots[0]} has not been replaced"
        copies = _copies(state, entry.slots[0])
        if len(record.holders) < min(copies, len(able - {record.home})) and copies < math.inf:
            yield f"{entry.slots[0]} has {len(record.holders)} holders, although more hosts could keep a copy"
        if record.holders - there and len(record.holders & able) >= copies:
            yield f"a lost holder of {entry.slots[0]} is still listed"
        if record.all_voters - there and (there - record.all_voters or len(record.all_voters & there) >= 3):
            yield f"a lost voter of {entry.slots[0]} has not been replaced or dropped"
        if record.all_voters <= there and (len(record.voters) > 1 or _lacks_voter(state, record, hosts)):
            yield f"the voters of {entry.slots[0]} are still changing"
        if record.term.is_provisional and len(there) > 1 and record.home in there:
            yield f"the term of {entry.slots[0]} is still provisional"
        if record.nodes <= there and _depends_on_zone(record, hosts):
            yield f"one zone has all copies or most voters of {entry.slots[0]}"


def _depends_on_zone(record: Record, hosts: Sequence[Host]) -> bool:
    """Whether the home has yet to swap a holder or a voter for a host in another zone."""
    zones = {host.node: host.labels.get("zone", "") for host in hosts}
    could_hold = {zones[host.node] for host in hosts if not host.lacks_btrfs}
    if {zones[node] for node in record.holders} == {zones[record.home]} < could_hold:
        return True
    votes = Counter(zones[node] for node in record.all_voters)
    has_room = any(votes[zone] < 2 for node, zone in zones.items() if node not in record.all_voters)
    return votes.total() == 5 and max(votes.values()) > 2 and has_room


def _lacks_voter(state: State, record: Record, hosts: Sequence[Host]) -> bool:
    """Whether a group with failover has yet to add a host that has returned. Every live host votes, up to five."""
    agents = (host.agent for host in hosts if host.agent is not None)
    staying = {agent.node for agent in agents if not agent.here.advertising.is_leaving}
    returned = {node for entry in active_groups(state) for node in entry.nodes} & staying
    return record.home in staying and 1 < len(record.all_voters) < 5 and not returned <= record.all_voters


def _copies(state: State, slot: str) -> float:
    service = state.service(slot)
    return math.inf if service is None or service.replicate is None else service.replicate.copies


def _has_copy(host: Host, writer: Writer, since_s: float) -> bool:
    assert writer.store is not None
    trees = snapshots_of(host, writer.store).values()
    return any(writes_in(tree.contents.values()).get(writer.run, 0.0) > max(0.0, since_s) for tree in trees)


def _contains(writes: Writes, run: Run) -> bool:
    return writes.get(Run(run.host, run.slot, run.started_s), 0.0) >= run.until_s


def _in_store(host: Host, store: Store) -> Iterator[Contents]:
    for tree in filter(None, (host.data.live(store), *snapshots_of(host, store).values())):
        yield from tree.contents.values()


def _on_host(host: Host) -> Iterator[Contents]:
    yield from (*host.data.contents.values(), *host.data.set_aside)
    for store in host.data.stores:
        yield from _in_store(host, store)
