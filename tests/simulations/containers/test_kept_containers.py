"""``gary restart``, and ``gary stop`` with ``gary start``, keep the containers, as Docker Compose does."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import pytest

from gary.protocol import operations as ops
from gary.runtime.base import Container, ContainerState
from gary.runtime.memory import Behaviour
from gary.spec import (
    DEFAULT_NETWORK,
    Healthcheck,
    Mode,
    Network,
    Order,
    Partition,
    RestartCondition,
    RestartPolicy,
    Service,
    Spec,
    Update,
    to_json,
)
from simulations.host import Host
from tests.simulations.replicated import VOLUME, database
from tests.simulations.support import (
    Safely,
    app,
    cluster_of,
    first_of,
    growth,
    is_whole,
    planted,
    settled,
)
from tests.simulations.traffic import EDGE, Traffic, traffic_of

CHECK = Healthcheck(("CMD", "true"), interval_s=1.0)
KINDS = {
    "stateless": app(3),
    "volume": app(1, mounts=(VOLUME,), partition=Partition.HOLD),
    "no restart": app(1, restart=RestartPolicy(RestartCondition.NONE)),
    "global": app(1, mode=Mode.GLOBAL),
    "secrets": planted(app(1)),
    "start-first": app(2, update=Update(order=Order.START_FIRST)),
    "shared network": replace(app(2, networks=(DEFAULT_NETWORK, "edge")), networks=(EDGE,)),
    "replicated": database(),
    "proxy": app(1, docker_socket="/var/run/docker.sock"),
    "sidecar": Spec("shop", (Service("side", image="img", network_of="web", network_mode="none"), *app(1).services)),
}


class Shop:
    def __init__(self, kind: str = "stateless", hosts: int = 4, stop_s: float = 0.1) -> None:
        self.cluster, self.safely = cluster_of(hosts, 1, has_private_networks=True), Safely()
        self.traffic = Traffic(self.cluster)
        self.cluster.watch(self.safely, self.traffic)
        if KINDS[kind].networks:
            self.traffic.deploy(Spec("edge", (), networks=(Network(DEFAULT_NETWORK),)))
        for host in self.cluster.hosts:
            host.timing.stop_s = (stop_s, stop_s)
            host.engine.behave("img", Behaviour(output=b"hello\n"))
        settled(self.cluster, KINDS[kind])
        self.cluster.run(10.0)
        self.first = self.containers()

    def containers(self) -> dict[str, Container]:
        """Return all containers on all hosts, by id."""
        return {each.id: each for host in self.cluster.hosts for each in host.engine.present(self.cluster.clock.now)}

    def host_of(self, slot: str) -> Host:
        now = self.cluster.clock.now
        (host,) = (host for host in self.cluster.hosts for each in host.engine.present(now) if each.labels.slot == slot)
        return host

    def ask(self, operation: str, run_s: float = 20.0, **arguments: object) -> Mapping[str, Any]:
        members = (host for host in self.cluster.live() if host.agent and host.agent.deployments)
        member = next(h for h in members if h.agent and "shop" in {d.name for d in h.agent.deployments.values()})
        answer: Mapping[str, Any] = self.cluster.answer(member, operation, {"app": "shop", **arguments})
        self.cluster.run(run_s)
        return answer

    def assert_stopped(self) -> None:
        assert {id: each.state for id, each in self.containers().items()} == dict.fromkeys(
            self.first, ContainerState.EXITED
        )
        assert {row["containers"] for row in self.ask("status", 0.0)["services"]} == {0}

    def assert_runs_again(self) -> None:
        """Check that the first containers run, and that nobody has taken their stop for a failure."""
        present, status = self.containers(), self.ask("status", 0.0)
        assert {id: each.state for id, each in present.items()} == dict.fromkeys(self.first, ContainerState.RUNNING)
        assert all(each.started_at_s > self.first[id].started_at_s for id, each in present.items())
        assert (status["state"], {row["restarts"] for row in status["slots"]}) == ("whole", {0})
        assert self.safely.violations == []


def reboot(shop: Shop) -> None:
    for host in shop.cluster.hosts:
        shop.cluster.kill(host)
    for host in shop.cluster.hosts:
        shop.cluster.start(host)
    shop.cluster.run(60.0)


@pytest.mark.parametrize("kind", KINDS)
def test_a_restart_keeps_the_containers(kind: str) -> None:
    shop = Shop(kind)
    assert {row["action"] for row in shop.ask("restart", 40.0)["changes"]} == {"update"}
    shop.assert_runs_again()
    assert kind == "sidecar" or len(shop.traffic.signals) == len(shop.first)


def test_a_sidecar_restarts_once_after_its_owner_and_is_replaced_with_it() -> None:
    shop = Shop("sidecar")
    for _ in range(2):
        shop.ask("restart", service="web")
        shop.assert_runs_again()
    shop.cluster.restart(shop.host_of("web/1"))
    shop.cluster.run(20.0)
    assert [signal.slot for signal in shop.traffic.signals] == ["web/1", "side/1"] * 2
    shop.ask("restart", service="web", recreate=True)
    assert len(shop.containers().keys() - shop.first.keys()) == 2


def test_a_restart_with_recreate_replaces_them() -> None:
    shop = Shop()
    assert [row["action"] for row in shop.ask("restart", 40.0, recreate=True)["changes"]] == ["replace"]
    assert len(shop.containers().keys() - shop.first.keys()) == len(shop.containers()) == 3


def test_a_restart_takes_one_replica_out_of_service_at_a_time_and_waits_for_its_health() -> None:
    traffic = traffic_of(app(3, healthcheck=CHECK))
    for host in traffic.cluster.hosts:
        host.engine.behave("img", Behaviour(healthy_after_s=8.0))
    traffic.cluster.answer(traffic.cluster.hosts[0], "restart", {"app": "shop"})
    traffic.cluster.run(50.0)
    first, second, third = (signal.at_s for signal in traffic.signals)
    assert min(second - first, third - second) > 8.0
    assert [signal.routed_by for signal in traffic.signals] == [[]] * 3


def test_a_deploy_neither_repeats_nor_abandons_a_restart() -> None:
    shop = Shop()
    shop.ask("restart", 1.0)
    for _ in range(2):
        shop.traffic.deploy(replace(KINDS["stateless"], resilience=2))
        shop.cluster.run(30.0)
    shop.assert_runs_again()
    assert len(shop.traffic.signals) == 3


@pytest.mark.parametrize("after_s", [0.5, 2.05, 2.3])
@pytest.mark.parametrize("kind", first_of("no restart", "volume"))
def test_an_agent_that_is_killed_during_a_restart_finishes_it(kind: str, after_s: float) -> None:
    shop = Shop(kind, stop_s=2.0)
    shop.ask("restart", after_s)
    shop.cluster.kill(host := shop.host_of("web/1"), with_host=False)
    shop.cluster.run(2.0)
    shop.cluster.start(host)
    shop.cluster.run(30.0)
    shop.assert_runs_again()


@pytest.mark.parametrize("commands", [("restart",), ("stop", "start")])
def test_a_finished_job_runs_again_in_its_container(commands: tuple[str, ...]) -> None:
    traffic = traffic_of()
    cluster = traffic.cluster
    for host in cluster.hosts:
        host.engine.behave("img", Behaviour(ends_after_s=1.0, exit_code=0, output=b"done\n"))
    settled(cluster, app(1, is_job=True, restart=RestartPolicy(RestartCondition.NONE))).run(5.0)
    for command in commands:
        cluster.answer(cluster.hosts[0], command, {"app": "shop"} | ({"service": "web"} if len(commands) == 1 else {}))
        cluster.run(20.0)
    logs = [host.engine.logs(each.id) for host in cluster.hosts for each in host.engine.present(cluster.clock.now)]
    assert [[chunk.data for chunk in log] for log in logs] == [[b"done\n"] * 2]
    assert is_whole(cluster, cluster.hosts[0])


@pytest.mark.parametrize("kind", KINDS)
def test_stopped_containers_outlast_a_reboot_and_start_again(kind: str) -> None:
    shop = Shop(kind)
    shop.ask("stop", 90.0)
    shop.assert_stopped()
    if kind == "proxy":  # After a reboot, it needs a new container for its new socket.
        shop.cluster.restart(shop.host_of("web/1"))
        shop.cluster.run(20.0)
    else:
        reboot(shop)
    shop.assert_stopped()
    shop.ask("start")
    shop.assert_runs_again()


def test_a_stopped_service_has_its_logs_and_causes_no_writes() -> None:
    shop = Shop(hosts=5)
    shop.ask("stop", 90.0)
    assert growth(shop.cluster, 120.0) == []
    lines = shop.cluster.operator(shop.cluster.hosts[0]).command(ops.LOGS, {"app": "shop"})
    assert sorted(line["slot"] for line in lines if "hello" in str(line)) == ["web/1", "web/2", "web/3"]


@pytest.mark.parametrize("after_s", [0.0, 1.0])
def test_a_start_during_the_stop_keeps_the_container(after_s: float) -> None:
    shop = Shop("no restart", stop_s=2.0)
    shop.ask("stop", after_s)
    shop.ask("start")
    shop.assert_runs_again()


def test_a_stopped_container_that_is_started_by_hand_is_stopped_again() -> None:
    shop = Shop("volume")
    shop.ask("stop")
    shop.host_of("web/1").engine.start_by_hand(next(iter(shop.first)), shop.cluster.clock.now)
    shop.cluster.run(10.0)
    shop.assert_stopped()
    shop.ask("start")
    shop.assert_runs_again()


def drop(shop: Shop) -> None:
    other = to_json(Spec("shop", (Service("db", image="db"),)))
    shop.cluster.answer(shop.cluster.hosts[0], "deploy", {"spec": other, "replace": True})


def leave(shop: Shop) -> None:
    for host in {shop.host_of(f"web/{index}").name: shop.host_of(f"web/{index}") for index in (1, 2, 3)}.values():
        assert shop.cluster.command(host, "leave", {}, 120.0).error is None


ENDS: dict[str, tuple[Callable[[Shop], object], int, int]] = {
    "remove": (lambda shop: shop.ask("remove"), 0, 0),
    "scale": (lambda shop: shop.ask("scale", services={"web": 1}), 1, 1),
    "changed": (lambda shop: shop.traffic.deploy(app(3, user="other")), 0, 3),
    "unchanged": (lambda shop: shop.traffic.deploy(app(3)), 3, 3),
    "dropped": (drop, 0, 1),
    "leave": (leave, 0, 0),
}


@pytest.mark.parametrize("end", ENDS)
def test_no_stopped_container_outlasts_its_use(end: str) -> None:
    shop, (act, kept, total) = Shop(hosts=5), ENDS[end]
    shop.ask("stop")
    act(shop)
    shop.cluster.run(30.0)
    assert len(shop.containers().keys() & shop.first.keys()) == kept
    assert [each.state for each in shop.containers().values()] == [ContainerState.RUNNING] * total


@pytest.mark.parametrize("absence", ["down", "drained"])
def test_a_stateless_replica_starts_elsewhere_without_its_host(absence: str) -> None:
    shop = Shop()
    shop.ask("stop")
    host = shop.host_of("web/1")
    shop.cluster.kill(host) if absence == "down" else shop.cluster.answer(host, "drain", {})
    shop.cluster.run(20.0)
    shop.assert_stopped()
    shop.ask("start", 30.0)
    assert len(shop.cluster.running()) == 3
    if absence == "down":
        shop.cluster.start(host)
    shop.cluster.run(30.0)
    assert host.engine.present(shop.cluster.clock.now) == ()
    assert len(shop.containers().keys() & shop.first.keys()) == 2


def test_a_host_that_missed_the_stop_keeps_its_container() -> None:
    shop = Shop("volume")
    shop.cluster.kill(host := shop.host_of("web/1"))
    shop.cluster.run(20.0)
    shop.ask("stop")
    shop.cluster.start(host)
    shop.cluster.run(30.0)
    shop.assert_stopped()
    shop.ask("start")
    shop.assert_runs_again()


def test_a_stopped_container_goes_when_its_replicated_data_has_failed_over() -> None:
    shop = Shop("replicated", hosts=3)
    shop.ask("stop")
    shop.cluster.kill(home := shop.host_of("web/1"))
    shop.cluster.run(20.0)
    shop.ask("start", 60.0)
    shop.cluster.start(home)
    shop.cluster.run(40.0)
    assert [(each.id in shop.first, each.state) for each in shop.containers().values()] == [
        (False, ContainerState.RUNNING)
    ]
    assert shop.safely.violations == []


def test_a_restart_starts_a_stopped_service() -> None:
    shop = Shop("volume")
    shop.ask("stop")
    shop.ask("restart")
    shop.assert_runs_again()
