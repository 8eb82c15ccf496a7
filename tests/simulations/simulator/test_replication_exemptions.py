"""The checkers that make exemptions for replicated data still find their faults in a replicated application."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.agent import Agent
from gary.core.deployments.documents.promises import PromiseState
from gary.core.io.effects import Effect
from gary.core.io.snapshot_requests import DeleteSnapshots, ExportData, SnapshotRequest
from gary.core.nodes.cluster import Cluster as ClusterState
from gary.core.storage.stored_records import put_notices
from gary.spec import Constraint, Partition, Spec
from gary.spec.replication import Replicate
from gary.storage.base import PutRecord, Table
from simulations.checkers.base import Checker
from simulations.checkers.convergence import Members
from simulations.checkers.data_loss import DataLoss
from simulations.checkers.failover import CurrentData, Successions
from simulations.checkers.replicated_copies import KeptWrites, RestoredCopies
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.faults.disks import roll_back_disk
from simulations.faults.hosts import empty_host
from simulations.faults.replication import OFTEN
from simulations.host import Host
from simulations.operator_commands import CommandLog
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.replication.test_replication import group_on
from tests.simulations.support import claim_slot

pytestmark = pytest.mark.long

HOLD = Partition.HOLD
ONE_COPY = replace(OFTEN, copies=1)


def claim(world: Replicated, host: Host) -> list[str]:
    """Make ``host`` promise the slot without a reason. Return the findings of the safety checkers."""
    assert world.safely.violations == []
    claim_slot(world.cluster, host, "web/1")
    return world.safely.violations


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_drained_node_may_take_a_replicated_slot_only_if_it_has_a_copy(has_copy: bool) -> None:
    world = Replicated()
    home = world.deploy(database(HOLD, ONE_COPY))
    world.cluster.run(5.0)
    drained = next(host for host in world.cluster.hosts if host is not home and (host in world.holders()) == has_copy)
    world.cluster.answer(drained, "drain")
    assert (f"{drained.name} took web/1 although it is drained" in claim(world, drained)) != has_copy


@pytest.mark.parametrize("was_home", [False, True])
def test_only_the_present_home_may_take_a_replicated_slot_that_is_healthy_elsewhere(was_home: bool) -> None:
    world = Replicated()
    first = world.deploy(database(HOLD))
    world.cluster.run(5.0)
    world.cluster.answer(first, "move", {"app": "shop", "slot": "web/1"})
    home = world.until_served(but=first)
    world.cluster.run(5.0)
    holder = next(host for host in world.cluster.hosts if host is not home and (host is first) == was_home)
    assert claim(world, holder) == [f"{holder.name} took over web/1, which is healthy on {home.name}"]


def test_a_member_that_no_longer_keeps_a_copy_is_one_too_many() -> None:
    world = Replicated(4)
    cluster = world.cluster
    world.deploy(database(HOLD, replace(OFTEN, copies=3)))
    cluster.run(5.0)
    assert list(Members().judge(cluster)) == []
    world.deploy(database(HOLD))
    cluster.run(5.0)
    assert list(Members().judge(cluster)) == ["shop is stored on 4 nodes (n0, n1, n2, n3), expected 3"]


class Redeploy:
    """``n0`` runs a database, ``n1`` has its copy, and ``n2`` has nothing. The checkers of data watch them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world = Replicated()
        self.cluster = cluster = self.world.cluster
        self.home, self.holder, self.stranger = cluster.hosts
        self._monkeypatch = monkeypatch
        orders = CommandLog(cluster)
        self.histories = DataLoss(cluster, orders)
        self.current_data = CurrentData(cluster, Successions(cluster, ReplicatedWrites(cluster), orders))
        cluster.watch(self.histories)
        self.world.deploy(self.spec(Constraint("node.hostname", True, "n0"), ONE_COPY))
        self.change(ONE_COPY)
        assert self.world.holders() == [self.home, self.holder]

    def spec(self, where: Constraint, replicate: Replicate | None) -> Spec:
        return replace(database(HOLD, replicate, constraints=(where,)), resilience=1)

    def change(self, replicate: Replicate | None) -> None:
        self.world.deploy(self.spec(Constraint("node.hostname", False, "n2"), replicate))
        self.cluster.run(10.0)

    def start_empty(self, host: Host, replicate: Replicate | None, *, off: tuple[Host, ...] = ()) -> None:
        """Remove the application, and deploy it on ``host`` with a bug that ignores the data of other nodes."""
        self.cluster.answer(self.home, "remove", {"app": "shop"})
        self.cluster.run(5.0)
        for other in off:
            self.cluster.kill(other)
        self.deploy_empty(host, replicate)

    def deploy_empty(self, host: Host, replicate: Replicate | None) -> None:
        assert said(self.histories) == said(self.current_data) == []
        self._monkeypatch.setattr(ClusterState, "owners", lambda cluster, id: [])
        reply = self.cluster.deploy(host, self.spec(Constraint("node.hostname", True, host.name), replicate))
        assert reply.error is None
        assert self.world.until_served() is host


