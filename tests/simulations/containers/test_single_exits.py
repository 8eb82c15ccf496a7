"""After one exit, a replica that has been healthy loses its traffic, and gets it back as soon as a new one would."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.runtime.base import Health
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Mount, MountType, Order, Partition, Service, Spec, Update
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import is_whole
from tests.simulations.traffic import Running, Traffic, traffic_of

WEB = Service("web", image="img", replicas=2, healthcheck=Healthcheck(("CMD", "true")))
START_S = 8.0


def slow_starters(service: Service) -> tuple[Traffic, Running]:
    traffic = traffic_of()
    for host in traffic.cluster.hosts:
        host.engine.behave("img", Behaviour(healthy_after_s=START_S))
        host.engine.behave("bad", Behaviour(healthy_after_s=-1, ends_after_s=0.3))
    traffic.deploy(Spec("shop", (service,)))
    traffic.cluster.run(START_S + 4)
    assert is_whole(traffic.cluster, traffic.cluster.hosts[0])
    return traffic, traffic.one("web/2")


def crash(traffic: Traffic, replica: Running) -> None:
    replica.host.engine.crash(replica.container.id, traffic.cluster.clock.now)


def restart_unseen(traffic: Traffic, replica: Running) -> None:
    crash(traffic, replica)
    replica.host.engine.start_by_hand(replica.container.id, traffic.cluster.clock.now)


def restart_while_the_agent_is_down(traffic: Traffic, replica: Running) -> None:
    traffic.cluster.kill(replica.host, with_host=False)
    restart_unseen(traffic, replica)
    traffic.cluster.start(replica.host)


def remove(traffic: Traffic, replica: Running) -> None:
    crash(traffic, replica)
    replica.host.engine.vanish(replica.container.id)


@pytest.mark.parametrize(
    ("end", "mounts"),
    [
        *((end, ()) for end in (crash, restart_unseen, restart_while_the_agent_is_down, remove)),
        (crash, (Mount(MountType.VOLUME, "", "/data"),)),
    ],
)
def test_a_restarted_replica_is_starting_and_gets_no_traffic_until_its_check_passes(end, mounts):
    traffic, replica = slow_starters(replace(WEB, mounts=mounts))
    cluster, routed_by = traffic.cluster, traffic.routed_by(replica)
    end(traffic, replica)
    cluster.run(START_S - 3)
    assert traffic.routed_by(traffic.one("web/2")) == []
    for host in cluster.hosts:
        status, (row,) = cluster.answer(host, "status", {"app": "shop"}), cluster.answer(host, "ps")["deployments"][-1:]
        assert [slot["state"] for slot in status["slots"]] == ["healthy", "starting"]
        assert (status["state"], row["state"], row["healthy"]) == ("converging", "converging", 1)
        assert "is_deployed" not in status
    cluster.run(6.0)
    assert is_whole(cluster, cluster.hosts[0])
    assert traffic.routed_by(traffic.one("web/2")) == routed_by != []


def test_a_replica_keeps_its_traffic_when_the_engine_checks_the_same_run_anew():
    traffic, replica = slow_starters(WEB)
    replica.host.engine.set_health(replica.container.id, Health.STARTING)
    traffic.cluster.run(3.0)
    assert is_whole(traffic.cluster, replica.host)


@pytest.mark.parametrize("order", Order)
def test_a_restart_does_not_give_a_replica_the_version_that_has_paused_the_update(order):
    web = replace(WEB, update=Update(order=order))
    traffic, _ = slow_starters(web)
    traffic.deploy(Spec("shop", (replace(web, image="bad"),)))
    traffic.cluster.run(5.0)
    old = [each for each in traffic.running() if each.request.service.image == "img"]
    for each in old:
        crash(traffic, each)
    traffic.cluster.run(START_S + 4)
    assert old
    assert all(traffic.runs(each) and traffic.routed_by(each) for each in old)


def test_a_crash_loop_does_not_write_to_the_document_at_each_restart():
    traffic, replica = slow_starters(replace(WEB, mounts=(Mount(MountType.VOLUME, "", "/data"),)))

    def crash_for(seconds: int) -> object:
        for _ in range(seconds):
            for each in traffic.running("web/2"):
                crash(traffic, each)
            traffic.cluster.run(1.0)
        return [each.document.replica.heads() for each in replica.host.agent.deployments.values()]

    assert crash_for(15) == crash_for(30)


def test_a_replica_that_a_restart_of_docker_has_stopped_is_healthy_again_within_seconds():
    world = Replicated()
    home, cluster = world.deploy(database(Partition.FAILOVER)), world.cluster
    cluster.run(15.0)
    (container,) = home.engine.present(cluster.clock.now)
    home.engine.crash(container.id, cluster.clock.now)
    home.engine.go_down()
    cluster.run(5.0)
    assert not is_whole(cluster, home)
    home.engine.come_up()
    assert cluster.run_until(lambda: is_whole(cluster, home), 5.0, 0.5)
