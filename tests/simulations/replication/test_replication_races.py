"""Replicated data stays current when failures meet operator commands, restored state, and turning replication off."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.commands.deploy import replication_check
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.messaging.messages import GroupReport
from gary.core.replication.failover.protocol import Voter, force, learn
from gary.core.replication.failover.records import Kind, Report, encode_report
from gary.spec import Partition, to_json
from tests.simulations.replicated import OFTEN, VOLUME, Replicated, database, live_data, snapshots
from tests.simulations.replication.test_replication import group_on, with_copies, writers
from tests.simulations.support import app, first_of

pytestmark = pytest.mark.long


def two_replicas_on_one_host():
    """Fail ``web/2`` over to the home of ``web/1``. Return that host, and the one that was lost."""
    world = Replicated(2)
    world.cluster.deploy(world.cluster.hosts[0], replicas(2, Partition.HEAL, OFTEN))
    world.cluster.run(30.0)
    (home,), (lost,) = ([h for h in world.serving() if slot in slots_on(world, h)] for slot in ("web/1", "web/2"))
    world.cluster.kill(lost)
    assert world.cluster.run_until(lambda: slots_on(world, home) == ["web/1", "web/2"], 30.0)
    return world, home, lost


def replicas(count, partition, replicate):
    return app(count, mounts=(VOLUME,), partition=partition, replicate=replicate)


def slots_on(world, host):
    return [slot for slot, names in world.cluster.running().items() if host.name in names]


def test_replication_is_not_turned_off_for_two_replicas_on_one_host():
    world, home, _ = two_replicas_on_one_host()
    reply = world.cluster.deploy(home, replicas(2, Partition.HOLD, None))
    assert "web/1 and web/2 have the same host" in str(reply.error)


def test_a_scaled_down_replica_does_not_export_its_data_over_that_of_another():
    world, home, _ = two_replicas_on_one_host()
    world.deploy(replicas(1, Partition.HOLD, None))
    world.cluster.run(30.0)
    assert slots_on(world, home) == ["web/1"]
    assert {run.slot for run in home.data.contents["shop_data"]} == {"web/1"}
    assert {run.slot for run in live_data(home)} == {"web/2"}


def test_an_export_that_races_a_failover_stops_the_second_replica_and_can_be_undone(monkeypatch):
    world, home, _ = two_replicas_on_one_host()
    monkeypatch.setattr(replication_check, "check_separate_homes", lambda state, spec: None)
    world.deploy(replicas(2, Partition.HOLD, None))
    world.cluster.run(30.0)
    assert slots_on(world, home) == ["web/1"]
    monkeypatch.undo()
    world.deploy(replicas(2, Partition.HOLD, OFTEN))
    world.cluster.run(30.0)
    assert slots_on(world, home) == ["web/1", "web/2"]
    stores = {store.name: found.live.contents["shop_data"] for store, found in home.data.stores.items()}
    assert all({run.slot for run in runs} == {slot} and len(runs) > 1 for slot, runs in stores.items())


def test_a_home_without_a_lease_cannot_abandon_the_data():
    world, old = with_copies(5)
    outsider = next(host for host in world.cluster.hosts if host not in world.holders())
    world.cluster.partition([old, outsider], [host for host in world.cluster.hosts if host not in (old, outsider)])
    new = world.until_served(but=old)
    reply = world.cluster.command(old, "leave", {"abandon_data": True})
    assert "this node has no lease" in str(reply.error)
    world.cluster.heal()
    world.cluster.run(20.0)
    assert world.serving() == [new]


def with_readers(spec):
    reader = replace(spec.services[0], name="reader", replicas=2, replicate=None, partition=Partition.HEAL)
    return replace(spec, services=(replace(reader, mounts=(replace(VOLUME, read_only=True),)), *spec.services))


@pytest.mark.parametrize("spec", [database(Partition.HOLD), with_readers(database(Partition.HOLD))])
def test_a_leaving_home_does_not_take_back_the_data_that_it_abandons(spec):
    world = Replicated()
    old = world.deploy(spec)
    world.cluster.run(20.0)
    starts = []
    world.cluster.driver.watch_starts(lambda host, request: starts.append(host))
    assert world.cluster.command(old, "leave", {"abandon_data": True}, 60.0).error is None
    assert {world.until_served(but=old)} == set(starts)


def test_with_heal_a_node_that_was_cut_off_first_listens_for_the_home():
    world, home = with_copies(partition=Partition.HEAL)
    returning, other = (host for host in world.cluster.hosts if host is not home)
    world.cluster.cut(returning)
    world.cluster.run(30.0)
    world.cluster.partition([home], [returning, other])
    assert world.cluster.run_until(lambda: other.node in returning.agent.alive, 30.0)
    world.cluster.run(2.0)
    world.cluster.heal()
    world.cluster.run(30.0)
    assert (world.serving(), writers(home)) == ([home], [home.name])


@pytest.mark.parametrize("seed", first_of(1, 2, 3, 4))
def test_two_readers_on_a_former_home_neither_stay_there_nor_restart_those_on_the_new_home(seed):
    world = Replicated(seed=seed)
    old = world.deploy(with_readers(database()))
    world.cluster.run(20.0)
    world.cluster.cut(old)
    new = world.until_served(but=old)
    world.cluster.deploy(new, with_readers(database(Partition.HOLD, None)))
    world.cluster.run(30.0)
    starts = []
    world.cluster.driver.watch_starts(lambda host, request: starts.append(host))
    world.cluster.heal()
    world.cluster.run(30.0)
    assert (starts, world.serving()) == ([], [new])


def test_a_former_home_that_turned_replication_off_does_not_start_on_an_empty_volume():
    world, old = with_copies()
    world.cluster.cut(old)
    world.cluster.run(8.0)
    world.cluster.deploy(old, database(Partition.HOLD, None))
    new = world.until_served(but=old)
    starts = []
    world.cluster.driver.watch_starts(lambda host, request: starts.append(host))
    record = group_on(new).local.record
    report = GroupReport(
        group_on(old).local.deployment.id,
        group_on(old).local.id,
        encode_report(Report(Kind.REPLY, 0, record.term, record)),
    )
    world.cluster.act(old, lambda agent, now: agent.here.replicator.received(new.node, report) or agent._finish())
    world.cluster.run(20.0)
    assert (starts, live_data(old)) == ([], ())
    world.cluster.heal()
    world.cluster.run(30.0)
    assert starts == world.serving() == [new]
    assert len(new.data.contents["shop_data"]) == 3


def test_a_late_result_on_a_node_that_has_left_the_deployment_sends_nothing():
    world, home = with_copies(4, replicate=replace(OFTEN, copies=3))
    holder = next(host for host in world.holders() if host is not home)
    local, here = group_on(holder).local, holder.agent.here
    assert world.cluster.command(holder, "leave", {}, 120.0).error is None
    here.take_effects()
    local.send({home.node}, Kind.QUERY)
    assert here.take_effects() == []


def test_a_release_ends_a_group_that_was_turned_off_after_its_only_data_was_lost():
    world = Replicated()
    home = world.deploy(database())
    home.fails_transfers = True
    world.cluster.run(10.0)
    world.cluster.kill(home)
    world.cluster.run(10.0)
    survivor = world.cluster.live()[0]
    assert world.cluster.deploy(survivor, database(Partition.HOLD, None)).error is None
    world.cluster.answer(survivor, "release", {"app": "shop", "slot": "web/1"})
    world.until_served(but=home)
    world.cluster.run(5.0)
    assert [entry.record.is_ended for entry in group_on(survivor).local.state.data.group_entries.values()] == [True]


def test_a_released_replica_is_not_claimed_again_while_its_connections_drain():
    world = Replicated(2)
    world.cluster.deploy(world.cluster.hosts[0], replicas(2, Partition.HOLD, None))
    world.cluster.run(10.0)
    (home,), (other,) = ([h for h in world.serving() if slot in slots_on(world, h)] for slot in ("web/1", "web/2"))
    (deployment,) = home.agent.deployments.values()
    claims, claim = [], deployment.local_slots.admission.claim
    deployment.local_slots.admission.claim = lambda *arguments: (
        claims.append(arguments) or len(claims) > 3 or claim(*arguments)
    )
    world.cluster.answer(home, "release", {"app": "shop", "slot": "web/1", "to": other.name})
    world.cluster.run(20.0)
    assert (claims, slots_on(world, other)) == ([], ["web/1", "web/2"])


def restore_state(world, host, copy):
    world.cluster.kill(host, with_host=False)
    host.storage.restore(copy)


def test_a_home_whose_state_is_older_than_the_group_still_exports_its_data():
    world = Replicated()
    home = world.deploy(database(Partition.HOLD, None))
    copy = home.storage.copy()
    world.deploy(database(Partition.HOLD))
    world.cluster.run(20.0)
    restore_state(world, home, copy)
    world.cluster.deploy(world.cluster.live()[0], database(Partition.HOLD, None))
    world.cluster.start(home)
    world.cluster.run(60.0)
    assert (world.serving(), len(home.data.contents["shop_data"])) == ([home], 3)


def test_a_home_that_learns_of_its_term_while_it_keeps_unknown_data_can_still_move():
    world, old = with_copies(partition=Partition.HOLD)
    home = next(host for host in world.cluster.hosts if host is not old)
    copy = home.storage.copy()
    group_on(old).home.operations.hand_over(home.node)
    assert world.until_served(but=old) is home
    record = group_on(home).local.record
    world.cluster.cut(home)
    world.cluster.kill(home)
    home.storage.restore(copy)
    world.cluster.start(home)
    assert world.cluster.run_until(lambda: group_on(home).local.store.running is TakeSnapshot, 60.0, step_s=0.001)
    group_on(home).received(old.node, Report(Kind.REPLY, 0, record.term, record))
    world.cluster.heal()
    assert world.until_served() is home

    group_on(home).home.operations.hand_over(old.node)
    assert world.until_served(but=home) is old
    assert home.name in writers(old)


def test_a_holder_copies_again_after_it_has_lost_the_record_of_its_own_forced_term():
    world, home = with_copies(partition=Partition.HOLD)
    holder = next(host for host in world.cluster.hosts if host is not home)
    copy = holder.storage.copy()
    world.cluster.cut(holder)
    world.cluster.run(10.0)
    world.cluster.answer(holder, "promote", {"app": "shop", "slot": "web/1", "force": True})
    world.cluster.run(5.0)
    restore_state(world, holder, copy)
    world.cluster.heal()
    world.cluster.start(holder)
    world.cluster.run(60.0)
    assert world.serving() == [home]
    assert max(snapshots(home)) in snapshots(holder) or sorted(snapshots(home))[-2] in snapshots(holder)
    assert any(holder.name in (run.host for run in runs) for runs in snapshots(holder).values())


def test_a_voter_that_could_not_open_its_store_keeps_a_copy_once_it_can():
    world = Replicated()
    (unable := world.cluster.hosts[2]).lacks_btrfs = True
    world.deploy(database())
    world.cluster.run(30.0)
    unable.lacks_btrfs = False
    assert world.cluster.run_until(lambda: unable in world.holders(), 150.0)


def test_a_new_home_removes_a_fence_that_its_restored_state_does_not_know():
    world = Replicated()
    old = world.deploy(database(Partition.HOLD, None))
    copy = old.storage.copy()
    world.deploy(database())
    world.cluster.run(20.0)
    restore_state(world, old, copy)
    new = world.until_served(but=old)
    world.cluster.start(old)
    world.cluster.deploy(new, database(Partition.HOLD))
    world.cluster.run(30.0)
    group_on(new).home.operations.hand_over(old.node)
    assert world.until_served(but=new) is old


def test_anonymous_data_that_moved_while_replication_was_off_is_replicated_from_its_new_host():
    anonymous = {"mounts": (replace(VOLUME, source=""),)}
    world, old = with_copies(partition=Partition.HOLD, **anonymous)
    world.deploy(database(Partition.HOLD, None, **anonymous))
    world.cluster.run(20.0)
    world.cluster.answer(old, "move", {"app": "shop", "slot": "web/1"})
    new = world.until_served(but=old)
    world.cluster.run(10.0)
    world.deploy(database(Partition.HOLD, **anonymous))
    world.cluster.run(30.0)
    assert (world.serving(), writers(new)) == ([new], [old.name, old.name, new.name, new.name])


def test_a_former_home_that_is_dismissed_while_its_engine_is_down_stays_fenced():
    world, old = with_copies(6)  # With fewer, it would be invited again as a voter.
    node = old.node
    old.engine.go_down()
    world.cluster.kill(old, with_host=False)
    new = world.until_served(but=old)
    assert world.cluster.run_until(lambda: node not in group_on(new).local.record.nodes, 120.0)
    (deployment,) = new.agent.deployments.values()

    def forget(agent, now):
        draft = deployment.document.draft()
        draft.forget(node)
        deployment.write(draft, now)
        return agent.here.take_effects()

    world.cluster.act(new, forget)
    world.cluster.start(old)
    world.cluster.run(20.0)
    assert (old.agent.deployments, world.serving()) == ({}, [new])


def test_anonymous_data_stays_with_the_new_home_if_the_old_one_turns_replication_off():
    anonymous = {"mounts": (replace(VOLUME, source=""),)}
    world, old = with_copies(**anonymous)
    world.cluster.cut(old)
    new = world.until_served(but=old)
    world.cluster.command(old, "deploy", {"spec": to_json(database(Partition.HOLD, None, **anonymous))})
    world.cluster.heal()
    world.cluster.run(30.0)
    assert world.serving() == [new]
    assert [[run.host for run in runs] for runs in new.data.contents.values()] == [[old.name, new.name, new.name]]


def test_a_deposed_home_that_begins_a_group_again_continues_from_its_snapshot():
    world, old = with_copies(2, Partition.HOLD)
    (other,) = (host for host in world.cluster.hosts if host is not old)
    world.cluster.answer(old, "remove", {"app": "shop"})
    world.cluster.run(5.0)
    ((saved,),) = (list(groups.values()) for groups in old.agent.here.replicator._saved.values())
    newer = force(Voter(other.node), saved.voter.term.force + 1, ()).record
    world.cluster.kill(other)
    old.agent.here.replicator._saved[saved.store.deployment][saved.store.group] = replace(
        saved, voter=learn(saved.voter, newer)
    )
    assert world.deploy(database(Partition.HOLD)) is old
    assert writers(old) == [old.name, old.name]


def test_of_two_candidates_that_stand_at_the_same_time_one_wins_the_first_election():
    world, old = with_copies()
    others = [host for host in world.cluster.hosts if host is not old]
    old.fails_transfers = True  # Each holder then regards the other as unable, and does not wait for it.
    assert world.cluster.run_until(lambda: all(group_on(host).local.host.problem() for host in others), 20.0)
    term = group_on(old).local.record.term
    world.cluster.kill(old)
    new = world.until_served(but=old)
    assert group_on(new).local.record.term.number == term.number + 1


def test_a_deposed_home_keeps_the_fence_and_the_writes_of_a_container_that_its_engine_does_not_list():
    world = Replicated()
    cluster, former = world.cluster, world.deploy(database())
    cluster.run(15.0)
    cluster.stop(former)
    home = world.until_served(90.0, but=former)
    former.engine_error_chance = 1.0
    cluster.start(former)
    assert not cluster.run_until(lambda: world.serving() != [home], 10.0)
    assert former.name in cluster.running()["web/1"]

    former.engine_error_chance, unlisted_until_s = 0.0, cluster.clock.now
    assert cluster.run_until(lambda: not live_data(former), 90.0)
    kept = (run for runs in snapshots(former).values() for run in runs if run.host == former.name)
    assert max(run.until_s for run in kept) >= unlisted_until_s
    assert world.safely.violations == []
