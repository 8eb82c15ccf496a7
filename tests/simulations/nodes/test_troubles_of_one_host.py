"""Simulated failures on a single host: bad images, container engine outages, full disks and wrong clocks."""

import pytest

from gary.core.deployments.containers.outages import ENGINE_FAILOVER_S
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.volunteer_search import FAILED_S
from gary.runtime.base import ContainerState, Health
from gary.runtime.docker import connection
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Mode, Port, RestartCondition, RestartPolicy
from simulations import driver
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, has_all, is_whole, per_host, runs, settled, soak

pytestmark = pytest.mark.long

CHECK = Healthcheck(test=("CMD", "true"))
YEAR_S = 365 * 86_400.0

seeds = pytest.mark.parametrize("seed", SEEDS)


def nodes_that_tried(cluster: Cluster, slot: str) -> set[str]:
    (deployment, *_) = next(h.agent for h in cluster.live() if h.agent and h.agent.deployments).deployments.values()
    return {promise.node for promise in deployment.state.by_slot.get(slot, ())}


def changes(cluster: Cluster) -> dict[str, int]:
    return {
        host.name: deployment.document.replica.change_count
        for host in cluster.live()
        if host.agent is not None
        for deployment in host.agent.deployments.values()
    }


def test_new_slots_temporarily_avoid_a_host_that_failed_to_get_the_image() -> None:
    cluster = cluster_of(4, 1)
    unlucky = cluster.hosts[2]
    unlucky.engine.lose_image("img")
    cluster.deploy(cluster.hosts[0], app(4))
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0)
    assert unlucky.name not in per_host(cluster)
    for replicas in (5, 6, 7):
        cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": replicas}})
        assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 30.0)
        assert unlucky.node not in nodes_that_tried(cluster, f"web/{replicas}")
    unlucky.engine.gain_image("img")
    cluster.run(FAILED_S)
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 8}})
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 5.0)
    assert per_host(cluster)[unlucky.name] == 1


@seeds
@pytest.mark.parametrize("failure", ["exits", soak("missing"), "refused"])
def test_a_container_that_cannot_run_tries_two_nodes_and_the_document_stops_growing(seed: int, failure: str) -> None:
    cluster = cluster_of(5, seed)
    for host in cluster.hosts:
        match failure:
            case "exits":
                host.engine.behave("bad", Behaviour(ends_after_s=0.3, exit_code=3))
            case "missing":
                host.engine.lose_image("bad")
            case _:
                host.engine.behave("bad", Behaviour(refusal="no such device"))
    cluster.deploy(cluster.hosts[0], app(1, image="bad"))
    cluster.run(120.0)
    before = changes(cluster)
    cluster.run(900.0)
    assert changes(cluster) == before
    assert len(nodes_that_tried(cluster, "web/1")) <= 2
    status = cluster.answer(cluster.hosts[3], "status", {"app": "shop"})
    (slot,) = status["slots"]
    assert slot["state"] == PromiseState.FAILING
    expected = {"exits": "code 3", "missing": "bad", "refused": "no such device"}
    assert expected[failure] in slot["reason"]
    assert status["state"] == "degraded"


@seeds
def test_a_slot_recovers_when_its_image_becomes_available(seed: int) -> None:
    cluster = cluster_of(5, seed)
    for host in cluster.hosts:
        host.engine.lose_image("late")
    cluster.deploy(cluster.hosts[0], app(2, image="late"))
    cluster.run(60.0)
    for host in cluster.hosts:
        host.engine.gain_image("late")
    assert cluster.run_until(lambda: runs(cluster, 2), 120.0)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 30.0)


