"""``update_config`` and ``rollback_config`` with whole agents, while the checkers watch."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest

from gary.cli.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.core.effects import Effect, StartContainer
from gary.runtime.base import ContainerState, Health, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Healthcheck, Network, Order, Port, Service, Spec, Update
from gary.storage.base import Write
from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import Safely, cluster_of, growth, is_whole, settled

pytestmark = pytest.mark.long

BESIDE = Update(order=Order.START_FIRST)
BACK = Update(failure_action=FailureAction.ROLLBACK)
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
    """Three hosts, and all containers that were started on them."""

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
            (host, requests[one.name], one.health)
            for host in hosts or self.cluster.hosts
            for one in host.engine.present(self.cluster.clock.now)
            if one.state is ContainerState.RUNNING and one.name in requests
        ]

    def images(self, name: str = "web", hosts: Sequence[Host] = ()) -> list[str]:
        return sorted(request.service.image for _, request, _ in self.running(name, hosts))

    def tried(self, image: str) -> dict[str, float]:
        """When each slot first started it."""
        return {one.labels.slot: at_s for at_s, one in reversed(self.starts) if one.service.image == image}

    def answers(self, seconds: int) -> list[str]:
        """Which versions the client reaches as ``web``, one after the other; empty: no healthy one."""
        heard = []
        for _ in range(seconds * 20):
            ((host, client, _),) = self.running("client")
            network, source = host.private_network, client.attachments[0].address
            assert network is not None
            reached = {network.reaches(source, target) for target in network.names(source, "web")}
            well = (one for _, one, health in self.running("web") if health is Health.HEALTHY)
            heard.append("+".join(one.service.image for one in well if one.attachments[0].address in reached))
            self.cluster.run(0.05)
        return [image for image, _ in itertools.groupby(heard)]

    def status(self) -> Any:
        return self.cluster.answer(self.cluster.live()[0], "status", {"app": "shop"})

    def told(self) -> list[str]:
        return [one["state"] for one in self.status()["updates"]]

    def verdict(self) -> Progress:
        """What ``gary deploy`` would make of it if it stayed like this."""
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
def test_a_single_replica_answers_all_the_time_only_if_the_new_one_starts_first(shop: Shop, order: Order) -> None:
    shop.begin(web("old", Update()))
    shop.deploy(web("new", Update(order=order)))
    heard = shop.answers(15)
    assert heard == ["old", "new"] if order is Order.START_FIRST else heard[-2:] == ["", "new"]
    assert shop.is_at_rest()


def test_it_does_so_for_another_application_in_a_shared_network(shop: Shop) -> None:
    cluster = settled(shop.cluster, Spec("front", (), networks=(Network("default"),)))
    key = cluster.answer(cluster.hosts[0], "network", {"app": "front"})["key"]
    front = (Network("front", external_name="front", key=key),)
    settled(cluster, Spec("proxy", (Service("client", "client", networks=("front",)),), networks=front))
    old, new = (Spec("shop", (web(image, BESIDE, networks=("front",)),), networks=front) for image in ("old", "new"))
    settled(cluster, old).deploy(cluster.hosts[0], new)
    assert shop.answers(15) == ["old", "new"]
    assert shop.images() == ["new"]


def test_addresses_of_former_versions_are_used_again(shop: Shop) -> None:
    shop.begin(web("0", BESIDE))
    for version in range(1, 17):
        shop.deploy(web(str(version), BESIDE))
        assert shop.answers(8) in ([str(version - 1), str(version)], [str(version)])
    assert len({request.attachments[0].address for _, request in shop.starts}) < 17


@pytest.mark.parametrize("after_s", [2.0, 6.0])
def test_an_agent_that_restarts_while_both_run_goes_on_with_them(shop: Shop, after_s: float) -> None:
    shop.begin(web("old", BESIDE))
    shop.deploy(web("new", BESIDE), run_s=after_s)
    assert shop.images() == ["new", "old"]
    host, starts = shop.running("web")[0][0], len(shop.starts)
    shop.cluster.kill(host, with_host=False)
    shop.cluster.start(host)
    assert "" not in shop.answers(20)
    assert (shop.images(), len(shop.starts)) == (["new"], starts)


def test_with_a_fixed_port_the_old_one_stops_first(shop: Shop) -> None:
    ports = (Port(container=80, host=8080),)
    shop.begin(web("old", BESIDE, ports=ports))
    shop.deploy(web("new", BESIDE, ports=ports), run_s=3.0)
    assert shop.images() == ["new"]


@orders
def test_groups_are_a_delay_apart_and_deploy_waits_for_them(shop: Shop, order: Order) -> None:
    update = Update(order=order, delay_s=30.0)
    shop.begin(web("old", update, 4))
    shop.deploy(web("new", update, 4, update_parallelism=2), run_s=30.0)
    assert (shop.images(), shop.verdict()) == (["new", "new", "old", "old"], Progress.GOING_ON)
    shop.cluster.run(20.0)
    assert (shop.images(), shop.verdict()) == (["new"] * 4, Progress.WHOLE)


@orders
@pytest.mark.parametrize(
    ("update", "tried", "told"),
    [
        (Update(monitor_s=1.0), 1, "paused"),
        (Update(failure_ratio_max=0.5), 3, "paused"),
        (Update(failure_action=FailureAction.CONTINUE), 4, "failed"),
    ],
)
def test_an_update_goes_as_far_as_it_puts_up_with_failures(
    shop: Shop, order: Order, update: Update, tried: int, told: str
) -> None:
    update = replace(update, order=order)
    shop.begin(web("old", update, 4))
    shop.deploy(web("bad", update, 4), run_s=90.0)
    assert (len(shop.tried("bad")), shop.told(), shop.verdict()) == (tried, [told], Progress.STUCK)
    assert shop.images().count("old") == (4 if order is Order.START_FIRST else 4 - tried)
    shop.deploy(web("old", update, 4), run_s=20.0)
    assert shop.is_at_rest()


@orders
@pytest.mark.parametrize("image", ["bad", "refused", "missing"])
def test_what_never_gets_healthy_goes_back_and_the_same_deploy_tries_again(
    shop: Shop, order: Order, image: str
) -> None:
    update = replace(BACK, order=order)
    shop.begin(web("old", Update()), Service("worker", "1"))
    shop.deploy(web(image, update), Service("worker", "2"))
    assert shop.answers(25) == ["old"] or order is Order.STOP_FIRST
    assert shop.is_at_rest()
    assert (shop.images(), shop.images("worker"), shop.told()) == (["old"], ["2"], ["rolled back"])
    shop.behave(image, Behaviour())
    for host in shop.cluster.hosts:
        host.engine.gain_image(image)
    shop.deploy(web(image, update), Service("worker", "2"), run_s=15.0)
    assert (shop.images(), shop.told()) == ([image], [])


@pytest.mark.parametrize(("monitor_s", "image"), [(10.0, "frail"), (30.0, "old")])
def test_an_end_counts_only_while_the_new_container_is_monitored(shop: Shop, monitor_s: float, image: str) -> None:
    update = replace(BACK, monitor_s=monitor_s)
    shop.begin(web("old", update, 2))
    shop.deploy(web("frail", update, 2), run_s=8.0)
    assert (shop.images(), shop.verdict()) == (["frail"] * 2, Progress.GOING_ON)
    shop.cluster.run(22.0)
    assert shop.images() == [image] * 2


def test_the_way_back_follows_the_rollback_config(shop: Shop) -> None:
    shop.begin(web("old", Update(), 3))
    shop.deploy(web("new", replace(BACK, monitor_s=60.0), 3, rollback=Update(delay_s=20.0), rollback_parallelism=2))
    shop.cluster.run(20.0)
    host, request, _ = min(shop.running("web"), key=lambda one: one[1].index)
    now = shop.cluster.clock.now
    host.engine.crash(next(one.id for one in host.engine.present(now) if one.name == request.name), now)
    shop.cluster.run(15.0)
    assert (shop.images(), shop.told()) == (["new", "old", "old"], ["rolling back"])
    shop.cluster.run(15.0)
    assert (shop.images(), shop.told()) == (["old"] * 3, ["rolled back"])


def test_it_goes_back_to_what_ran_well_and_not_to_what_failed_before(shop: Shop) -> None:
    shop.begin(web("old", BACK))
    shop.deploy(web("bad", BACK), run_s=2.0)
    shop.deploy(web("refused", BACK), run_s=20.0)
    assert shop.images() == ["old"]


def test_what_fails_on_the_way_back_goes_nowhere_else(shop: Shop) -> None:
    shop.begin(web("old", BACK))
    shop.behave("old", BEHAVIOURS["bad"])
    shop.deploy(web("bad", BACK, rollback=BACK), run_s=90.0)
    assert shop.status()["generation"] == 3
    assert "the previous version also fails" in shop.status()["updates"][0]["reason"]


def test_a_version_that_has_passed_stays_whatever_happens_later(shop: Shop) -> None:
    shop.begin(web("old", BACK))
    shop.cluster.kill(shop.running("web")[0][0])
    shop.cluster.run(20.0)
    shop.deploy(web("new", BACK), run_s=20.0)
    shop.behave("new", BEHAVIOURS["bad"])
    shop.cluster.kill(shop.running("web")[0][0])
    shop.cluster.run(90.0)
    assert (shop.status()["generation"], shop.told()) == (2, [])


@orders
@pytest.mark.parametrize("replicas", [1, 3])
def test_both_sides_of_a_partition_go_back_and_stay_back(shop: Shop, order: Order, replicas: int) -> None:
    update, cluster = replace(BACK, order=order), shop.cluster
    shop.begin(web("old", update, replicas))
    alone = min(shop.running("web"), key=lambda one: one[1].index)[0]
    sides = [alone], [host for host in cluster.hosts if host is not alone]
    shop.deploy(web("bad", update, replicas))
    cluster.partition(*sides)
    cluster.run(70.0)
    assert [shop.images(hosts=side) for side in sides] == [["old"] * replicas] * 2
    starts = len(shop.starts)
    cluster.heal()
    cluster.run(60.0)
    assert shop.is_at_rest()
    assert (shop.images(), shop.told(), len(shop.starts)) == (["old"] * replicas, ["rolled back"], starts)
