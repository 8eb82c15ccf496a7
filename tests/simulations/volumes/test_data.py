"""Services that write to volumes stay with their data when the engine, the container or the node fails."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.model.errors import ErrorCode
from gary.runtime.memory import Behaviour
from gary.runtime.other_containers import OtherVolume
from gary.spec import Mount, MountType, Partition, Service, Spec, to_json
from gary.storage.memory import MemoryStorage
from simulations.checkers.data_loss import DataLoss
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.operator_commands import CommandLog
from tests.simulations.support import SEEDS, app, cluster_of, runs, settled

pytestmark = pytest.mark.long

seeds = pytest.mark.parametrize("seed", SEEDS)
DATABASE = app(
    1, name="shop", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD, image="database"
)


def database(cluster: Cluster) -> Host:
    """Return the host that runs the database."""
    (name,) = cluster.running()["web/1"]
    return next(host for host in cluster.hosts if host.name == name)


def removed_with_home_down(seed: int) -> tuple[Cluster, Host, list[Host]]:
    """Deploy and remove the database, then power off its home node. Return the cluster, that host and the others."""
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    cluster.answer(others[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    cluster.kill(home)
    cluster.run(20.0)
    return cluster, home, others


def shown(cluster: Cluster, host: Host) -> Any:
    return cluster.answer(host, "status", {"app": "shop"})


@seeds
@pytest.mark.parametrize("down_s", [3.0, 90.0])
def test_a_database_restarts_on_its_home_node_after_an_engine_outage(seed: int, down_s: float) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    (container,) = home.engine.present(cluster.clock.now)
    home.engine.crash(container.id, cluster.clock.now)
    home.engine.go_down()
    cluster.run(down_s)
    assert not cluster.running(), "no host starts the database on an empty volume"
    home.engine.come_up()
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)


@seeds
def test_a_database_that_first_starts_on_a_disconnected_host_starts_nowhere_else(seed: int) -> None:
    cluster = cluster_of(4, seed)
    for host in cluster.hosts:
        host.timing.pull_s = (3.0, 3.0)
    assert cluster.deploy(cluster.hosts[0], DATABASE).error is None
    cluster.run(1.0)
    agents = {host.node: host for host in cluster.hosts}
    states = [
        deployment.state for host in cluster.live() if host.agent for deployment in host.agent.deployments.values()
    ]
    (promiser,) = {agents[promise.node].name for state in states for promise in state.promises}
    home = next(host for host in cluster.hosts if host.name == promiser)
    cluster.cut(home)
    cluster.run(40.0)
    assert cluster.running() == {"web/1": [home.name]}
    cluster.heal()
    cluster.run(20.0)
    assert cluster.running() == {"web/1": [home.name]}


@seeds
def test_a_crashing_database_stays_on_its_home_node_and_status_suggests_a_fix(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home, others = database(cluster), set()
    for _ in range(300):
        for container in home.engine.present(cluster.clock.now):
            home.engine.crash(container.id, cluster.clock.now)
        cluster.run(0.2)
        others |= {name for names in cluster.running().values() for name in names if name != home.name}
    assert others == set()
    status = shown(cluster, home)
    assert status["state"] == "degraded"
    assert "'gary release' would start web/1 EMPTY on another host" in status["missing"][0]["detail"]
    assert cluster.run_until(lambda: shown(cluster, home)["state"] == "whole", 400.0, 5.0), (
        "the database recovers by itself"
    )


@seeds
def test_a_node_with_data_cannot_leave_until_the_data_is_abandoned(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    refused = cluster.command(home, "leave", {})
    assert refused.error is not None
    error: Any = refused.error["error"]
    assert error["code"] == ErrorCode.REFUSED
    assert "the data of shop/web/1 would be left behind" in error["message"]
    assert runs(cluster, 1, [home])
    refused = cluster.command(home, "release", {"app": "shop", "slot": "web/1"})
    assert refused.error is not None, "the slot is healthy on its home node"
    assert cluster.command(home, "leave", {"abandon_data": True}, wait_s=60.0).error is None
    assert cluster.run_until(lambda: runs(cluster, 1, [host for host in cluster.hosts if host is not home]), 30.0)


@seeds
def test_scaling_to_zero_and_back_keeps_the_data(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    for replicas in (0, 1):
        cluster.answer(cluster.hosts[seed], "scale", {"app": "shop", "services": {"web": replicas}})
        cluster.run(60.0)
        assert runs(cluster, replicas, [home])
        assert len(cluster.running()) == replicas


@seeds
def test_a_bad_version_and_then_the_old_one_both_run_on_the_home_node(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    bad = replace(DATABASE, services=(replace(DATABASE.services[0], image="bad"),))
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.2))
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(bad)})
    cluster.run(120.0)
    assert not cluster.running() or runs(cluster, 1, [home])
    cluster.answer(cluster.hosts[1], "deploy", {"spec": to_json(DATABASE)})
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)


@seeds
def test_a_slot_waits_for_data_on_an_expelled_host_until_it_is_released(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    cluster.kill(home)
    cluster.run(10.0)
    cluster.answer(others[0], "expel", {"node": home.name})
    cluster.run(60.0)
    assert not cluster.running()
    (missing,) = shown(cluster, others[1])["missing"]
    assert home.name in missing["detail"]
    released = cluster.answer(others[0], "release", {"app": "shop", "slot": "web/1"})
    assert released["left"][0]["node_name"] == home.name
    assert cluster.run_until(lambda: runs(cluster, 1, others), 30.0)


@seeds
def test_a_host_that_lost_its_agent_state_reports_its_data_again(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    cluster.kill(home)
    cluster.run(30.0)
    assert not cluster.running()
    home.storage = MemoryStorage()
    cluster.start(home)
    cluster.join(home, others[0])
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 90.0), shown(cluster, others[0])["missing"]


@seeds
def test_a_slot_waits_for_data_on_a_host_that_was_down_for_over_a_week(seed: int, monkeypatch: Any) -> None:
    monkeypatch.setattr("gary.core.deployments.scheduling.departure.FORGET_AFTER_S", 100.0)
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    cluster.kill(home)
    cluster.run(300.0)
    assert not cluster.running()
    cluster.start(home)
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)


@seeds
def test_removing_and_deploying_again_keeps_the_data(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    for author in others:
        cluster.answer(author, "remove", {"app": "shop"})
        assert cluster.run_until(lambda: not cluster.running(), 30.0)
        cluster.run(5.0)
        assert cluster.deploy(author, DATABASE).error is None
        assert cluster.run_until(lambda: runs(cluster, 1), 30.0)
        assert runs(cluster, 1, [home]), author.name
        cluster.run(2.0)  # Wait until every node knows the members.


@seeds
def test_an_operator_moves_a_service_to_the_host_with_the_restored_backup(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.answer(home, "release", {"app": "shop", "slot": "web/1", "to": other.name})
    assert cluster.run_until(lambda: runs(cluster, 1, [other]) and len(cluster.running()["web/1"]) == 1, 60.0)
    cluster.kill(other)
    cluster.run(30.0)
    assert not cluster.running(), "the other host is now the home node"
    cluster.start(other)
    assert cluster.run_until(lambda: runs(cluster, 1, [other]), 30.0)
    cluster.answer(other, "release", {"app": "shop", "slot": "web/1", "to": home.name})
    assert cluster.run_until(lambda: runs(cluster, 1, [home]) and len(cluster.running()["web/1"]) == 1, 60.0)


@seeds
def test_replicas_that_share_their_data_run_on_one_host_and_others_spread(seed: int) -> None:
    for share_data, hosts in ((False, 3), (True, 1)):
        cluster = cluster_of(5, seed)
        service = replace(DATABASE.services[0], replicas=3, share_data=share_data)
        settled(cluster, replace(DATABASE, services=(service,)))
        assert len({name for (name,) in cluster.running().values()}) == hosts


@seeds
def test_services_that_share_a_volume_run_on_one_host(seed: int) -> None:
    volume = Mount(MountType.VOLUME, "data", "/data")
    reads = replace(volume, read_only=True)
    services = (
        Service("backup", image="backup", mounts=(reads,)),
        Service("db", image="db", mounts=(volume,), partition=Partition.HOLD),
        Service("worker", image="worker", mounts=(volume,), partition=Partition.HOLD, replicas=2),
        Service("front", image="front", replicas=3),
    )
    cluster = settled(cluster_of(5, seed), Spec("shop", services))
    running = cluster.running()
    (home,) = running["db/1"]
    assert {home} == {name for slot in ("backup/1", "worker/1", "worker/2") for name in running[slot]}


CACHE = app(1, name="shop", mounts=(Mount(MountType.VOLUME, "", "/data"),), image="cache")


def crash_for(cluster: Cluster, host: Host, seconds: float) -> None:
    for _ in range(int(seconds / 0.2)):
        for container in host.engine.present(cluster.clock.now):
            host.engine.crash(container.id, cluster.clock.now)
        cluster.run(0.2)


@seeds
@pytest.mark.parametrize("failure", ["the program crashes", "the engine is down"])
def test_a_slot_stays_with_its_anonymous_volume_while_its_host_is_alive(seed: int, failure: str) -> None:
    cluster = settled(cluster_of(4, seed), CACHE)
    cluster.run(10.0)
    home = database(cluster)
    if failure == "the program crashes":
        crash_for(cluster, home, 60.0)
    else:
        home.engine.crash(home.engine.present(cluster.clock.now)[0].id, cluster.clock.now)
        home.engine.go_down()
        cluster.run(90.0)
        home.engine.come_up()
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 400.0)


@seeds
def test_an_operator_can_release_a_failing_slot_from_its_anonymous_volume(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), CACHE)
    cluster.run(10.0)
    home = database(cluster)
    home.engine.behave("cache", Behaviour(ends_after_s=0.1))
    crash_for(cluster, home, 30.0)
    assert cluster.command(home, "release", {"app": "shop", "slot": "web/1"}).error is None
    assert cluster.run_until(lambda: runs(cluster, 1, [host for host in cluster.hosts if host is not home]), 400.0)


@seeds
def test_status_names_the_host_that_a_service_waits_for_after_its_removal(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.answer(other, "remove", {"app": "shop"})
    cluster.run(20.0)
    cluster.kill(home)
    cluster.run(20.0)
    cluster.answer(other, "deploy", {"spec": to_json(DATABASE)})
    cluster.run(10.0)
    assert f"waiting for {home.name}, which has the replica's data" in shown(cluster, other)["missing"][0]["detail"]


@seeds
def test_a_scaled_down_slot_can_be_moved_with_its_data(seed: int) -> None:
    cluster = settled(cluster_of(4, seed), DATABASE)
    home = database(cluster)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.answer(home, "scale", {"app": "shop", "services": {"web": 0}})
    assert cluster.run_until(lambda: not cluster.running(), 30.0)
    cluster.answer(home, "release", {"app": "shop", "slot": "web/1", "to": other.name})
    cluster.answer(home, "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: runs(cluster, 1, [other]), 30.0)


@seeds
def test_a_volume_that_only_one_host_has_is_found(seed: int) -> None:
    cluster = cluster_of(6, seed)
    for host in cluster.hosts[:-1]:
        host.engine.behave("ledger", Behaviour(refusal="there is no such volume"))
    cluster.hosts[-1].projects.volumes.append(OtherVolume("ledger", is_empty=True))
    external = Mount(MountType.VOLUME, "", "/data", external_name="ledger")
    cluster.deploy(cluster.hosts[0], app(1, mounts=(external,), partition=Partition.HOLD, image="ledger"))
    assert cluster.run_until(lambda: runs(cluster, 1, cluster.hosts[-1:]), 600.0)


@seeds
def test_a_redeploy_waits_for_a_home_node_that_was_down_during_the_removal(
    seed: int,
) -> None:
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    cluster.kill(home)
    cluster.run(10.0)
    for _ in range(2):
        holder = next(host for host in others if host.agent is not None and host.agent.deployments)
        cluster.answer(holder, "remove", {"app": "shop"})
        cluster.run(10.0)
        cluster.answer(holder, "deploy", {"spec": to_json(DATABASE)})
        cluster.run(60.0)
        assert not cluster.running()
    assert f"waiting for {home.name}, which has the replica's data" in shown(cluster, others[2])["missing"][0]["detail"]
    cluster.start(home)
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 30.0)


@seeds
def test_a_redeploy_waits_for_a_home_node_that_was_cut_off_just_before_the_removal(seed: int) -> None:
    """The other nodes finish the removal while they still consider the home node alive."""
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    others = [host for host in cluster.hosts if host is not home]
    holder = next(host for host in others if host.agent is not None and host.agent.deployments)
    cluster.cut(home)
    cluster.answer(holder, "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not any(host.agent and host.agent.deployments for host in others), 2.0)
    assert all(host.agent is not None and home.node in host.agent.alive for host in others)
    cluster.run(10.0)
    cluster.answer(holder, "deploy", {"spec": to_json(DATABASE)})
    cluster.run(60.0)
    assert cluster.running() == {"web/1": [home.name]}
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 30.0)
    cluster.run(20.0)
    assert cluster.running() == {"web/1": [home.name]}


@seeds
def test_only_the_home_node_remembers_a_removed_application(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    cluster.answer(home, "remove", {"app": "shop"})
    cluster.run(20.0)
    keeping = [host.name for host in cluster.hosts if host.agent and host.agent.here.retained_data.deployments]
    assert keeping == [home.name]


@seeds
def test_a_deploy_through_a_just_started_agent_updates_the_existing_deployment(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), DATABASE)
    home = database(cluster)
    entry_host = next(host for host in cluster.hosts if host.agent is not None and not host.agent.deployments)
    cluster.kill(entry_host)
    cluster.run(1.0)
    cluster.start(entry_host)
    assert cluster.answer(entry_host, "deploy", {"spec": to_json(DATABASE)})["created"] is False
    cluster.run(20.0)
    assert cluster.running() == {"web/1": [home.name]}


@seeds
def test_services_that_share_a_volume_move_together_when_their_data_is_abandoned(seed: int) -> None:
    data = Mount(MountType.VOLUME, "data", "/data")
    services = (
        Service("db", image="db", mounts=(data,), partition=Partition.HOLD, replicas=2),
        Service("reader", image="reader", mounts=(replace(data, read_only=True),), replicas=1),
    )
    cluster = settled(cluster_of(4, seed), Spec("shop", services))
    (name,) = cluster.running()["reader/1"]
    home = next(host for host in cluster.hosts if host.name == name)
    assert cluster.command(home, "leave", {"abandon_data": True}, wait_s=60.0).error is None
    assert cluster.run_until(lambda: len(cluster.running()) == 3 and name not in str(cluster.running()), 30.0)
    assert cluster.running()["reader/1"][0] in {where for slot in ("db/1", "db/2") for where in cluster.running()[slot]}


@seeds
def test_a_bad_version_deployed_on_the_other_side_of_a_partition_causes_no_data_loss(
    seed: int,
) -> None:
    cluster = cluster_of(6, seed)
    data_loss = DataLoss(cluster, CommandLog(cluster))
    cluster.watch(data_loss)
    others = cluster.hosts[3:]
    cluster.partition(cluster.hosts[:3], others)
    cluster.run(15.0)
    home = database(settled(cluster, DATABASE, new_data=True))
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.2))
    bad = replace(DATABASE, services=(replace(DATABASE.services[0], image="bad"),))
    assert cluster.deploy(others[0], bad, new_data=True).error is None
    cluster.run(20.0)
    cluster.heal()
    cluster.run(60.0)
    assert not cluster.running() or runs(cluster, 1, [home])
    cluster.answer(others[0], "deploy", {"spec": to_json(DATABASE)})
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 400.0)
    assert data_loss.findings == []


@seeds
@pytest.mark.parametrize("is_released", [False, True])
def test_a_redeploy_waits_for_a_home_node_that_gossip_has_forgotten(seed: int, is_released: bool) -> None:
    cluster, home, others = removed_with_home_down(seed)
    cluster.answer(others[1], "deploy", {"spec": to_json(DATABASE)})
    cluster.run(10.0)
    for host in cluster.hosts:
        cluster.driver.skip_time(host, 8 * 86400.0)
    cluster.run(60.0)
    assert not cluster.running()
    if is_released:
        # Ask a member directly: a relay checks signed commands against its own clock, and the operator's clock has not
        # jumped.
        holder = next(host for host in others if host.agent and host.agent.deployments)
        cluster.answer(holder, "release", {"app": "shop", "slot": "web/1"})
        assert cluster.run_until(lambda: runs(cluster, 1, others), 60.0)
    else:
        cluster.start(home)
        assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)


@seeds
def test_an_application_removed_over_a_week_ago_is_redeployed_on_its_home_node(seed: int) -> None:
    cluster, home, others = removed_with_home_down(seed)
    for host in cluster.hosts:
        cluster.driver.skip_time(host, 8 * 86400.0)
    cluster.run(10.0)
    cluster.answer(others[1], "deploy", {"spec": to_json(DATABASE)})
    cluster.run(60.0)
    assert not cluster.running()
    cluster.start(home)
    assert cluster.run_until(lambda: runs(cluster, 1, [home]), 60.0)


@seeds
def test_an_update_keeps_a_slot_with_its_second_data_copy_while_the_first_is_down(seed: int) -> None:
    cluster = cluster_of(6, seed)
    first_side, second_side = cluster.hosts[:3], cluster.hosts[3:]
    cluster.partition(first_side, second_side)
    cluster.run(15.0)
    assert cluster.deploy(first_side[0], DATABASE, new_data=True).error is None
    cluster.run(5.0)
    first = database(cluster)
    assert cluster.deploy(second_side[0], DATABASE, new_data=True).error is None
    cluster.run(5.0)
    cluster.kill(first)
    cluster.heal()
    cluster.run(40.0)
    second = database(cluster)
    assert second in second_side
    newer = replace(DATABASE, services=(replace(DATABASE.services[0], image="img:2"),))
    cluster.post(second, "deploy", {"spec": to_json(newer)})
    for _ in range(40):
        cluster.run(1.0)
        assert runs(cluster, 1, [second])
    cluster.start(first)
    assert cluster.run_until(lambda: runs(cluster, 1, [first]), 60.0)


@seeds
def test_a_host_stays_the_home_node_after_its_agent_forgets_the_removed_application(seed: int) -> None:
    cluster = cluster_of(6, seed)
    old = {host.name: host.storage.copy() for host in cluster.hosts}
    settled(cluster, DATABASE)
    home = database(cluster)
    member = next(host for host in cluster.live() if host is not home and host.agent and host.agent.deployments)
    cluster.answer(home, "remove", {"app": "shop"})
    cluster.run(10.0)
    cluster.kill(home)
    home.storage.restore(old[home.name])
    cluster.run(10.0)
    cluster.answer(member, "deploy", {"spec": to_json(DATABASE)})
    cluster.run(10.0)
    assert not cluster.running()
    cluster.start(home)
    assert cluster.run_until(lambda: bool(cluster.running()), 60.0)
    assert runs(cluster, 1, [home])


def test_a_reader_moves_to_the_remaining_writer_after_a_scale_down() -> None:
    mount = Mount(MountType.VOLUME, "data", "/data")
    reader = Service("reader", image="img", replicas=2, mounts=(replace(mount, read_only=True),))
    writer = Service("web", image="img", replicas=2, mounts=(mount,), partition=Partition.HOLD)
    cluster = settled(cluster_of(4, 1), Spec("shop", (reader, writer)))
    home = cluster.running()["web/1"]
    assert cluster.running()["reader/2"] != home
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 1}})
    assert cluster.run_until(lambda: cluster.running() == dict.fromkeys(("reader/1", "reader/2", "web/1"), home), 30.0)


def test_doctor_names_the_waiting_slot_and_a_mistaken_release_can_be_undone() -> None:
    cluster = settled(cluster_of(4, seed=1), DATABASE)
    home = database(cluster)
    member = next(host for host in cluster.live() if host is not home and host.agent.deployments)
    cluster.cut(home)
    cluster.run(20.0)
    findings = {finding["check"]: finding for finding in cluster.answer(member, "doctor")["findings"]}
    assert findings["data"]["what"] == f"shop/web/1 is not running: its data is on {home.name}"
    assert "starts EMPTY" in findings["data"]["remedy"]
    assert "'gary ps' shows whether a service waits" in findings["members"]["remedy"]

    cluster.answer(member, "release", {"app": "shop", "slot": "web/1"})
    cluster.run(20.0)
    cluster.heal()
    cluster.run(30.0)
    assert database(cluster) is not home
    assert "data" not in {finding["check"] for finding in cluster.answer(member, "doctor")["findings"]}
    cluster.answer(member, "release", {"app": "shop", "slot": "web/1", "to": home.name})
    assert cluster.run_until(lambda: cluster.running() == {"web/1": [home.name]}, 60.0)


def test_releasing_a_replica_that_has_never_run_names_the_data_and_the_replicas_that_follow() -> None:
    (web,) = DATABASE.services
    cluster = settled(cluster_of(3, 1), replace(DATABASE, services=(replace(web, share_data=True),)))
    home = database(cluster)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.kill(home)
    cluster.run(20.0)
    cluster.answer(other, "scale", {"app": "shop", "services": {"web": 2}})
    released = cluster.answer(other, "release", {"app": "shop", "slot": "web/2", "to": other.name})
    assert [(left["node_name"], left["sources"]) for left in released["left"]] == [(home.name, ["data"])]
    assert released["notes"] == ["this also releases the data of web/1, which is shared with web/2"]
    assert cluster.run_until(lambda: runs(cluster, 2, [other]), 30.0)
