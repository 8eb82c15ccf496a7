"""A container keeps its networks until it exits, and services stop in the reverse order of their start."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.core.deployments.containers.removal import SLACK_S
from gary.spec import DEFAULT_NETWORK, Constraint, Dependency, Mode, Network, Order, Partition, Service, Spec, Update
from tests.simulations.replicated import database
from tests.simulations.support import Safely, cluster_of, settled
from tests.simulations.traffic import EDGE, Traffic, traffic_of

STOP_S = 5.0
QUEUE = Spec("queue", (Service("broker", image="broker", networks=("edge",)),), networks=(EDGE,))
DB = Service("db", image="db", networks=("store",))
WORKER = Service(
    "worker",
    image="worker",
    networks=(DEFAULT_NETWORK, "edge", "store"),
    links=(("database", "db"),),
    dns=("10.0.0.53",),
    depends_on=(Dependency("db"),),
)
ELSEWHERE = replace(WORKER, networks=(DEFAULT_NETWORK,), links=(), dns=())


def shop(*services: Service) -> Spec:
    used = {network for service in services for network in service.networks}
    return Spec(
        "shop", services, networks=tuple(candidate for candidate in (EDGE, Network("store")) if candidate.name in used)
    )


def remove(traffic: Traffic) -> None:
    traffic.cluster.answer(traffic.one("db/1").host, "remove", {"app": "shop"})


def stop(traffic: Traffic, *services: str) -> None:
    traffic.cluster.answer(traffic.cluster.hosts[0], "stop", {"app": "shop", "services": list(services)})


STOPS: dict[str, Callable[[Traffic], object]] = {
    "scale down": lambda traffic: traffic.deploy(shop(DB, replace(WORKER, replicas=0))),
    "dropped": lambda traffic: traffic.deploy(shop(DB)),
    "update": lambda traffic: traffic.deploy(shop(DB, ELSEWHERE)),
    "start-first": lambda traffic: traffic.deploy(shop(DB, replace(ELSEWHERE, update=Update(order=Order.START_FIRST)))),
    "leave": lambda traffic: traffic.cluster.post(traffic.one("worker/1").host, "leave", {}),
    "remove": remove,
    "stop": stop,
}


def on(host: int, service: Service) -> Service:
    return replace(service, constraints=(Constraint("node.hostname", True, f"n{host}"),))


@pytest.mark.long
@pytest.mark.parametrize("cause", STOPS)
def test_a_stopping_container_keeps_its_connectivity_until_it_exits(cause: str) -> None:
    traffic = traffic_of(QUEUE, shop(DB, WORKER), hosts=4, stop_s=STOP_S)
    worker, db, broker = (traffic.one(slot) for slot in ("worker/1", "db/1", "broker/1"))
    assert worker.host not in (db.host, broker.host)
    network, began_s = worker.host.private_network, traffic.cluster.clock.now
    assert network is not None
    STOPS[cause](traffic)
    while traffic.runs(worker):
        assert worker.reaches("db") == worker.reaches("database") == db.addresses
        assert worker.reaches("broker") == broker.addresses
        clients = [client for applied in network.applied.networks for client in applied.clients]
        assert [client.resolvers for client in clients if client.address in worker.addresses] == [WORKER.dns] * 3
        assert traffic.cluster.clock.now < began_s + 30.0
        traffic.cluster.run(0.1)
    assert traffic.cluster.clock.now >= began_s + STOP_S


@pytest.mark.long
@pytest.mark.parametrize("order", Order)
def test_a_stopping_container_keeps_a_network_that_its_application_no_longer_uses(order: Order) -> None:
    alone = Service("worker", image="worker", networks=(DEFAULT_NETWORK, "edge"), update=Update(order=order))
    traffic = traffic_of(QUEUE, shop(alone), stop_s=STOP_S)
    worker, broker = traffic.one("worker/1"), traffic.one("broker/1")
    traffic.deploy(shop(replace(alone, networks=())))
    assert traffic.cluster.run_until(
        lambda: not traffic.runs(worker) or worker.reaches("broker") != broker.addresses, 30.0
    )
    assert not traffic.runs(worker)


@pytest.mark.long
def test_a_service_stays_reachable_in_a_dropped_network_until_it_is_updated() -> None:
    db = replace(DB, replicas=2)
    traffic = traffic_of(shop(db, replace(WORKER, networks=("store",))), stop_s=STOP_S)
    worker = traffic.one("worker/1")
    traffic.deploy(shop(replace(db, networks=()), ELSEWHERE))
    traffic.cluster.run(STOP_S)
    assert worker.reaches("db") == traffic.one("db/2").addresses


# Removing an application


def chain(**api: Any) -> Spec:
    """Return a spec where ``web`` (n2) needs ``api`` (n1), which needs ``db`` (n0). ``cron`` is independent."""
    services = (
        on(1, Service("api", image="api", depends_on=(Dependency("db"),), **api)),
        on(0, Service("cron", image="cron")),
        on(0, Service("db", image="db")),
        on(2, Service("web", image="web", depends_on=(Dependency("api"),))),
    )
    return Spec("shop", services)


def signalled(traffic: Traffic) -> list[str]:
    return [signal.slot for signal in traffic.signals]


def is_gone(traffic: Traffic) -> bool:
    agents = (host.agent for host in traffic.cluster.live() if host.agent is not None)
    return all(deployment.name != "shop" for agent in agents for deployment in agent.deployments.values())


def test_a_removal_stops_each_service_when_its_dependents_have_exited() -> None:
    traffic = traffic_of(chain(), stop_s=STOP_S)
    cluster = traffic.cluster
    remove(traffic)
    cluster.run(STOP_S + 1.0)
    progress = cluster.answer(cluster.hosts[0], "holders", {"app": "shop"})["removal"]
    assert progress == [{"service": "api", "waits_for": []}, {"service": "db", "waits_for": ["api"]}]
    assert cluster.run_until(lambda: is_gone(traffic), 2 * STOP_S)
    assert [(signal.slot, signal.beside) for signal in traffic.signals[2:]] == [("api/1", ["db/1"]), ("db/1", [])]
    cluster.run(1.0)
    assert not any(host.private_network and host.private_network.applied.networks for host in cluster.hosts)


@pytest.mark.long
def test_the_order_holds_through_a_service_without_replicas() -> None:
    traffic = traffic_of(chain(replicas=0), stop_s=STOP_S)
    remove(traffic)
    assert traffic.cluster.run_until(lambda: is_gone(traffic), 2 * STOP_S + 1.0)
    assert (traffic.signals[-1].slot, traffic.signals[-1].beside) == ("db/1", [])


@pytest.mark.long
def test_a_dead_member_delays_a_removal_only_until_it_is_declared_dead() -> None:
    traffic = traffic_of(chain())
    traffic.cluster.kill(traffic.cluster.hosts[2])
    remove(traffic)
    assert traffic.cluster.run_until(lambda: is_gone(traffic), 10.0)


@pytest.mark.long
def test_a_dependent_that_never_exits_delays_a_removal_only_for_the_grace_periods() -> None:
    traffic = traffic_of(chain(stop_grace_period_s=20.0))
    traffic.cluster.hosts[1].timing.stop_s = (600.0, 600.0)
    remove(traffic)
    traffic.cluster.run(10.0 + 20.0 + 2 * SLACK_S - 1.0)
    assert "db/1" not in signalled(traffic)
    traffic.cluster.run(2.0)
    assert "db/1" in signalled(traffic)


# Stopping services


def have_exited(traffic: Traffic, *slots: str) -> bool:
    return not any(running.slot in slots for running in traffic.running())


@pytest.mark.long
def test_a_stop_ends_each_service_when_its_dependents_have_exited() -> None:
    traffic = traffic_of(chain(), stop_s=STOP_S)
    stop(traffic)
    assert traffic.cluster.run_until(lambda: not any(traffic.running()), 3 * STOP_S + 1.0)
    assert [(signal.slot, signal.beside) for signal in traffic.signals[2:]] == [("api/1", ["db/1"]), ("db/1", [])]


@pytest.mark.long
def test_named_services_stop_in_order_and_do_not_wait_for_those_that_keep_running() -> None:
    traffic = traffic_of(chain(), stop_s=STOP_S)
    stop(traffic, "db", "api")
    assert traffic.cluster.run_until(lambda: have_exited(traffic, "api/1", "db/1"), 2 * STOP_S + 1.0)
    assert [(signal.slot, "api/1" in signal.beside) for signal in traffic.signals] == [
        ("api/1", False),
        ("db/1", False),
    ]


@pytest.mark.long
@pytest.mark.parametrize("second", [stop, remove])
def test_a_second_command_waits_for_the_containers_that_a_stop_has_signalled(second: Callable[[Traffic], None]) -> None:
    traffic = traffic_of(chain(replicas=0), stop_s=STOP_S)
    stop(traffic, "web")
    traffic.cluster.run(1.0)
    second(traffic)
    assert traffic.cluster.run_until(lambda: "db/1" in signalled(traffic), STOP_S)
    assert have_exited(traffic, "web/1")


@pytest.mark.long
def test_a_service_that_was_stopped_earlier_delays_no_stop() -> None:
    traffic = traffic_of(chain())
    stop(traffic, "web", "api")
    traffic.cluster.run(5.0)
    stop(traffic)
    assert traffic.cluster.run_until(lambda: not any(traffic.running()), 1.0)


@pytest.mark.long
def test_a_start_during_a_stop_keeps_the_containers_that_were_waiting() -> None:
    traffic = traffic_of(chain(), stop_s=STOP_S)
    stop(traffic)
    traffic.cluster.run(1.0)
    traffic.cluster.answer(traffic.cluster.hosts[0], "start", {"app": "shop"})
    traffic.cluster.run(60.0)
    assert sorted(signalled(traffic)) == ["cron/1", "web/1"]
    assert sorted(running.slot for running in traffic.running()) == ["api/1", "cron/1", "db/1", "web/1"]


@pytest.mark.long
def test_a_dead_host_delays_a_stop_only_until_it_is_declared_dead() -> None:
    traffic = traffic_of(chain())
    traffic.cluster.kill(traffic.cluster.hosts[2])
    stop(traffic)
    assert traffic.cluster.run_until(lambda: have_exited(traffic, "api/1", "db/1"), 10.0)


@pytest.mark.long
def test_a_dependent_whose_engine_is_down_delays_a_stop_only_for_its_grace_period() -> None:
    traffic = traffic_of(chain())
    traffic.cluster.hosts[2].engine.go_down()
    stop(traffic)
    traffic.cluster.run(10.0 + SLACK_S - 1.0)
    assert "api/1" not in signalled(traffic)
    assert traffic.cluster.run_until(lambda: have_exited(traffic, "api/1", "db/1"), 3.0)


DATABASES = {
    "failover": database(Partition.FAILOVER).services[0],
    "hold": database(Partition.HOLD).services[0],
    "global": Service("web", image="db", mode=Mode.GLOBAL),
}


@pytest.mark.long
@pytest.mark.parametrize("kind", DATABASES)
def test_a_replicated_or_global_service_serves_until_its_dependent_has_exited(kind: str) -> None:
    traffic, exit_s = traffic_of(), 25.0
    cluster, safely = traffic.cluster, Safely(b"shop")
    cluster.watch(safely)
    needs = (Dependency("db"),)
    client = Service("worker", image="worker", depends_on=needs, stop_grace_period_s=30.0)
    settled(cluster, shop(replace(DATABASES[kind], name="db"), client))
    cluster.run(20.0)
    worker, before = traffic.one("worker/1"), len(traffic.signals)
    servers = [running for running in traffic.running() if running != worker]
    worker.host.timing.stop_s = (exit_s, exit_s)
    stop(traffic)
    while traffic.runs(worker):
        assert worker.reaches("db")
        assert signalled(traffic)[before:] in ([], ["worker/1"])
        assert all(cluster.clock.now < each.host.fenced_from_s(each.container.id) for each in servers)
        cluster.run(0.5)
    assert cluster.run_until(lambda: not any(traffic.running()), exit_s + 1.0)
    cluster.answer(cluster.hosts[0], "start", {"app": "shop"})
    assert cluster.run_until(lambda: len(list(traffic.running())) == len(servers) + 1, 30.0)
    assert safely.violations == []


def test_status_does_not_say_that_a_slot_last_ran_on_the_host_that_it_had_left_before():
    cluster = settled(cluster_of(3, 1), shop(Service("web", image="web")))
    (lost,) = (host for host in cluster.hosts if [host.name] == cluster.running()["web/1"])
    cluster.kill(lost, with_host=True)
    cluster.run(30.0)
    host, app = cluster.live()[0], {"app": "shop"}
    cluster.answer(host, "stop", app)
    cluster.run(10.0)
    for each in cluster.live():
        cluster.answer(each, "drain")
    cluster.answer(host, "start", app)
    (slot,) = cluster.answer(host, "status", app)["slots"]
    assert (slot["state"], "last ran" in slot["reason"]) == ("unkept", False)