@seeds
def test_a_crashed_container_is_restarted_on_the_same_host(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    where = cluster.running()
    victim = cluster.hosts[1]
    (container,) = victim.engine.present(cluster.clock.now)
    victim.engine.crash(container.id, cluster.clock.now)
    assert cluster.run_until(lambda: runs(cluster, 5), 5.0)
    cluster.run(30.0)
    assert cluster.running() == where
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@seeds
def test_a_health_check_decides_when_a_slot_is_healthy(seed: int) -> None:
    cluster = cluster_of(5, seed)
    for host in cluster.hosts:
        host.engine.behave("slow", Behaviour(healthy_after_s=4.0))
    cluster.deploy(cluster.hosts[0], app(3, image="slow", healthcheck=CHECK))
    cluster.run(2.0)
    assert not is_whole(cluster, cluster.hosts[0])
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 5.0)


@seeds
def test_an_unhealthy_container_is_restarted_on_the_same_host(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5, healthcheck=CHECK))
    before = cluster.started()
    victim = cluster.hosts[1]
    (container,) = victim.engine.present(cluster.clock.now)
    victim.engine.set_health(container.id, Health.UNHEALTHY)
    cluster.run(0.5)
    assert not is_whole(cluster, cluster.hosts[0])
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 40.0)
    after = cluster.started()
    assert per_host(cluster)[victim.name] == 1
    assert sum(before.get(id) == at for id, at in after.items()) == 4


@seeds
def test_a_repeatedly_unhealthy_container_moves_to_another_host(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(1, healthcheck=CHECK))
    (name,) = per_host(cluster)
    victim = next(host for host in cluster.hosts if host.name == name)

    def fail_checks_until_moved() -> bool:
        for container in victim.engine.present(cluster.clock.now):
            if container.state is ContainerState.RUNNING and container.health is not Health.UNHEALTHY:
                victim.engine.set_health(container.id, Health.UNHEALTHY)
        return per_host(cluster)[victim.name] == 0

    assert cluster.run_until(fail_checks_until_moved, 120.0)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0)


@seeds
def test_a_short_engine_outage_restarts_no_container(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    before = cluster.started()
    cluster.hosts[2].engine.go_down()
    cluster.run(15.0)
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert "engine is not responding" in str(status)
    cluster.hosts[2].engine.come_up()
    cluster.run(15.0)
    assert cluster.started() == before
    assert all(is_whole(cluster, host) for host in cluster.hosts)


def test_the_simulated_engine_client_has_the_same_timeouts_as_the_real_one() -> None:
    assert (driver.LOOK_S_MAX, driver.OPERATE_S_MAX) == (connection.REQUEST_S_MAX, connection.START_S_MAX)


@seeds
def test_a_hanging_engine_counts_as_down_after_the_timeout_and_no_container_restarts(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10, replicas_per_node_max=2))
    before = cluster.started()
    host = cluster.hosts[2]
    assert host.agent is not None
    cluster.driver.set_engine_hanging(host, hangs=True)
    cluster.run(driver.LOOK_S_MAX - 5.0)
    assert host.agent.gauges()["engines_away"] == 0
    assert cluster.run_until(lambda: host.agent is not None and host.agent.gauges()["engines_away"] == 1, 60.0)
    cluster.run(15.0)
    assert "engine is not responding" in str(cluster.answer(cluster.hosts[0], "status", {"app": "shop"}))
    cluster.driver.set_engine_hanging(host, hangs=False)
    cluster.run(15.0)
    assert host.agent.gauges()["engines_away"] == 0
    assert cluster.started() == before
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@seeds
def test_a_container_that_a_hanging_engine_starts_after_the_timeout_is_adopted(seed: int) -> None:
    cluster = settled(cluster_of(3, seed), app(3))
    host = cluster.hosts[1]
    (container,) = host.engine.present(cluster.clock.now)
    # Make the container start slowly enough that the engine hangs during the start.
    host.timing.engine_late_s = 3.0
    host.engine.crash(container.id, cluster.clock.now)
    cluster.run(2.5)
    cluster.driver.set_engine_hanging(host, hangs=True)
    cluster.run(5.0)
    assert any(request.is_awaited for request in host.hanging)
    cluster.run(driver.OPERATE_S_MAX + 10.0)
    assert not host.hanging[0].is_awaited
    cluster.driver.set_engine_hanging(host, hangs=False)
    assert cluster.run_until(lambda: runs(cluster, 3), 30.0)
    cluster.run(30.0)
    assert runs(cluster, 3)
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@seeds
@pytest.mark.parametrize("agent", ["keeps running", "restarts"])
def test_an_engine_outage_does_not_remove_the_replica_of_a_global_service(seed: int, agent: str) -> None:
    cluster = settled(cluster_of(4, seed), app(1, mode=Mode.GLOBAL))
    before = cluster.started()
    host = cluster.hosts[2]
    host.engine.go_down()
    if agent == "restarts":
        cluster.restart(host)
    cluster.run(12.0)
    host.engine.come_up()
    cluster.run(15.0)
    assert cluster.started() == before
    assert all(is_whole(cluster, other) for other in cluster.hosts)


