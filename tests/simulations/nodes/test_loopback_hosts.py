"""A service that may serve or use a program on its host leaves that host only if it is lost."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.scheduling.loopback_hosts import REBOOT_S
from gary.model.host_faults import HostFault
from gary.spec import Partition, Port, RuntimeName, Service, Spec, to_json
from gary.spec.ties import without_optional_ties
from tests.gary.spec.test_ties import GATEWAY, mounts, ports, shop
from tests.simulations.nodes.test_host_choices import report
from tests.simulations.nodes.test_host_needs import codes, started_on
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, cluster_of, growth, is_whole, settled
from tests.simulations.volumes.test_ties import Tied, on

pytestmark = pytest.mark.long

PORTS = (Port(80, host=8080, host_ip="127.0.0.1"),)
LOCAL = app(1, ports=PORTS)
MOVED = "loopback_port_moved"


def running(spec=LOCAL):
    """Return a cluster that runs ``spec``, the host that got the deploy, and another one."""
    cluster = cluster_of(3, 1)
    settled(cluster, spec, cluster.hosts[1])
    return cluster, cluster.hosts[1], cluster.hosts[0]


def host_of(cluster):
    (name,) = cluster.running()["web/1"]
    return next(host for host in cluster.hosts if host.name == name)


def fail_over(cluster, host):
    cluster.kill(host)
    assert cluster.run_until(lambda: MOVED in codes(cluster, cluster.live()[0]), 60.0, 1.0)
    cluster.run(5.0)
    return host_of(cluster)


@pytest.mark.parametrize("index", range(3))
def test_it_first_starts_on_the_host_that_got_the_deploy(index):
    cluster = cluster_of(3, 1)
    assert host_of(settled(cluster, LOCAL, cluster.hosts[index])) is cluster.hosts[index]


def test_a_drain_leaves_it_and_its_sidecar_and_says_why():
    sidecar = Service("agent", image="img", network_of="web", network_mode="none")
    cluster, host, _ = running(Spec("shop", (sidecar, *LOCAL.services)))
    started = started_on(cluster)
    code, output = run_gary(cluster, host, "drain", "--move-data")
    cluster.run(30.0)
    assert (code, output.count(f"programs on {host.name} may use 127.0.0.1:8080"), started) == (0, 2, set())


def test_no_fault_crash_loop_update_stop_or_reboot_moves_it():
    cluster, host, other = running()
    started = started_on(cluster)
    for _ in range(8):
        for container in host.engine.present(cluster.clock.now):
            host.engine.crash(container.id, cluster.clock.now)
        cluster.run(5.0)
    settled(cluster, app(1, ports=PORTS, image="new"), other)
    cluster.answer(other, "stop", {"app": "shop"})
    cluster.run(5.0)
    cluster.answer(other, "start", {"app": "shop"})
    cluster.run(5.0)
    cluster.answer(host, "scale", {"app": "shop", "services": {"web": 0}})
    cluster.run(5.0)
    cluster.answer(host, "scale", {"app": "shop", "services": {"web": 1}})
    cluster.run(5.0)
    cluster.shut_down(host)
    cluster.run(120.0)
    cluster.start(host)
    assert cluster.run_until(lambda: is_whole(cluster, other), 30.0, 0.5)
    report(host.name, HostFault.CANNOT_START_CONTAINERS, cluster)
    report(host.name, HostFault.DATA_UNWRITABLE, cluster)
    cluster.run(60.0)
    assert started == {host.name}


def test_after_a_failover_a_problem_names_the_port_until_it_has_returned_with_its_host():
    cluster, host, other = running()
    assert "programs on its old host lose" in run_gary(cluster, host, "status", "shop")[1]
    fail_over(cluster, host)
    (problem,) = cluster.answer(other, "status", {"app": "shop"})["other_problems"]
    assert f"programs on {host.name} no longer reach web/1 at 127.0.0.1:8080" in problem["cause"]
    cluster.start(host)
    assert cluster.run_until(lambda: cluster.running() == {"web/1": [host.name]}, 30.0, 0.5)
    cluster.run(40.0)
    assert (codes(cluster, host), growth(cluster, 60.0), host_of(cluster)) == (set(), [], host)


def test_a_host_that_does_not_return_from_a_shutdown_counts_as_lost():
    cluster, host, other = running()
    cluster.shut_down(host)
    assert cluster.run_until(lambda: MOVED in codes(cluster, other), REBOOT_S + 60.0, 10.0)


def test_accepting_the_failover_ends_the_problem_and_keeps_it_on_its_new_host():
    cluster, host, other = running()
    new = fail_over(cluster, host)
    assert f"stays on {new.name}" in run_gary(cluster, other, "accept", "shop/web/1")[1]
    cluster.start(host)
    cluster.run(30.0)
    assert (codes(cluster, other), host_of(cluster)) == (set(), new)


@pytest.mark.parametrize("spec", [LOCAL, app(1, ports=PORTS, mounts=(VOLUME,), partition=Partition.HOLD)])
def test_an_operator_moves_it_without_a_problem(spec):
    cluster, host, other = running(spec)
    assert "would move web/1" in run_gary(cluster, host, "move", "shop/web", "--dry-run")[1]
    assert host_of(cluster) is host
    assert f"to {other.name}" in run_gary(cluster, host, "move", "shop/web", "--to", other.name)[1]
    cluster.run(30.0)
    assert (codes(cluster, other), host_of(cluster)) == (set(), other)


def test_it_goes_to_another_host_when_its_own_leaves_the_cluster():
    cluster, host, other = running()
    assert cluster.command(host, "leave", {}).error is None
    assert cluster.run_until(lambda: codes(cluster, other) == {MOVED}, 10.0, 0.5)


def test_it_is_free_again_once_it_has_another_port():
    cluster, host, _ = running()
    settled(cluster, app(1, ports=(*PORTS, replace(PORTS[0], host=80, host_ip=""))))
    assert run_gary(cluster, host, "drain")[0] == 0
    assert host_of(cluster) is not host


def test_replicated_data_fails_over_with_a_problem_that_a_move_back_ends():
    it = Replicated()
    cluster, home = it.cluster, it.deploy(database(ports=PORTS))
    cluster.run(20.0)
    new = fail_over(cluster, home)
    cluster.start(home)
    cluster.run(30.0)
    assert (host_of(cluster), MOVED in codes(cluster, new)) == (new, True)
    third = next(host for host in cluster.hosts if host not in (home, new))
    for target in (home, third):
        assert run_gary(cluster, new, "move", "shop/web", "--to", target.name)[0] == 0
        assert (host_of(cluster), MOVED in codes(cluster, target)) == (target, False)


NAMES = ("host.docker.internal:host-gateway",)
CLIENT = app(1, extra_hosts=NAMES)


@pytest.mark.parametrize("index", range(3))
def test_a_server_with_a_name_for_its_host_starts_on_the_host_that_got_the_deploy_and_outlasts_a_drain(index):
    cluster = cluster_of(3, 1)
    host = cluster.hosts[index]
    assert host_of(settled(cluster, CLIENT, host)) is host
    started = started_on(cluster)
    settled(cluster, app(1, extra_hosts=NAMES, image="new"), cluster.hosts[index - 1])
    assert f"web may use programs on {host.name} through host.docker.internal" in run_gary(cluster, host, "drain")[1]
    cluster.run(10.0)
    assert started == {host.name}


def test_a_server_with_a_name_for_its_host_fails_over_with_a_problem_and_returns():
    cluster, host, other = running(CLIENT)
    fail_over(cluster, host)
    (problem,) = cluster.answer(other, "status", {"app": "shop"})["other_problems"]
    assert f"web/1 no longer reaches programs on {host.name} through host.docker.internal" in problem["cause"]
    cluster.start(host)
    assert cluster.run_until(lambda: cluster.running() == {"web/1": [host.name]}, 30.0, 0.5)


def test_colocate_false_frees_a_server_with_a_name_for_its_host():
    cluster, host, _ = running(CLIENT)
    settled(cluster, replace(CLIENT, services=tuple(map(without_optional_ties, CLIENT.services))))
    assert run_gary(cluster, host, "drain")[0] == 0
    assert host_of(cluster) is not host


def test_a_server_that_gets_a_name_for_its_host_joins_the_data_of_its_sibling_and_moves_with_it():
    it = Tied()
    one, two, three = it.cluster.hosts[:3]
    db, alone = {**mounts("data:/data"), **ports("5432:5432")}, {"x-gary": {"colocate": False}}
    it.up(shop(web={**GATEWAY, **alone, **on(one)}, db={**db, **on(two)}))
    it.up(shop(web=GATEWAY, db=db))
    assert it.settles_on_one_host(but=one.name)
    it.run(5.0)
    assert codes(it.cluster, one) == set()
    assert run_gary(it.cluster, two, "move", "shop/db", "--to", three.name)[0] == 0
    assert it.settles_on_one_host(but=two.name)
    assert codes(it.cluster, one) == set()


def test_the_deploy_says_how_to_reach_the_port_of_another_application():
    cluster = cluster_of(2, 1)
    assert "use a shared network" in str(cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(CLIENT)}))


ON_HOST = app(1, name="front", network_mode="host", runtime=RuntimeName.DOCKER)


def front_hosts(cluster, host):
    return [row["node_name"] for row in cluster.answer(host, "status", {"app": "front"})["slots"]]


@pytest.mark.parametrize("index", range(3))
def test_a_server_on_the_hosts_network_starts_and_stays_beside_the_loopback_port_of_another_application(index):
    cluster = cluster_of(3, 1)
    host = cluster.hosts[index]
    settled(settled(cluster, LOCAL, host), ON_HOST, host)
    assert "web may use programs on" in run_gary(cluster, host, "drain")[1]
    cluster.shut_down(host)
    cluster.run(60.0)
    cluster.start(host)
    cluster.run(20.0)
    assert front_hosts(cluster, host) == [host.name]


def test_a_drain_leaves_a_server_on_the_hosts_network_only_beside_such_a_port():
    cluster = settled(cluster_of(3, 1), ON_HOST)
    first = host_of(cluster)
    assert run_gary(cluster, first, "drain")[0] == 0
    host = host_of(cluster)
    assert host is not first
    settled(cluster, LOCAL, host)
    assert run_gary(cluster, host, "drain")[0] == 0
    cluster.run(20.0)
    assert (front_hosts(cluster, host), growth(cluster, 60.0)) == ([host.name], [])
    settled(cluster, replace(ON_HOST, services=tuple(map(without_optional_ties, ON_HOST.services))), host)
    assert cluster.run_until(lambda: front_hosts(cluster, host) != [host.name], 30.0, 1.0)
