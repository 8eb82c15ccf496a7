"""Simulation tests of ``update_config`` and ``rollback_config``, with the safety checkers enabled."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.core.io.effects import CreateContainer, Effect, StartContainer
from gary.runtime.base import ContainerState, Health, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Healthcheck, Network, Order, Port, Service, Spec, Update
from gary.storage.base import Write
from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Safely, cluster_of, growth, is_whole, settled

pytestmark = pytest.mark.long

START_FIRST_UPDATE = Update(order=Order.START_FIRST)
WITH_ROLLBACK = Update(failure_action=FailureAction.ROLLBACK)
BEHAVIOURS = {
    "new": Behaviour(healthy_after_s=4.0),
    "bad": Behaviour(healthy_after_s=-1.0, ends_after_s=3.0),
    "refused": Behaviour(refusal="no such program"),
    "frail": Behaviour(ends_after_s=20.0),
}
orders = pytest.mark.parametrize("order", Order)


def web(image: str, update: Update, replicas: int = 1, **more: Any) -> Service:
    return Service("web", image, update=update, replicas=replicas, healthcheck=Healthcheck(("CMD", "true")), **more)


def shop_of(*services: Service) -> Spec:
    return Spec("shop", (Service("client", "client"), *services))


class Shop:
    """A cluster of three hosts that records every container start."""

    watches = (StartContainer,)

    def __init__(self, seed: int) -> None:
        self.cluster = cluster_of(3, seed, has_private_networks=True)
        self.starts: list[tuple[float, StartRequest]] = []
        self.cluster.watch(self)
        for image, behaviour in BEHAVIOURS.items():
            self.behave(image, behaviour)
        for host in self.cluster.hosts:
            host.engine.lose_image("missing")

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, StartContainer)
        self.starts.append((cluster.clock.now, effect.request))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass

    def behave(self, image: str, behaviour: Behaviour) -> None:
        for host in self.cluster.hosts:
            host.engine.behave(image, behaviour)

    def begin(self, *services: Service) -> None:
        settled(self.cluster, shop_of(*services))

    def deploy(self, *services: Service, run_s: float = 0.0) -> None:
        assert self.cluster.deploy(self.cluster.live()[0], shop_of(*services)).error is None
        self.cluster.run(run_s)

    def running(self, name: str, hosts: Sequence[Host] = ()) -> list[tuple[Host, StartRequest, Health]]:
        requests = {request.name: request for _, request in self.starts if request.service.name == name}
        return [
            (host, requests[container.name], container.health)
            for host in hosts or self.cluster.hosts
            for container in host.engine.present(self.cluster.clock.now)
            if container.state is ContainerState.RUNNING and container.name in requests
        ]

    def images(self, name: str = "web", hosts: Sequence[Host] = ()) -> list[str]:
        return sorted(request.service.image for _, request, _ in self.running(name, hosts))

    def tried(self, image: str) -> dict[str, float]:
        """Return the time at which each slot first started ``image``."""
        return {request.labels.slot: at_s for at_s, request in reversed(self.starts) if request.service.image == image}

    def answers(self, seconds: int) -> list[str]:
        """Run for ``seconds``, and return the sequence of versions that the client reaches as ``web``.

        An empty string stands for a period without a reachable healthy replica.
        """
        versions = []
        for _ in range(seconds * 20):
            ((host, client, _),) = self.running("client")
            network, source = host.private_network, client.attachments[0].address
            assert network is not None
            reached = {network.reaches(source, target) for target in network.names(source, "web")}
            healthy = (request for _, request, health in self.running("web") if health is Health.HEALTHY)
            versions.append(
                "+".join(request.service.image for request in healthy if request.attachments[0].address in reached)
            )
            self.cluster.run(0.05)
        return [image for image, _ in itertools.groupby(versions)]

    def status(self) -> Any:
        return self.cluster.answer(self.cluster.live()[0], "status", {"app": "shop"})

    def update_states(self) -> list[str]:
        return [update["state"] for update in self.status()["updates"]]

    def verdict(self) -> Progress:
        """Return the progress that ``gary deploy`` would report if the status stopped changing."""
        status = self.status()
        watch = DeployWatch(status["generation"], 300.0, 0.0)
        watch.judge(status, 0.0)
        return watch.judge(status, STALL_TIMEOUT_S)

    def is_at_rest(self) -> bool:
        assert growth(self.cluster, 30.0) + liveness(self.cluster) == []
        return is_whole(self.cluster, self.cluster.live()[0])


@pytest.fixture
def shop() -> Iterator[Shop]:
    shop, safely = Shop(1), Safely()
    shop.cluster.watch(safely)
    yield shop
    assert safely.violations == []


@orders
def test_a_single_replica_has_no_downtime_only_with_start_first(shop: Shop, order: Order) -> None:
    shop.begin(web("old", Update()))
    shop.deploy(web("new", Update(order=order)))
    versions = shop.answers(15)
    assert versions == ["old", "new"] if order is Order.START_FIRST else versions[-2:] == ["", "new"]
    assert shop.is_at_rest()


def test_start_first_has_no_downtime_for_another_application_in_a_shared_network(shop: Shop) -> None:
    cluster = settled(shop.cluster, Spec("front", (), networks=(Network("default"),)))
    key = cluster.answer(cluster.hosts[0], "network", {"app": "front"})["key"]
    front = (Network("front", external_name="front", key=key),)
    settled(cluster, Spec("proxy", (Service("client", "client", networks=("front",)),), networks=front))
    old, new = (
        Spec("shop", (web(image, START_FIRST_UPDATE, networks=("front",)),), networks=front) for image in ("old", "new")
    )
    settled(cluster, old).deploy(cluster.hosts[0], new)
    assert shop.answers(15) == ["old", "new"]
    assert shop.images() == ["new"]


def test_addresses_of_previous_versions_are_reused(shop: Shop) -> None:
    shop.begin(web("0", START_FIRST_UPDATE))
    for version in range(1, 17):
        shop.deploy(web(str(version), START_FIRST_UPDATE))
        assert shop.answers(8) in ([str(version - 1), str(version)], [str(version)])
    assert len({request.attachments[0].address for _, request in shop.starts}) < 17


@pytest.mark.parametrize("after_s", [2.0, 6.0])
def test_an_agent_that_restarts_while_both_versions_run_continues_the_update(shop: Shop, after_s: float) -> None:
    shop.begin(web("old", START_FIRST_UPDATE))
    shop.deploy(web("new", START_FIRST_UPDATE), run_s=after_s)
    assert shop.images() == ["new", "old"]
    host, starts = shop.running("web")[0][0], len(shop.starts)
    shop.cluster.kill(host, with_host=False)
    shop.cluster.start(host)
    assert "" not in shop.answers(20)
    assert (shop.images(), len(shop.starts)) == (["new"], starts)


def test_with_a_fixed_port_the_old_container_stops_first(shop: Shop) -> None:
    ports = (Port(container=80, host=8080),)
    shop.begin(web("old", START_FIRST_UPDATE, ports=ports))
    shop.deploy(web("new", START_FIRST_UPDATE, ports=ports), run_s=3.0)
    assert shop.images() == ["new"]


@orders
def test_batches_are_separated_by_the_delay_and_deploy_waits_for_them(shop: Shop, order: Order) -> None:
    update = Update(order=order, delay_s=30.0)
    shop.begin(web("old", update, 4))
    shop.deploy(web("new", update, 4, update_parallelism=2), run_s=30.0)
    assert (shop.images(), shop.verdict()) == (["new", "new", "old", "old"], Progress.GOING_ON)
    shop.cluster.run(20.0)
    assert (shop.images(), shop.verdict()) == (["new"] * 4, Progress.WHOLE)


@orders
@pytest.mark.parametrize(
    ("update", "tried", "state"),
    [
        (Update(monitor_s=1.0), 1, "paused"),
        (Update(failure_ratio_max=0.5), 3, "paused"),
        (Update(failure_action=FailureAction.CONTINUE), 4, "failed"),
    ],
)
def test_an_update_proceeds_as_far_as_its_failure_settings_allow(
    shop: Shop, order: Order, update: Update, tried: int, state: str
) -> None:
    update = replace(update, order=order)
    shop.begin(web("old", update, 4))
    shop.deploy(web("bad", update, 4), run_s=90.0)
    verdict = Progress.CRASHED if state == "paused" else Progress.STUCK
    assert (len(shop.tried("bad")), shop.update_states(), shop.verdict()) == (tried, [state], verdict)
    assert shop.images().count("old") == (4 if order is Order.START_FIRST else 4 - tried)
    shop.deploy(web("old", update, 4), run_s=20.0)
    assert shop.is_at_rest()


@orders
@pytest.mark.parametrize("image", ["bad", "refused", "missing"])
def test_a_version_that_never_becomes_healthy_is_rolled_back_and_a_redeploy_retries_it(
    shop: Shop, order: Order, image: str
) -> None:
    update = replace(WITH_ROLLBACK, order=order)
    shop.begin(web("old", Update()), Service("worker", "1"))
    shop.deploy(web(image, update), Service("worker", "2"))
    assert shop.answers(25) == ["old"] or order is Order.STOP_FIRST
    assert shop.is_at_rest()
    assert (shop.images(), shop.images("worker"), shop.update_states()) == (["old"], ["2"], ["rolled back"])
    shop.behave(image, Behaviour())
    for host in shop.cluster.hosts:
        host.engine.gain_image(image)
    shop.deploy(web(image, update), Service("worker", "2"), run_s=15.0)
    assert (shop.images(), shop.update_states()) == ([image], [])


@pytest.mark.parametrize(("monitor_s", "image"), [(10.0, "frail"), (30.0, "old")])
def test_an_exit_triggers_a_rollback_only_during_the_monitor_period(shop: Shop, monitor_s: float, image: str) -> None:
    update = replace(WITH_ROLLBACK, monitor_s=monitor_s)
    shop.begin(web("old", update))
    shop.deploy(web("frail", update), run_s=8.0)
    assert (shop.images(), shop.verdict()) == (["frail"], Progress.GOING_ON)
    shop.cluster.run(22.0)
    assert shop.images() == [image]


def test_a_rollback_follows_the_rollback_config(shop: Shop) -> None:
    shop.begin(web("old", Update(), 3))
    shop.deploy(
        web("new", replace(WITH_ROLLBACK, monitor_s=60.0), 3, rollback=Update(delay_s=20.0), rollback_parallelism=2)
    )
    shop.cluster.run(150.0)
    host, request, _ = min(shop.running("web"), key=lambda replica: replica[1].index)
    now = shop.cluster.clock.now
    host.engine.crash(
        next(container.id for container in host.engine.present(now) if container.name == request.name), now
    )
    shop.cluster.run(15.0)
    assert (shop.images(), shop.update_states()) == (["new", "old", "old"], ["rolling back"])
    shop.cluster.run(15.0)
    assert (shop.images(), shop.update_states()) == (["old"] * 3, ["rolled back"])


def test_a_rollback_returns_to_the_last_healthy_version_and_skips_failed_ones(shop: Shop) -> None:
    shop.begin(web("old", WITH_ROLLBACK))
    shop.deploy(web("bad", WITH_ROLLBACK), run_s=2.0)
    shop.deploy(web("refused", WITH_ROLLBACK), run_s=20.0)
    assert shop.images() == ["old"]


def test_a_failed_rollback_is_not_rolled_back(shop: Shop) -> None:
    shop.begin(web("old", WITH_ROLLBACK))
    shop.behave("old", BEHAVIOURS["bad"])
    shop.deploy(web("bad", WITH_ROLLBACK, rollback=WITH_ROLLBACK), run_s=90.0)
    assert shop.status()["generation"] == 3
    assert "the previous version also fails" in shop.status()["updates"][0]["reason"]


def test_a_version_that_passed_monitoring_is_not_rolled_back_after_later_failures(shop: Shop) -> None:
    shop.begin(web("old", WITH_ROLLBACK))
    shop.cluster.kill(shop.running("web")[0][0])
    shop.cluster.run(20.0)
    shop.deploy(web("new", WITH_ROLLBACK), run_s=20.0)
    shop.behave("new", BEHAVIOURS["bad"])
    shop.cluster.kill(shop.running("web")[0][0])
    shop.cluster.run(90.0)
    assert (shop.status()["generation"], shop.update_states()) == (2, [])


@orders
@pytest.mark.parametrize("replicas", [1, 3])
def test_both_sides_of_a_partition_roll_back_and_stay_rolled_back_after_it_heals(
    shop: Shop, order: Order, replicas: int
) -> None:
    update, cluster = replace(WITH_ROLLBACK, order=order), shop.cluster
    shop.begin(web("old", update, replicas))
    alone = min(shop.running("web"), key=lambda replica: replica[1].index)[0]
    sides = [alone], [host for host in cluster.hosts if host is not alone]
    shop.deploy(web("bad", update, replicas))
    cluster.partition(*sides)
    cluster.run(70.0)
    assert [shop.images(hosts=side) for side in sides] == [["old"] * replicas] * 2
    starts = len(shop.starts)
    cluster.heal()
    cluster.run(60.0)
    assert shop.is_at_rest()
    assert (shop.images(), shop.update_states(), len(shop.starts)) == (["old"] * replicas, ["rolled back"], starts)


def test_a_bad_image_can_fill_no_volume_of_a_replica_whose_turn_never_comes(shop: Shop) -> None:
    shop.begin(web("old", WITH_ROLLBACK, 3))
    created = []
    shop.cluster.driver.watch(CreateContainer, lambda host, effect: created.append(effect.request.labels.slot))
    shop.deploy(web("bad", WITH_ROLLBACK, 3), run_s=90.0)
    assert (set(created), shop.images()) == ({"web/1"}, ["old"] * 3)