@seeds
def test_a_long_engine_outage_causes_failover_and_leaves_no_duplicates_afterwards(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    host = cluster.hosts[2]
    host.sees_processes = False
    host.engine.go_down()
    rest = [other for other in cluster.hosts if other is not host]
    assert cluster.run_until(lambda: has_all(cluster, 10, rest), 60.0)
    host.engine.come_up()
    assert cluster.run_until(lambda: runs(cluster, 10), 30.0)
    cluster.run(30.0)
    assert runs(cluster, 10)
    assert all(is_whole(cluster, other) for other in cluster.hosts)


@seeds
@pytest.mark.parametrize("failure", ["hangs", "is down"])
def test_a_job_that_outlives_its_engine_is_replaced_only_when_it_exits(seed: int, failure: str) -> None:
    cluster = settled(cluster_of(4, seed), app(1, ports=(Port(80),), restart=RestartPolicy(RestartCondition.NONE)))
    before = cluster.started()
    (slot_host,) = [host for host in cluster.hosts if host.engine.present(cluster.clock.now)]
    rest = [host for host in cluster.hosts if host is not slot_host]
    if failure == "hangs":
        cluster.driver.set_engine_hanging(slot_host, hangs=True)
    else:
        slot_host.engine.go_down()
    cluster.run(300.0)
    assert cluster.started() == before
    (slot,) = cluster.answer(rest[0], "status", {"app": "shop"})["slots"]
    assert slot["state"] == PromiseState.HEALTHY
    assert "the container engine is not responding, but the container is still running" in slot["reason"]
    (endpoint,) = cluster.answer(rest[0], "endpoints", {"app": "shop"})["endpoints"]
    assert endpoint["node"] == slot_host.node
    slot_host.engine.crash(next(iter(before)), cluster.clock.now)
    assert cluster.run_until(lambda: runs(cluster, 1, rest), 10.0)
    cluster.driver.set_engine_hanging(slot_host, hangs=False)
    slot_host.engine.come_up()
    cluster.run(60.0)
    assert runs(cluster, 1)
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@seeds
def test_slots_fail_over_when_an_engine_dies_with_its_containers_and_stays_down(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    host = cluster.hosts[2]
    host.engine.lose_power(cluster.clock.now)
    host.engine.go_down()
    assert cluster.run_until(lambda: runs(cluster, 10), ENGINE_FAILOVER_S + 10.0)


@seeds
def test_a_node_that_leaves_while_its_engine_is_down_hands_over_its_running_replicas(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    host = cluster.hosts[2]
    host.engine.go_down()
    cluster.run(5.0)
    assert runs(cluster, 5)
    assert cluster.command(host, "leave", {"timeout_s": 60.0}, wait_s=90.0).error is None
    rest = [other for other in cluster.hosts if other is not host]
    assert runs(cluster, 5, rest)


@seeds
def test_a_full_disk_fails_commands_and_other_hosts_take_its_replicas(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    host = cluster.hosts[1]
    host.storage.failing = "no space left on the disk"
    reply = cluster.command(host, "scale", {"app": "shop", "services": {"web": 12}})
    assert reply.error is not None
    assert "no space left" in str(reply.error)
    cluster.run(20.0)
    assert runs(cluster, 10, [other for other in cluster.hosts if other is not host])
    host.storage.failing = None
    assert cluster.run_until(lambda: runs(cluster, 12), 20.0)
    cluster.run(10.0)
    assert all(is_whole(cluster, other) for other in cluster.hosts)


@seeds
def test_failover_works_while_another_host_has_a_full_disk(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    cluster.hosts[1].storage.failing = "no space left on the disk"
    cluster.run(5.0)
    cluster.kill(cluster.hosts[2])
    assert cluster.run_until(lambda: runs(cluster, 10), 15.0)


@seeds
@pytest.mark.parametrize("skew_s", [-YEAR_S, soak(-3600.0), soak(3600.0), YEAR_S])
def test_a_clock_an_hour_or_a_year_off_loses_no_update(seed: int, skew_s: float) -> None:
    cluster = cluster_of(5, seed)
    cluster.hosts[1].wall_skew_s = skew_s
    cluster = settled(cluster, app(4))
    for host in cluster.hosts[1:3]:  # Only a deploy carries its host's time.
        cluster.deploy(host, app(4, environment=(("HOST", host.name),)))
        cluster.run(10.0)
    for replicas, host in ((6, cluster.hosts[1]), (8, cluster.hosts[2]), (10, cluster.hosts[1]), (7, cluster.hosts[0])):
        cluster.answer(host, "scale", {"app": "shop", "services": {"web": replicas}})
        assert cluster.run_until(lambda replicas=replicas: runs(cluster, replicas), 10.0)  # type: ignore[misc]
    cluster.run(10.0)
    assert runs(cluster, 7)
    assert all(is_whole(cluster, host) for host in cluster.hosts)
    behind = cluster.hosts[1:2] if skew_s < 0 else [cluster.hosts[0], *cluster.hosts[2:]]
    for host in behind:
        assert host.agent is not None
        assert any(event.kind == "clock" for event in host.agent.events), f"{host.name} should report clock skew"


@seeds
def test_a_corrupt_document_is_fetched_again_and_its_containers_keep_running(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    before = cluster.started()
    host = cluster.hosts[3]
    cluster.kill(host, with_host=False)
    corrupt_document(host)
    cluster.start(host)
    cluster.run(40.0)
    assert runs(cluster, 10)
    assert cluster.started() == before
    assert sorted(per_host(cluster).values()) == [2, 2, 2, 2, 2]


def corrupt_document(host: object) -> None:
    from gary.storage.base import PutSnapshot

    assert isinstance(host, Host)
    (id,) = host.storage.load().documents
    host.storage.write([PutSnapshot(id, b"\x85\x6f\x4a\x83 not a document")])


@seeds
def test_23_a_slow_disk_never_blocks_membership_events(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(5))
    slow, *_, victim = cluster.hosts
    slow.timing.write_s = (3600.0, 3600.0)
    cluster.run(60.0)
    gone = victim.node
    assert cluster.sees_all()
    cluster.kill(victim)

    def failure_is_seen_by(host: Host) -> bool:
        return host.agent is not None and gone not in host.agent.swim.alive()

    assert cluster.run_until(lambda: failure_is_seen_by(slow), 5.0)


@seeds
def test_redeploying_the_same_spec_lets_all_nodes_try_a_failing_slot_again(seed: int) -> None:
    cluster = cluster_of(4, seed)
    for host in cluster.hosts:
        host.engine.behave("img", Behaviour(ends_after_s=0.2, exit_code=1))
    assert cluster.deploy(cluster.hosts[0], app(1)).error is None
    cluster.run(120.0)
    (slot,) = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})["slots"]
    others = [host for host in cluster.hosts if host.name != slot["node_name"]]
    for host in others:
        host.engine.behave("img", Behaviour())
    cluster.run(400.0)
    assert not runs(cluster, 1, others), "no further node should try after two have failed"
    assert cluster.deploy(cluster.hosts[0], app(1)).error is None
    assert cluster.run_until(lambda: runs(cluster, 1, others), 60.0)