def said(checker: Checker) -> list[str]:
    return [finding.said for finding in checker.findings]


@pytest.fixture
def it(monkeypatch: pytest.MonkeyPatch) -> Redeploy:
    return Redeploy(monkeypatch)


def test_data_that_is_no_longer_replicated_has_a_home_again(it: Redeploy) -> None:
    it.change(None)
    it.start_empty(it.stranger, None)
    assert said(it.histories) == ["n2 started web/1 without the data that it wrote to shop_data on n0"]


def test_a_service_may_not_lose_data_when_replication_ends_on_a_host_without_a_copy(it: Redeploy) -> None:
    it.start_empty(it.stranger, None)
    assert said(it.current_data) == ["n2 serves web/1 after n0, on outdated data"]


def test_a_service_may_not_ignore_the_snapshots_on_its_host_when_replication_ends(it: Redeploy) -> None:
    def export_nothing(host: Host, request: SnapshotRequest) -> None:
        if isinstance(request, ExportData):
            host.data.contents["shop_data"] = ()

    it.cluster.transfer_service.stores.watch(export_nothing)
    it.change(None)
    assert said(it.current_data) == ["n0 serves web/1 after n0, although it has a newer snapshot"]


def test_data_of_which_the_agent_has_no_record_is_kept_but_does_not_count_as_a_newer_snapshot() -> None:
    world = Replicated()
    cluster = world.cluster
    checker = CurrentData(cluster, Successions(cluster, ReplicatedWrites(cluster), CommandLog(cluster)))
    home = world.deploy(database(Partition.HEAL, None))
    backup = home.storage.copy()
    world.deploy(database(Partition.HEAL))
    cluster.run(28.0)
    cluster.kill(home)
    roll_back_disk(home, backup)
    others = cluster.live()
    cluster.answer(others[0], "scale", {"app": "shop", "services": {"web": 0}})
    cluster.run(40.0)  # Another node becomes the home, and writes nothing.
    for host in others:
        host.fails_transfers = True
    cluster.start(home)
    cluster.run(10.0)
    for host in others:
        cluster.kill(host)
    cluster.answer(home, "scale", {"app": "shop", "services": {"web": 1}})
    assert world.until_served(120.0) is home
    cluster.run(1.0)
    checker.look(cluster)
    assert "data from before the agent's state was lost" in [s.reason for s in group_on(home).local.store.snapshots]
    assert said(checker) == []


@pytest.mark.parametrize("off", [("n0",), ("n1",), ("n0", "n1")], ids=" and ".join)
def test_a_new_deploy_may_start_empty_only_if_no_host_with_its_data_is_up(it: Redeploy, off: tuple[str, ...]) -> None:
    it.start_empty(it.stranger, ONE_COPY, off=tuple(host for host in it.cluster.hosts if host.name in off))
    assert len(said(it.current_data)) == (0 if len(off) == 2 else 1)


@pytest.mark.parametrize("is_expelled", [False, True])
def test_a_new_deploy_may_ignore_a_copy_only_if_the_home_was_expelled(it: Redeploy, is_expelled: bool) -> None:
    it.cluster.answer(it.home, "remove", {"app": "shop"})
    it.cluster.run(5.0)
    if is_expelled:
        it.cluster.answer(it.holder, "expel", {"node": it.home.node})
    it.deploy_empty(it.stranger, None)
    assert len(said(it.current_data)) == (0 if is_expelled else 1)


