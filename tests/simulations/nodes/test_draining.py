"""Tests of ``gary drain``, ``gary undrain`` and the handover before a host shuts down."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.deployments.volumes.anonymous_volumes import SETTLE_S
from gary.core.host_shutdown import STALLED_S
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.memory import Behaviour
from gary.spec import (
    Constraint,
    Mode,
    Mount,
    MountType,
    Partition,
    Port,
    RestartCondition,
    RestartPolicy,
    Service,
    Spec,
)
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Safely, app, asked, cluster_of, is_whole, per_host, runs, settled
from tests.simulations.traffic import traffic_of

pytestmark = pytest.mark.long

NAMED = Service("db", image="db", mounts=(Mount(MountType.VOLUME, "rows", "/rows"),), partition=Partition.HOLD)
ANONYMOUS = Service("db", image="db", mounts=(Mount(MountType.VOLUME, "", "/rows"),))
WEB = Service("web", image="img", replicas=3)
ONCE = RestartPolicy(RestartCondition.NONE)
each_kind_of_data = pytest.mark.parametrize("db", [NAMED, ANONYMOUS], ids=["named", "anonymous"])


def shop(*services: Service, hosts: int = 3) -> Cluster:
    return settled(cluster_of(hosts, 1), Spec("shop", tuple(sorted(services, key=lambda service: service.name))))


def host_of(cluster: Cluster, slot: str) -> Host:
    (name,) = cluster.running()[slot]
    return next(host for host in cluster.hosts if host.name == name)


def other_than(cluster: Cluster, host: Host) -> Host:
    return next(other for other in cluster.live() if other is not host)


def error_of(cluster: Cluster, host: Host, operation: str, **arguments: Any) -> CommandError:
    with pytest.raises(CommandError) as raised:
        list(cluster.operator(host).command(OPERATIONS[operation], arguments))
    return raised.value


def drained(cluster: Cluster, host: Host) -> list[str]:
    return [node["name"] for node in cluster.answer(host, "nodes")["nodes"] if node["drained"]]


def shutdown_time_s(cluster: Cluster, *hosts: Host, limit_s: float = 60.0) -> float:
    began_s = cluster.clock.now
    for host in hosts:
        cluster.shut_down(host, limit_s)
    assert cluster.run_until(lambda: all(host.agent is None for host in hosts), 100.0)
    took_s = cluster.clock.now - began_s
    cluster.run(0.6)  # The hosts power off.
    return took_s


# Drain


def test_a_drained_node_hands_over_its_replicas_and_takes_none_even_after_a_reboot() -> None:
    cluster, safely = cluster_of(3, 1), Safely()
    cluster.watch(safely)
    settled(cluster, app(3))
    first, second, _ = cluster.hosts

    items = list(asked(cluster, first, "drain", {"node": second.name}))

    assert items[0]["moving"] == 1
    assert items[-1] == {"node": second.node, "name": "n1", "drained": True, "staying": [], "withheld": []}
    assert runs(cluster, 3)
    assert "n1" not in per_host(cluster)
    cluster.kill(second)
    cluster.start(second)
    cluster.run(5.0)
    settled(cluster, app(6), second)
    settled(cluster, app(2, name="blog"), second)
    assert "n1" not in per_host(cluster)
    assert drained(cluster, first) == ["n1"]
    findings = cluster.answer(first, "doctor")["findings"]
    assert [finding["what"] for finding in findings if finding["check"] == "drain"] == ["drained nodes: n1"]

    assert cluster.answer(first, "undrain", {"node": second.name})["drained"] is False
    cluster.restart(second)
    cluster.run(5.0)
    settled(cluster, app(7))
    assert per_host(cluster)["n1"] == 1
    assert drained(cluster, first) == []
    assert safely.violations == []


def test_a_drained_replica_stops_only_when_no_host_sends_it_traffic_and_its_replacement_runs() -> None:
    traffic = traffic_of(app(2, networks=("default",), ingress=(Port(80, host=8080),)))
    host = traffic.one("web/1").host

    traffic.cluster.answer(host, "drain")

    (signal,) = traffic.signals
    assert (signal.slot, signal.routed_by, sorted(signal.beside)) == ("web/1", [], ["web/1", "web/2"])
    traffic.cluster.run(40.0)
    assert host.private_network is not None
    (route,) = (route for network in host.private_network.applied.networks for route in network.ingress)
    assert len(route.replicas) == 2


@each_kind_of_data
def test_a_stateful_replica_stays_is_updated_and_waits_for_its_drained_host_to_reboot(db: Service) -> None:
    sidecar = Service("exporter", image="exporter", network_mode="none", network_of="db")
    cluster = shop(db, sidecar, WEB)
    home = host_of(cluster, "db/1")
    other = other_than(cluster, home)
    cluster.restart(home)
    cluster.run(3.0)

    staying = cluster.answer(other, "drain", {"node": home.name})["staying"]

    assert staying == [{"application": "shop", "slot": slot} for slot in ("db/1", "exporter/1")]
    assert per_host(cluster)[home.name] == 2
    before = cluster.started()
    settled(cluster, Spec("shop", (replace(db, image="db:2"), sidecar, WEB)), other)
    assert cluster.started() != before
    assert host_of(cluster, "db/1") is home
    cluster.kill(home)
    cluster.run(40.0)
    assert sorted(cluster.running()) == ["web/1", "web/2", "web/3"]
    cluster.start(home)
    assert cluster.run_until(lambda: is_whole(cluster, other), 30.0, 1.0)
    assert (host_of(cluster, "db/1"), host_of(cluster, "exporter/1")) == (home, home)


def test_anonymous_volumes_are_remembered_when_the_container_is_gone_after_an_agent_restart() -> None:
    cluster = shop(ANONYMOUS)
    home = host_of(cluster, "db/1")
    cluster.kill(home, with_host=False)
    home.engine.vanish(home.engine.present(cluster.clock.now)[0].id)
    home.engine.behave("db", Behaviour(refusal="no space left"))
    cluster.start(home)
    cluster.run(2.0)

    assert cluster.answer(home, "drain")["staying"] == [{"application": "shop", "slot": "db/1"}]
    cluster.run(20.0)
    assert cluster.running() == {}


def test_a_replica_with_unwritten_volumes_can_be_released_from_a_drained_host_and_fails_over_after_undrain() -> None:
    cluster = cluster_of(4, 1)
    cluster.registry.not_writing.add(ANONYMOUS.image)
    settled(cluster, Spec("shop", (ANONYMOUS,)))
    home = host_of(cluster, "db/1")
    cluster.answer(home, "drain")
    cluster.kill(home)
    cluster.run(15.0)
    cluster.answer(cluster.live()[0], "release", {"app": "shop", "slot": "db/1"})
    cluster.run(10.0)

    second = host_of(cluster, "db/1")
    cluster.answer(second, "drain")
    cluster.answer(second, "undrain")
    cluster.run(SETTLE_S)
    cluster.kill(second)
    assert cluster.run_until(lambda: "db/1" in cluster.running(), 30.0)


def test_leaving_treats_anonymous_volumes_as_data() -> None:
    cluster = shop(ANONYMOUS)
    home = host_of(cluster, "db/1")

    assert "the data of shop/db/1 would be left behind" in error_of(cluster, home, "leave").message

    assert cluster.answer(home, "leave", {"abandon_data": True})["left"]
    assert host_of(cluster, "db/1") is not home


def test_a_running_job_finishes_on_the_drained_node_and_runs_only_once() -> None:
    cluster = cluster_of(3, 1)
    for host in cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=10.0, exit_code=0))
    cluster.deploy(cluster.hosts[0], Spec("shop", (Service("job", image="job", restart=ONCE, is_job=True),)))
    cluster.run(3.0)
    host = host_of(cluster, "job/1")

    number = cluster.post(host, "drain", {})
    cluster.run(5.0)

    assert cluster.running() == {"job/1": [host.name]}
    assert not host.replies[number][-1].last
    cluster.run(5.0)
    assert host.replies[number][-1].item["drained"]
    assert cluster.running() == {}
    assert is_whole(cluster, host)


def test_a_global_service_stops_on_a_drained_node_and_returns_but_a_global_job_is_not_repeated() -> None:
    cluster = cluster_of(3, 1)
    for host in cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=3.0, exit_code=0))
    job = Service("job", image="job", mode=Mode.GLOBAL, restart=ONCE, is_job=True)
    settled(cluster, Spec("shop", (job, Service("web", image="img", mode=Mode.GLOBAL))))
    host = cluster.hosts[1]

    cluster.answer(host, "drain")
    assert per_host(cluster) == {"n0": 1, "n2": 1}
    cluster.answer(host, "undrain")

    assert not cluster.run_until(lambda: f"job/{host.node}" in cluster.running(), 10.0)
    assert per_host(cluster) == {"n0": 1, "n1": 1, "n2": 1}
    assert is_whole(cluster, host)


def test_a_global_service_that_ignores_drains_keeps_running_also_after_a_reboot_until_the_node_leaves():
    cluster = shop(Service("web", image="img", mode=Mode.GLOBAL, service_labels=(("gary.ignore-drain", "true"),)))
    first, host, _ = cluster.hosts

    cluster.answer(host, "drain")
    assert not cluster.run_until(lambda: "n1" not in per_host(cluster), 10.0)
    assert is_whole(cluster, first)
    cluster.kill(host, with_host=True)
    cluster.run(20.0)
    cluster.start(host)
    assert cluster.run_until(lambda: "n1" in per_host(cluster) and is_whole(cluster, first), 30.0)
    cluster.answer(host, "leave")
    assert per_host(cluster) == {"n0": 1, "n2": 1}


def test_a_drain_that_cannot_finish_says_why_and_keeps_the_replica_running() -> None:
    cluster = shop(Service("web", image="img", constraints=(Constraint("node.hostname", True, "n1"),)))
    first, second, third = cluster.hosts

    error = error_of(cluster, first, "drain", node="n1", timeout_s=5.0)

    assert error.message.startswith("timed out draining n1 (1 replica not moved yet: shop/web/1; no node can take")
    assert "constraint node.hostname == n1 is not satisfied (2)" in error.message
    assert (cluster.running(), drained(cluster, first)) == ({"web/1": ["n1"]}, ["n1"])
    for host in (first, third):
        cluster.answer(host, "drain")
    assert "no other node accepts replicas" in error_of(cluster, second, "drain").message


def test_a_drained_node_keeps_a_container_that_is_wanted_again_before_it_has_stopped() -> None:
    traffic = traffic_of(app(2, networks=("default",), constraints=(Constraint("node.hostname", True, "n1"),)))
    cluster = traffic.cluster
    cluster.post(cluster.hosts[1], "drain", {})
    cluster.run(1.0)
    for replicas in (1, 2):
        cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": replicas}})
        cluster.run(0.5)
    cluster.run(5.0)
    assert traffic.signals == []


def test_a_drain_survives_a_restart_of_the_drained_agent() -> None:
    cluster = shop(WEB)
    first, second, _ = cluster.hosts
    number = cluster.post(first, "drain", {"node": "n1"})
    cluster.run(0.3)
    cluster.restart(second)

    assert cluster.run_until(lambda: first.replies[number][-1].last, 30.0)
    assert first.replies[number][-1].item["drained"]
    assert "n1" not in per_host(cluster)


def test_a_node_that_is_unknown_or_down_cannot_be_drained() -> None:
    cluster = Cluster(3, 1)
    first, _, down = cluster.hosts
    cluster.form()
    cluster.kill(down)
    cluster.run(15.0)

    assert error_of(cluster, first, "drain", node="n9").code is ErrorCode.NOT_FOUND
    assert error_of(cluster, first, "drain", node="n2").code is ErrorCode.UNAVAILABLE


def test_a_node_without_the_ca_key_drains_another_only_for_an_operator_of_the_cluster() -> None:
    cluster = Cluster(3, 1)
    first, second, plain = cluster.hosts
    plain.vouches = False
    cluster.join_all()
    cluster.run(5.0)
    assert plain.agent is not None
    refusals: list[CommandError] = []
    plain.agent.here.requests.ask(
        second.node,
        "drain_node",
        {"drained": True},
        cluster.clock.now,
        timeout_s=3.0,
        heard=print,
        failed=refusals.append,
    )

    assert error_of(cluster, plain, "drain", node="n1").code is ErrorCode.REFUSED
    assert [error.code for error in refusals] == [ErrorCode.REFUSED]
    assert drained(cluster, second) == []
    cluster.answer(plain, "drain")
    cluster.answer(first, "admit", {"key": cluster.operator_key.public.hex()})
    cluster.run(3.0)
    cluster.answer(plain, "drain", {"node": "n1"})
    cluster.run(2.0)
    assert drained(cluster, first) == ["n1", "n2"]


def test_only_an_operator_of_the_application_learns_its_slots_through_a_node_that_is_no_member() -> None:
    cluster = settled(cluster_of(3, 1), Spec("shop", (NAMED,), 1))
    home = host_of(cluster, "db/1")
    outsider = next(host for host in cluster.hosts if host.agent is not None and not host.agent.deployments)
    cluster.answer(outsider, "drain")  # Otherwise it could be chosen to store a copy of the document.
    arguments = {"node": home.name}

    *_, plain = asked(cluster, outsider, "drain", arguments)
    *_, stranger = cluster.operator(outsider, KeyPair(bytes(32))).command(ops.DRAIN, arguments)

    assert "shop" not in str(plain)
    assert "db/1" not in str(plain)
    assert (stranger["staying"], len(stranger["withheld"])) == ([], 1)
    assert cluster.answer(outsider, "drain", arguments)["staying"] == [{"application": "shop", "slot": "db/1"}]


# Shutdown


@each_kind_of_data
def test_a_shutdown_hands_over_stateless_replicas_and_the_node_takes_work_again_after_the_boot(db: Service) -> None:
    cluster = shop(db, WEB)
    home = host_of(cluster, "db/1")
    other = other_than(cluster, home)

    assert shutdown_time_s(cluster, home) < 5.0

    assert runs(cluster, 3)
    cluster.run(40.0)
    assert runs(cluster, 3)
    cluster.start(home)
    cluster.run(5.0)
    settled(cluster, Spec("shop", (db, replace(WEB, replicas=4))), other)
    assert cluster.running()["db/1"] == cluster.running()["web/4"] == [home.name]


def test_restarting_only_the_agent_moves_nothing() -> None:
    cluster = shop(WEB)
    before = cluster.started()
    cluster.stop(cluster.hosts[1])
    cluster.run(5.0)
    cluster.start(cluster.hosts[1])
    cluster.run(15.0)
    assert cluster.started() == before


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_hosts_that_all_shut_down_at_once_do_not_wait_and_run_their_replicas_again(seed: int) -> None:
    cluster = settled(cluster_of(3, seed), Spec("shop", (WEB,)))
    before = cluster.running()

    assert shutdown_time_s(cluster, *cluster.hosts) < 5.0

    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(20.0)
    assert cluster.running() == before


def test_a_replica_that_no_node_can_take_delays_the_shutdown_briefly_and_gets_no_more_traffic() -> None:
    traffic = traffic_of(app(3, networks=("default",), replicas_per_node_max=1))
    cluster, running = traffic.cluster, traffic.one("web/1")
    began_s = cluster.clock.now

    cluster.shut_down(running.host)

    assert cluster.run_until(lambda: running.host.agent is None, 60.0)
    assert cluster.clock.now - began_s < STALLED_S + 4.0
    assert traffic.routed_by(running) == []


def test_a_shutdown_ends_at_its_limit_while_a_replacement_is_still_starting() -> None:
    cluster = shop(WEB)
    for host in cluster.hosts:
        host.timing.start_s = (100.0, 100.0)
    assert 12.0 < shutdown_time_s(cluster, cluster.hosts[1], limit_s=20.0) <= 20.1
