"""A new version is watched before the update goes on, and one that crashes never counts as a success."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.cli.deploy.progress_output import service_summaries
from gary.runtime.memory import Behaviour
from gary.spec import Dependency, Order, RestartCondition, RestartPolicy, Service, Update
from tests.simulations.deploy.test_update_config import START_FIRST_UPDATE, Shop, orders, shop_of, web
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.support import Safely, is_whole, soak

pytestmark = pytest.mark.long

UNTIL_FINISHED = RestartPolicy(RestartCondition.ON_FAILURE)


class Releases(Shop):
    def __init__(self) -> None:
        super().__init__(1)
        for seconds in (3, 7, 15, 40):
            self.behave(f"crash-{seconds}", Behaviour(ends_after_s=seconds))
        self.behave("finishes", Behaviour(ends_after_s=0.2, exit_code=0))

    def release(self, *services: Service) -> Progress:
        """Deploy, and wait as the command does."""
        self.deploy(*services)
        clock = self.cluster.clock
        watch = DeployWatch(self.status()["generation"], 300.0, clock.now)
        while True:
            status = self.status()
            assert not any(
                row["reason"].startswith("the container exited") for row in status["slots"] if row["state"] == "healthy"
            )
            if all(row["state"] == "starting" for row in status["slots"]):
                assert all(": 0 of " in line for line in service_summaries(status))
            if (progress := watch.judge(status, clock.now)) is not Progress.GOING_ON:
                return progress
            self.cluster.run(0.5)

    def codes(self) -> set[str]:
        return {row["code"] for row in self.status()["problems"]}

    def outcome(self) -> str:
        rows = self.cluster.answer(self.cluster.live()[0], "history", {"app": "shop"})["generations"]
        return max(rows, key=lambda row: row["generation"])["outcome"]

    def crash(self) -> None:
        host, request, _ = min(self.running("web"), key=lambda replica: replica[1].index)
        now = self.cluster.clock.now
        host.engine.crash(next(each.id for each in host.engine.present(now) if each.name == request.name), now)

    def is_ever_whole(self, seconds: float) -> bool:
        return self.cluster.run_until(lambda: is_whole(self.cluster, self.cluster.live()[0]), seconds, 1.0)


@pytest.fixture
def shop() -> Iterator[Releases]:
    shop, safely = Releases(), Safely()
    shop.cluster.watch(safely)
    yield shop
    assert safely.violations == []


@pytest.mark.parametrize(("monitor_s", "gaps_s"), [(None, (5, 0)), (10.0, (10, 10)), (0.0, (0, 0))])
def test_by_default_only_the_first_replica_is_watched_and_with_monitor_each(
    shop: Releases, monitor_s: float | None, gaps_s: tuple[int, int]
) -> None:
    shop.begin(web("old", Update(), 3))
    assert shop.release(web("good", Update(monitor_s=monitor_s), 3)) is Progress.WHOLE
    first, second, third = sorted(shop.tried("good").values())
    for gap_s, watched_s in zip((second - first, third - second), gaps_s, strict=True):
        assert watched_s <= gap_s < watched_s + 4.0


def test_services_are_watched_side_by_side_and_a_scale_is_not_watched(shop: Releases) -> None:
    shop.begin(*(Service(name, "old") for name in "abc"))
    for replicas, (least_s, most_s) in ((1, (5.0, 8.0)), (2, (0.0, 4.0))):
        began = shop.cluster.clock.now
        assert shop.release(*(Service(name, "good", replicas=replicas) for name in "abc")) is Progress.WHOLE
        assert least_s <= shop.cluster.clock.now - began < most_s


@orders
def test_a_crash_in_the_first_seconds_fails_the_deploy_and_leaves_the_other_replicas(
    shop: Releases, order: Order
) -> None:
    shop.begin(web("old", Update(order=order), 2))
    for _ in range(2):  # CI repeats a failed job.
        assert shop.release(web("crash-3", Update(order=order), 2)) is Progress.CRASHED
        shop.cluster.run(30.0)
        assert (list(shop.tried("crash-3")), shop.outcome()) == (["web/1"], "failed")
    assert shop.release(web("good", Update(order=order), 2)) is Progress.WHOLE


def test_a_replica_that_crashes_after_its_watch_still_stops_the_rest_of_the_update(shop: Releases) -> None:
    shop.begin(web("old", Update(), 5))
    assert shop.release(web("crash-7", Update(), 5)) is Progress.CRASHED
    shop.cluster.run(90.0)
    assert shop.images().count("old") >= 3


def test_a_crash_fails_the_deploy_while_another_service_is_still_being_updated(shop: Releases) -> None:
    slow = Update(monitor_s=30.0)
    shop.begin(web("old", slow), Service("worker", "old"))
    assert shop.release(web("good", slow), Service("worker", "crash-15")) is Progress.CRASHED


def test_an_update_goes_on_if_its_crash_was_the_only_one(shop: Releases) -> None:
    shop.begin(web("old", Update(), 2))
    shop.deploy(web("good", Update(), 2), run_s=5.0)
    assert shop.images() == ["good", "old"]
    shop.crash()
    assert not shop.is_ever_whole(25.0)
    assert shop.is_ever_whole(25.0)


def test_with_start_first_the_old_container_serves_again_after_a_crash(shop: Releases) -> None:
    update = replace(START_FIRST_UPDATE, monitor_s=30.0)
    shop.begin(web("old", update))
    shop.deploy(web("crash-15", update))
    assert [each for each in shop.answers(20) if each] == ["old", "crash-15", "old"]
    assert shop.answers(35) == ["old"]
    assert sum(request.service.image == "old" for _, request in shop.starts) == 1


def test_the_old_container_stands_by_through_a_restart_of_the_agent(shop: Releases) -> None:
    update = replace(START_FIRST_UPDATE, monitor_s=30.0)
    shop.begin(web("old", update))
    shop.deploy(web("crash-15", update), run_s=14.0)
    host = shop.running("web")[0][0]
    shop.cluster.kill(host, with_host=False)
    shop.cluster.run(3.0)
    shop.cluster.start(host)
    assert shop.answers(15)[-1] == "old"
    assert sum(request.service.image == "old" for _, request in shop.starts) == 1


@orders
def test_a_server_that_exits_with_0_at_once_fails_its_update(shop: Releases, order: Order) -> None:
    server = Service("web", "old", replicas=2, restart=UNTIL_FINISHED, update=Update(order=order))
    shop.begin(server)
    for _ in range(2):
        assert shop.release(replace(server, image="finishes")) is Progress.CRASHED
        assert shop.images().count("old") == 1 + (order is Order.START_FIRST)
    assert shop.release(replace(server, image="finishes", is_job=True)) is Progress.WHOLE


def test_a_new_version_of_a_program_that_finishes_may_finish_too(shop: Releases) -> None:
    seed = Service("seed", "finishes", restart=UNTIL_FINISHED)
    shop.begin(seed)
    assert shop.release(replace(seed, command=("again",))) is Progress.WHOLE


def test_crashes_while_a_dependency_is_not_ready_do_not_fail_the_update(shop: Releases) -> None:
    shop.behave("slow", Behaviour(healthy_after_s=12.0))
    db, worker = replace(web("old", Update()), name="db"), Service("worker", "old", depends_on=(Dependency("db"),))
    shop.begin(db, worker)
    shop.behave("good", Behaviour(ends_after_s=2.0))
    shop.cluster.clock.after(11.0, lambda: shop.behave("good", Behaviour()))
    assert shop.release(replace(db, image="slow"), replace(worker, image="good")) is Progress.WHOLE
    assert sum(request.service.image == "good" for _, request in shop.starts) > 2
    assert shop.outcome() == "succeeded"


@pytest.mark.parametrize("period_s", [15, soak(7), soak(40)])
def test_a_crash_loop_is_reported_and_marks_a_new_version_as_failed(shop: Releases, period_s: int) -> None:
    shop.begin(web("old", Update()))
    phone = Phone(shop.cluster)
    shop.cluster.run(60.0)
    assert shop.release(web(f"crash-{period_s}", Update())) is Progress.WHOLE
    assert shop.cluster.run_until(lambda: "crash_loop" in shop.codes(), 3 * period_s + 5, 1.0)
    assert "web keeps crashing: the container exited with code 1" in phone.next(20.0)
    assert not shop.is_ever_whole(60.0)
    assert shop.outcome() == "failed"
    assert shop.release(web("good", Update())) is Progress.WHOLE
    assert shop.outcome() == "succeeded"


def test_a_late_crash_loop_outlasts_the_agent_ends_by_itself_and_does_not_fail_the_version(shop: Releases) -> None:
    shop.begin(web("old", Update()))
    shop.deploy(web("good", Update()), run_s=610.0)
    for _ in range(3):
        assert shop.is_ever_whole(1.0)
        shop.crash()
        shop.cluster.run(20.0)
    assert (shop.codes(), shop.outcome()) == ({"crash_loop"}, "succeeded")
    host = shop.running("web")[0][0]
    shop.cluster.kill(host, with_host=False)
    shop.cluster.start(host)
    assert not shop.is_ever_whole(15.0)
    assert shop.is_ever_whole(35.0)


def test_a_known_crash_loop_writes_only_whether_the_replica_serves_and_a_restart_ends_it(shop: Releases) -> None:
    shop.cluster.deploy(shop.cluster.live()[0], shop_of(web("crash-15", Update())))
    shop.cluster.run(60.0)
    assert (shop.codes(), shop.outcome()) == ({"crash_loop"}, "failed")
    (deployment,) = shop.running("web")[0][0].agent.deployments.values()
    before = dict(deployment.document.facts)
    shop.cluster.run(45.0)
    assert {kind for (kind, key), fact in deployment.document.facts.items() if before.get((kind, key)) != fact} == {
        "promises"
    }
    shop.behave("crash-15", Behaviour())
    shop.cluster.answer(shop.cluster.live()[0], "restart", {"app": "shop"})
    assert shop.is_ever_whole(10.0)