@pytest.mark.parametrize("forgetful", ["n0", "n1"])
def test_a_new_deploy_may_ignore_a_copy_only_if_the_home_has_lost_its_state(it: Redeploy, forgetful: str) -> None:
    it.cluster.answer(it.home, "remove", {"app": "shop"})
    it.cluster.run(5.0)
    host = next(host for host in it.cluster.hosts if host.name == forgetful)
    host.storage.wipe()
    it.deploy_empty(it.stranger, ONE_COPY)
    assert len(said(it.current_data)) == (0 if host is it.home else 1)


def test_a_host_that_once_knew_heal_may_not_take_over_with_hold() -> None:
    world = Replicated()
    cluster = world.cluster
    checker = CurrentData(cluster, Successions(cluster, ReplicatedWrites(cluster), CommandLog(cluster)))
    home = world.deploy(database(Partition.HEAL))
    checker.look(cluster)
    world.deploy(database(HOLD, image="registry.example/app:2"))
    cluster.run(20.0)
    cluster.kill(home)
    holder = cluster.live()[0]
    (group,) = holder.agent.here.replicator.all_groups()
    group.candidacy.promote(is_forced=True)  # Not through a command, so that no operator has allowed it.
    assert world.until_served(but=home) is holder
    assert [text.endswith("without a command") for text in said(checker)] == [True]


def test_only_a_member_may_store_a_deploy_that_waits() -> None:
    world = Replicated(4)
    home = world.deploy(database(HOLD, ONE_COPY))
    world.cluster.run(5.0)
    (id,) = home.agent.deployments
    outsider = next(host for host in world.cluster.hosts if not host.agent.deployments)
    for host in (home, outsider):
        world.safely.wrote(world.cluster, host, [PutRecord(Table.DEPLOYMENT, id, b"shop")])
    assert world.safely.violations == [f"{outsider.name} stored b'shop' on disk outside a deployment's document"]


def test_only_a_member_may_store_a_notice_that_names_an_application() -> None:
    world = Replicated(4)
    home = world.deploy(database(HOLD, ONE_COPY))
    world.cluster.run(5.0)
    outsider = next(host for host in world.cluster.hosts if not host.agent.deployments)
    for host in (home, outsider):
        world.safely.wrote(world.cluster, host, [put_notices(["shop is degraded"])])
    (violation,) = world.safely.violations
    assert violation.startswith(f"the record of sent notifications of {outsider.name} reveals b'shop'")


def test_abandoning_data_on_a_host_that_never_served_allows_no_loss() -> None:
    world = Replicated(4)
    cluster = world.cluster
    orders = CommandLog(cluster)
    checker = CurrentData(cluster, Successions(cluster, ReplicatedWrites(cluster), orders))
    home = world.deploy(database(HOLD))
    cluster.run(20.0)
    (outsider,) = (host for host in cluster.hosts if host not in world.holders())
    orders.give(outsider, "leave", "", {"abandon_data": True})
    cluster.run(5.0)
    cluster.kill(home)
    holder = next(host for host in world.holders() if host is not home)
    (group,) = holder.agent.here.replicator.all_groups()
    group.candidacy.promote(is_forced=True)  # Not through a command, so that no operator has allowed it.
    assert world.until_served(but=home) is holder
    assert [text.endswith("without a command") for text in said(checker)] == [True]


