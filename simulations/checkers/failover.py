"""Check each change of the host or the data on which a replicated service runs."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.documents.state import State
from gary.core.io.effects import Effect, Exit
from gary.core.io.snapshot_requests import ExportData, ImportData, SnapshotRequest
from gary.core.replication.failover.records import read_snapshot
from gary.model.identity import DeploymentId, Generation, Slot, service_of
from gary.spec import Partition
from gary.volumes.replication.snapshots import Store
from simulations.checkers.base import Checker
from simulations.checkers.documents import confirmed_homes
from simulations.checkers.forgotten_votes import has_forgotten_successor
from simulations.checkers.membership import expelled
from simulations.checkers.permissions import Permissions, accepts_loss, accepts_two_homes
from simulations.checkers.replicated_writes import ReplicatedWrites, Writer, writes_in
from simulations.cluster import Cluster
from simulations.content.host_data import TORN, Tree
from simulations.host import Host
from simulations.operator_commands import CommandLog

LEASE_S: Final = 15.0
DRIFT: Final = 1.02
"""Allows for clocks that run slow."""
CALM_S: Final = 60.0
"""How long a failure can still affect a planned stop."""
TAKEOVER_S: Final = 10.0
"""How long after a takeover its containers start. The host may learn of another mode meanwhile."""


@dataclass(frozen=True, slots=True)
class Succession:
    """``writer`` has become reachable in place of ``before``, and lacks ``lost_s`` seconds of reachable writes.

    ``modes``: the values of ``partition`` that its host has known. ``is_allowed``: any loss is allowed.
    ``is_ordered``: an operator has asked for this start.
    """

    writer: Writer
    before: Writer
    lost_s: float
    modes: frozenset[Partition]
    is_allowed: bool
    is_ordered: bool

    def __str__(self) -> str:
        return f"{self.writer.host.name} serves {self.writer.run.slot} after {self.before.host.name}"


class Successions:
    """Finds the predecessor of each writer that becomes reachable.

    A slot has one latest writer, until ``heal``, an operator or a forgotten vote lets it continue from older data. The
    slot is then *split*: the earlier writer's host may not know, so each of the two can have successors.
    """

    def __init__(self, cluster: Cluster, writes: ReplicatedWrites, orders: CommandLog) -> None:
        self.writes = writes
        self.latest: dict[tuple[DeploymentId, Slot], list[Writer]] = {}
        self._cluster = cluster
        self._permissions = Permissions(cluster, writes, orders)
        self._watching: list[Callable[[Succession], None]] = []
        self._healed_s: dict[tuple[Host, DeploymentId, Slot], float] = {}
        self._exported_on: dict[Store | None, tuple[Host, int]] = {}
        writes.watch(self._became_reachable)
        cluster.transfer_service.stores.watch(self.changed)

    def changed(self, host: Host, request: SnapshotRequest) -> None:
        """Note where each store was last exported. Anonymous volumes stay on that machine, and are lost with it."""
        if isinstance(request, ExportData):
            self._exported_on[request.store] = host, host.machine
        elif isinstance(request, ImportData):
            self._exported_on.pop(request.store, None)

    def look(self) -> None:
        """Note which hosts believe that a slot has ``heal``."""
        for latest in self.latest.values() if self.writes.writers else ():
            for host in self._cluster.live():
                if Partition.HEAL in _mode(host, latest[0]):
                    self._healed_s[host, *latest[0].slot] = self._cluster.clock.now

    def watch(self, see: Callable[[Succession], None]) -> None:
        self._watching.append(see)

    def are_split(self, writer: Writer, other: Writer) -> bool:
        """Whether the two are on different sides of a split. A writer and its own successor are not."""
        is_split = any(len(self.latest[each.slot]) > 1 for each in (writer, other))
        return is_split and other in self.latest[other.slot]

    def _became_reachable(self, writer: Writer) -> None:
        latest = self.latest.setdefault(writer.slot, [])
        if not latest:
            latest.append(writer)
            return
        before = min(reversed(latest), key=lambda other: self._distance(other, writer))
        lost_s = self.writes.lost_s(before.had, writer.had)
        is_replicated = writer.store is not None or before.store is not None
        modes = frozenset(each.service.partition for each in (writer.request, before.request))
        modes |= _mode(writer.host, writer)
        if self._cluster.clock.now < self._healed_s.get((writer.host, *writer.slot), -math.inf) + TAKEOVER_S:
            modes |= {Partition.HEAL}
        own = writer.host, writer.host.machine
        machines = {self._exported_on.get(before.store, own), *((other.host, other.host.machine) for other in latest)}
        is_untied = (_has_no_home(writer) and machines != {own}) or (
            writer.host is not before.host and (_has_no_home(before) or self._is_unaware(writer, before))
        )
        # As without replication, an expelled host's data is given up once no group refers to it.
        commands = self._permissions.commands(writer.request.application)
        was_removed = any(order.operation == "remove" and order.at_s > before.run.started_s for order in commands)
        is_given_up = (writer.store is None or was_removed) and before.node in expelled(self._cluster)
        # While an application is removed, its home's own record of the data decides, also as without replication.
        is_forgotten = before.host.storage.losses_count(before.slot[0]) != before.state_losses
        is_unrelated = (
            not is_replicated
            or is_untied
            or is_given_up
            or (is_forgotten and writer.host is not before.host and _is_redeployed(writer, before))
        )
        orders = self._permissions.use(writer, before)
        is_reinstated = (
            writer.store is not None
            and writer.host is not before.host
            and has_forgotten_successor(self._cluster, writer.host, writer.store)
        )
        is_allowed = is_unrelated or is_reinstated or any(map(accepts_loss, orders))
        # A home that had stopped loses nothing to a forced promotion, but may start again before it learns of that.
        has_two_homes = is_reinstated or any(map(accepts_two_homes, orders))
        if has_two_homes or (lost_s and (is_unrelated or Partition.HEAL in modes)):
            # A cut-off home that is forced to continue is one side. The voters may still elect a successor of its past.
            past = [before] if any(order.arguments.get("force") for order in orders) else []
            latest[:] = [other for other in latest if other.host is not writer.host or other in past]
        else:
            latest.remove(before)
        latest.append(writer)
        if is_replicated and writer.node not in expelled(self._cluster):
            for see in self._watching:
                see(Succession(writer, before, lost_s, modes, is_allowed, bool(orders)))

    def _is_unaware(self, writer: Writer, before: Writer) -> bool:
        """Whether the slot was started anew where no reachable host knows of ``before``, as in ``DataLoss``."""
        host, connect_error = writer.host, self._cluster.network.connect_error
        reachable = (h for h in self._cluster.live() if h is host or not connect_error(host.address, h.address))
        for other in reachable:
            deployment = None if other.agent is None else other.agent.deployments.get(writer.slot[0])
            has_copy = other is not host and _has_earlier_data(other, before.store, writer)
            if other is before.host or has_copy or (deployment is not None and _lists(deployment.state, before)):
                return False
        return all(run.host == host.name for run in writer.had)

    def _distance(self, before: Writer, writer: Writer) -> tuple[float, bool, float]:
        """Rank the sides of a split. A writer continues the side whose writes it has, however many of them it lacks."""
        inherited = {run: until_s for run, until_s in writer.had.items() if run != writer.run or writer.store}
        is_serving = before.host is not writer.host and before.is_reachable(self._cluster.clock.now)
        return self.writes.lost_s(inherited, before.had), is_serving, self.writes.lost_s(before.had, writer.had)


class SingleWriter(Checker):
    """Checks that no two hosts serve a group at once, unless ``heal`` or an operator has split it."""

    name = "fence"
    about = "a replicated group is reachable on at most one host, unless it heals or an operator forces it"

    def __init__(self, cluster: Cluster, successions: Successions) -> None:
        super().__init__()
        self._cluster = cluster
        self._successions = successions
        successions.watch(self._check)

    def _check(self, succession: Succession) -> None:
        writer, successions = succession.writer, self._successions
        for other in successions.writes.reachable():
            is_rival = other.host is not writer.host and (other.store == writer.store or other.slot == writer.slot)
            if is_rival and not successions.are_split(writer, other):
                self.found(
                    self._cluster,
                    f"{writer.run.slot} is reachable on {writer.host.name}, and {other.run.slot} on {other.host.name}",
                )


class BoundedLoss(Checker):
    """Checks the writes that a failover loses.

    None may be lost if nothing has failed since shortly before the earlier writer stopped. ``is_failing()`` says
    whether a fault is active that is not planned work. A host that is off counts as a failure unless its agent exited
    in order, and so does a second host that is off or shuts down.
    """

    name = "data loss"
    about = "a failover loses at most max_data_loss and one lease of writes, and planned work loses none"
    watches = (Exit,)

    def __init__(self, cluster: Cluster, successions: Successions, is_failing: Callable[[], bool]) -> None:
        super().__init__()
        self._cluster = cluster
        self._successions = successions
        self._is_failing = is_failing
        self._failed_s = -math.inf
        self._boots: dict[Host, int] = {}
        self._exits: set[tuple[Host, int]] = set()
        successions.watch(self._check)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        self._exits.add((host, host.boots))

    def look(self, cluster: Cluster) -> None:
        if not self._successions.writes.writers:
            return
        rebooted = [host for host in cluster.hosts if self._boots.setdefault(host, host.boots) != host.boots]
        has_lost_power = any((host, self._boots[host]) not in self._exits for host in rebooted)
        self._boots.update({host: host.boots for host in rebooted})
        if has_lost_power or self._is_failing() or len(cluster.live()) < len(cluster.hosts) - 1:
            self._failed_s = cluster.clock.now

    def _check(self, succession: Succession) -> None:
        if not succession.lost_s or succession.is_allowed or Partition.FAILOVER not in succession.modes:
            return
        self.look(self._cluster)
        settings = (each.request.service.replicate for each in (succession.writer, succession.before))
        limit_s = max((each.max_data_loss_s for each in settings if each), default=0.0) + LEASE_S
        lost = f"{succession}, without {succession.lost_s:.1f} s of its writes"
        reachable_until_s = max((until_s for _, until_s in succession.before.reachable), default=math.inf)
        if self._failed_s < min(reachable_until_s, self._cluster.clock.now) - CALM_S:
            self.found(self._cluster, f"{lost}, although nothing has failed")
        elif succession.lost_s > limit_s * DRIFT and Partition.HEAL not in succession.modes:
            self.found(self._cluster, f"{lost}; the limit is {limit_s:g} s")


class CurrentData(Checker):
    """Checks the data on which a service starts, while it is replicated and when that begins or ends."""

    name = "current data"
    about = "no replicated service starts on partial, outdated or empty data, or leaves its host with hold"

    def __init__(self, cluster: Cluster, successions: Successions) -> None:
        super().__init__()
        self._cluster = cluster
        self._successions = successions
        successions.watch(self._check)

    def look(self, cluster: Cluster) -> None:
        self._successions.look()

    def _check(self, succession: Succession) -> None:
        if problem := self._problem(succession):
            self.found(self._cluster, f"{succession}, {problem}")

    def _problem(self, succession: Succession) -> str:
        writer, before, lost_s = succession.writer, succession.before, succession.lost_s
        if TORN in writer.had:
            return "on a partial copy"
        if succession.is_allowed or (before.store is None and Partition.HEAL in succession.modes):
            return ""
        if lost_s == math.inf:
            return "without the data from before it was replicated"
        if lost_s and self._has_newer_snapshot(succession):
            return "although it has a newer snapshot"
        if Partition.HEAL in succession.modes:
            return ""
        if lost_s and (not _own_snapshots(succession) or _has_other_writes(writer, before)):
            return "on outdated data"
        if succession.modes == {Partition.HOLD} and lost_s:
            return f"without {lost_s:.1f} s of its writes and without a command"
        if succession.modes == {Partition.HOLD} and writer.host is not before.host and not succession.is_ordered:
            return "without a command"
        return ""

    def _has_newer_snapshot(self, succession: Succession) -> bool:
        had, trees = succession.before.had, _own_snapshots(succession)
        losses = (self._successions.writes.lost_s(had, writes_in(tree.contents.values())) for tree in trees)
        return any(lost_s < succession.lost_s for lost_s in losses)


def _own_snapshots(succession: Succession) -> list[Tree]:
    """Return the snapshots on the new writer's host. It may have exported one, if replication has just ended.

    Those from before another node's later term do not count. Their last writes have lost out, and are only kept. So is
    live data of which the agent had no record. Its age is unknown, so any snapshot of a real term takes precedence.
    """
    writer, store = succession.writer, succession.writer.store or succession.before.store
    found = None if store is None else writer.host.data.stores.get(store)
    stored = () if found is None else found.snapshots.values()
    trees = [(read_snapshot(snapshot).position.term, tree) for snapshot, tree in stored]
    trees = [(term, tree) for term, tree in trees if term.force] or trees
    later = [term for term, _ in trees if term.candidate != writer.node]
    return [tree for term, tree in trees if all(term >= other for other in later)]


def _has_earlier_data(host: Host, store: Store | None, writer: Writer) -> bool:
    """Whether ``host`` has more in ``store`` than the empty copy with which the writer's node has just begun."""
    if store is None or (found := host.data.stores.get(store)) is None:
        return False
    runs = {run for _, tree in found.snapshots.values() for run in writes_in(tree.contents.values())}
    homes = {read_snapshot(snapshot).position.term.candidate for snapshot, _ in found.snapshots.values()}
    return bool(found.live or runs - {writer.run} or homes - {writer.node})