@pytest.mark.parametrize(
    ("is_destroyed", "spared", "is_reported"),
    [(True, 1, False), (True, 0, True), (False, 1, True)],
    ids=["undone writes of a destroyed home", "current writes of a destroyed home", "undone writes of a living home"],
)
def test_only_writes_that_a_restore_undid_on_a_destroyed_home_may_lose_their_last_copy(
    is_destroyed: bool, spared: int, is_reported: bool
) -> None:
    def restore(agent: Agent, now: float) -> list[Effect]:
        (group,) = agent.here.replicator.all_groups()
        group.home.operations.restore(group.local.store.snapshots[0].position, agent.node)
        return agent.here.take_effects()

    def delete(agent: Agent, now: float) -> list[Effect]:
        (group,) = agent.here.replicator.all_groups()
        names = [snapshot.name for snapshot in group.local.store.snapshots]
        group.local.store.change(DeleteSnapshots(group.local.saved.store, tuple(names[: len(names) - spared])))
        return agent.here.take_effects()

    world = Replicated()
    cluster = world.cluster
    checker = KeptWrites(cluster, ReplicatedWrites(cluster))
    home = world.deploy(database(HOLD, ONE_COPY))
    cluster.run(35.0)
    cluster.act(home, restore)
    cluster.run(25.0)
    if is_destroyed:
        cluster.kill(home)
        empty_host(home, cluster.clock.now)
    assert said(checker) == []
    for host in world.holders():
        cluster.act(host, delete)
    cluster.run(1.0)
    assert bool(said(checker)) == is_reported


@pytest.mark.parametrize("exporter", ["home", "other"])
def test_anonymous_data_may_stay_behind_only_if_another_host_has_exported_it(exporter: str) -> None:
    world, anonymous = Replicated(), (replace(VOLUME, source=""),)
    cluster = world.cluster
    successions = Successions(cluster, ReplicatedWrites(cluster), CommandLog(cluster))
    checker = CurrentData(cluster, successions)
    home = world.deploy(database(HOLD, mounts=anonymous))
    cluster.run(10.0)
    other = next(host for host in cluster.hosts if host is not home)

    def export_nothing(host: Host, request: SnapshotRequest) -> None:
        if isinstance(request, ExportData):
            host.data.contents.update(dict.fromkeys(host.data.contents, ()))
            successions.changed(other if exporter == "other" else host, request)

    cluster.transfer_service.stores.watch(export_nothing)
    world.deploy(database(HOLD, None, mounts=anonymous, image="registry.example/app:2"))
    cluster.run(10.0)
    found = [f"{home.name} serves web/1 after {home.name}, although it has a newer snapshot"]
    assert said(checker) == (found if exporter == "home" else [])


def test_the_home_of_a_group_may_not_give_up_its_slot() -> None:
    def withdraw(agent: Agent, now: float) -> list[Effect]:
        (deployment,) = agent.deployments.values()
        draft = deployment.document.draft()
        draft.promise(replace(deployment.state.promise(agent.node, "web/1"), state=PromiseState.WITHDRAWN))
        deployment.write(draft, now)
        (container,) = agent.here.engines.containers(deployment.id)
        agent.here.engines.stop_container(deployment.id, "web/1", container, 1.0)
        return agent.here.take_effects()

    world = Replicated()
    home = world.deploy(database(HOLD))
    world.cluster.run(10.0)
    world.cluster.act(home, withdraw)
    assert world.safely.violations == [f"{home.name} stopped web/1 without knowing of another node that runs it"]


@pytest.mark.parametrize("replicas", [0, 1])
def test_only_a_scaled_down_group_may_keep_a_lost_home_as_its_voter(replicas: int) -> None:
    world = Replicated()
    cluster = world.cluster
    home = world.deploy(database(HOLD))
    cluster.answer(home, "scale", {"app": "shop", "services": {"web": replicas}})
    cluster.run(10.0)
    cluster.kill(home)
    cluster.run(10.0)
    found = list(RestoredCopies(ReplicatedWrites(cluster)).judge(cluster))
    assert found == ["a lost voter of web/1 has not been replaced or dropped"] * replicas


def test_a_cluster_has_not_converged_while_a_returned_holder_is_no_voter() -> None:
    world = Replicated(4)
    cluster, home = world.cluster, world.deploy(database())
    checker = RestoredCopies(ReplicatedWrites(cluster))
    cluster.run(10.0)
    holder = next(host for host in world.holders() if host is not home)
    cluster.kill(holder)
    cluster.run(20.0)
    cluster.start(holder)
    assert "the voters of web/1 are still changing" in checker.judge(cluster)
    cluster.run(15.0)
    assert "the voters of web/1 are still changing" not in checker.judge(cluster)