def _has_no_home(writer: Writer) -> bool:
    """Whether the writer has only anonymous volumes and no replication, which do not tie a slot to its host."""
    service = writer.request.service
    return writer.store is None and service.replicate is None and not any(mount.source for mount in service.mounts)


def _is_redeployed(writer: Writer, before: Writer) -> bool:
    first, second = (Generation.parse(each.request.labels.generation) for each in (before, writer))
    return first.instance != second.instance


def _has_other_writes(writer: Writer, before: Writer) -> bool:
    """Whether the writer's data has writes that ``before`` had already lost. Writes of later runs do not count."""
    earlier = (run for run in writer.had if run.started_s < before.run.started_s)
    return any(writer.had[run] > before.had.get(run, 0.0) for run in earlier)


def _lists(state: State, writer: Writer) -> bool:
    """Whether a document says that the writer's node has run its slot."""
    place = writer.node, writer.run.slot
    return state.promise(*place) is not None or place in confirmed_homes(state)


def _mode(host: Host, writer: Writer) -> frozenset[Partition]:
    """Return the writer's value of ``partition`` in the newest spec on ``host``."""
    agent = host.agent
    deployment = None if agent is None else agent.deployments.get(writer.slot[0])
    spec = None if deployment is None else deployment.state.spec
    service = None if spec is None else spec.service(service_of(writer.run.slot))
    return frozenset(() if service is None else (service.partition,))
