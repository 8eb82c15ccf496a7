"""A service whose lease has ended resumes in the same container, unless another node has taken over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from gary.core.deployments.networks.traffic_targets import reachable, serves
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.core.io.effects import StopContainer
from gary.runtime.base import Container, Health
from gary.spec import Healthcheck, Mount, MountType, Partition
from gary.spec.replication import Replicate
from simulations.checkers.paused_containers import PausedContainers
from tests.simulations.replicated import VOLUME, Replicated, database
from tests.simulations.replication.test_broken_homes import group
from tests.simulations.replication.test_last_writes import stop_agent
from tests.simulations.support import is_whole, soak

pytestmark = pytest.mark.long
CHECK = Healthcheck(("CMD", "true"), interval_s=5.0, timeout_s=2.0)
SHARED: dict[str, Any] = {"mounts": (VOLUME, Mount(MountType.VOLUME, "out", "/out")), "exclude_data": ("/out",)}


class World(Replicated):
    """A group with the default settings that has its copies. ``first``: the run that must last."""

    def __init__(self, **service: Any) -> None:
        super().__init__()
        self.home = self.deploy(database(replicate=Replicate(), **service))
        self.others = [host for host in self.cluster.hosts if host is not self.home]
        self.cluster.run(20.0)
        self.first = self.container
        self.stops: list[StopContainer] = []
        self.cluster.driver.watch(StopContainer, lambda host, effect: self.stops.append(effect))

    @property
    def present(self) -> tuple[Container, ...]:
        return self.home.engine.present(self.cluster.clock.now)

    @property
    def container(self) -> Container:
        (only,) = self.present
        return only

    def black_out(self, for_s: float = 20.0) -> None:
        self.cluster.partition(*([host] for host in self.cluster.hosts))
        self.cluster.run(for_s)

    def is_target(self) -> bool:
        """Whether the home serves, and every node sends the traffic there."""
        held = (next(iter(host.agent.deployments.values())) for host in self.cluster.hosts if host.agent)
        targets = (reachable(each.state, each.view(), "web/1") for each in held)
        return self.serving() == [self.home] and all(target and serves(target) for target in targets)

    def assert_resumes(self, within_s: float = 1.5) -> None:
        self.cluster.heal()
        assert self.cluster.run_until(lambda: self.serving() == [self.home], within_s)
        assert self.cluster.run_until(self.is_target, 10.0)
        self.cluster.run(20.0)
        assert self.is_target()
        assert (self.container.id, self.container.started_at_s) == (self.first.id, self.first.started_at_s)
        assert self.stops == []
        assert self.safely.violations == []

    def ask(self, operation: str, **arguments: Any) -> None:
        self.cluster.post(self.home, operation, {"app": "shop", **arguments})


@pytest.mark.parametrize("gap_s", [20.0, soak(400.0)])
def test_a_service_is_frozen_during_a_blackout_and_then_resumes(gap_s: float) -> None:
    world = World()
    world.black_out(15.5)
    assert world.container.is_paused
    world.cluster.run(gap_s - 15.5)
    world.assert_resumes()
    assert is_whole(world.cluster, world.others[0])


def test_checks_that_fail_behind_the_fence_count_only_if_they_go_on_failing() -> None:
    world = World(healthcheck=CHECK)
    world.black_out()
    world.home.engine.set_health(world.first.id, Health.UNHEALTHY)
    world.cluster.run(60.0)
    world.cluster.heal()
    assert world.cluster.run_until(world.is_target, 10.0)
    assert not world.cluster.run_until(lambda: bool(world.stops) or not world.is_target(), 6.0)
    assert world.cluster.run_until(lambda: bool(world.stops), 20.0)


@pytest.mark.parametrize("down_s", [0.0, 30.0])
def test_an_agent_that_was_killed_thaws_what_it_had_frozen(down_s: float) -> None:
    world = World(healthcheck=CHECK)
    world.black_out()
    world.cluster.kill(world.home, with_host=False)
    world.cluster.run(down_s)
    world.cluster.start(world.home)
    assert not world.cluster.run_until(lambda: not world.container.is_paused, down_s)
    world.assert_resumes(3.0)


def test_a_frozen_container_that_a_listing_has_left_out_is_still_thawed():
    world = World()
    world.black_out()
    for chance in (1.0, 0.0):
        world.home.engine_error_chance = chance
        world.cluster.driver.engine_changed(world.home)
        world.cluster.run(1.0)
    world.assert_resumes()


def test_a_home_that_the_others_have_forgotten_thaws_when_it_is_back():
    world = World()
    world.black_out()
    for host in world.others:
        world.cluster.driver.skip_time(host, FORGET_AFTER_S)
    world.cluster.run(35.0)
    world.cluster.heal()
    world.cluster.run(30.0)
    assert len(world.serving()) == 1


def test_an_agent_that_starts_behind_a_closed_fence_freezes_within_one_lease() -> None:
    world, checker = World(), PausedContainers()
    world.cluster.kill(world.home, with_host=False)
    world.black_out()
    world.cluster.start(world.home)
    for _ in range(16):
        world.cluster.run(1.0)
        checker.look(world.cluster)
    assert (world.container.is_paused, checker.findings) == (True, [])


def test_a_paused_container_stays_paused_when_a_deploy_turns_failover_on() -> None:
    world = Replicated()
    home = world.deploy(database(Partition.HOLD))
    world.cluster.run(20.0)
    (container,) = home.engine.present(world.cluster.clock.now)
    home.engine.set_paused(container.id, is_paused=True)
    world.cluster.run(2.0)
    assert world.cluster.deploy(home, database(Partition.FAILOVER)).error is None
    world.cluster.run(20.0)
    assert [(each.id, each.is_paused) for each in home.engine.present(world.cluster.clock.now)] == [
        (container.id, True)
    ]


def test_a_container_that_an_operator_has_paused_stays_paused() -> None:
    world = World()
    world.home.engine.set_paused(world.first.id, is_paused=True)
    world.black_out()
    world.cluster.restart(world.home)
    world.cluster.heal()
    assert not world.cluster.run_until(lambda: not world.container.is_paused, 30.0)


@pytest.mark.parametrize("is_by_operator", [False, True])
def test_an_agent_that_restarts_while_its_engine_is_silent_knows_who_has_paused(is_by_operator: bool) -> None:
    world = World()
    world.home.engine.set_paused(world.first.id, is_paused=is_by_operator)
    world.black_out()
    world.cluster.kill(world.home, with_host=False)
    world.cluster.driver.set_engine_hanging(world.home, hangs=True)
    world.cluster.start(world.home)
    world.cluster.run(20.0)
    world.cluster.driver.set_engine_hanging(world.home, hangs=False)
    world.cluster.run(5.0)
    world.cluster.heal()
    world.cluster.run(30.0)
    assert (world.container.id, world.container.is_paused) == (world.first.id, is_by_operator)


def test_an_agent_that_exits_leaves_no_frozen_container() -> None:
    world = World()
    world.black_out()
    stop_agent(world, world.home)
    assert not world.container.is_paused
    assert world.stops == []


def test_a_container_that_could_write_past_the_fence_stays_frozen_without_its_agent() -> None:
    world = World(**SHARED)
    world.black_out()
    stop_agent(world, world.home)
    assert world.container.is_paused
    world.cluster.start(world.home)
    world.assert_resumes(3.0)


@pytest.mark.parametrize("is_by_operator", [False, True])
def test_such_a_container_is_suspended_until_the_next_lease_because_its_engine_could_thaw_it(
    is_by_operator: bool,
) -> None:
    world = World(**SHARED)
    world.home.engine.set_paused(world.first.id, is_paused=is_by_operator)
    world.black_out()
    assert world.home.engine.suspended == {world.first.id}
    world.cluster.heal()
    world.cluster.run(10.0)
    assert (world.home.engine.suspended, world.container.is_paused, world.stops) == (set(), is_by_operator, [])


def test_a_new_agent_ends_the_suspension_of_a_container_that_an_operator_has_thawed() -> None:
    world = World(**SHARED)
    world.black_out()
    world.cluster.kill(world.home, with_host=False)
    world.home.engine.set_paused(world.first.id, is_paused=False)
    world.cluster.start(world.home)
    world.assert_resumes(5.0)
    assert world.home.engine.suspended == set()


def test_such_a_container_is_killed_if_it_cannot_be_suspended() -> None:
    world = World(**SHARED)
    world.home.engine.can_suspend = False
    world.black_out()
    assert (world.present, [stop.grace_s for stop in world.stops]) == ((), [0.0])


def test_a_container_is_stopped_if_its_runtime_cannot_freeze_it() -> None:
    world = World()
    world.home.engine.can_freeze = False
    world.black_out(16.0)
    assert world.present == ()
    world.cluster.heal()
    assert world.until_served(5.0) is world.home


def test_a_container_is_replaced_if_its_runtime_cannot_thaw_it() -> None:
    world = World()
    world.black_out()
    world.home.engine.can_freeze = False
    world.cluster.heal()
    assert world.until_served(5.0) is world.home
    assert world.container.id != world.first.id


def test_a_thaw_waits_for_an_engine_that_is_restarting() -> None:
    world = World()
    world.black_out()
    world.home.engine.go_down()
    world.cluster.heal()
    world.cluster.run(3.0)
    world.home.engine.come_up()
    world.assert_resumes(3.0)


def test_a_container_that_exits_behind_the_fence_starts_with_the_next_lease() -> None:
    world = World()
    world.black_out()
    world.home.engine.crash(world.first.id, world.cluster.clock.now)
    assert not world.cluster.run_until(lambda: bool(world.home.engine.living(world.cluster.clock.now)), 30.0)
    world.cluster.heal()
    assert world.until_served(3.0) is world.home


@pytest.mark.parametrize(("service", "grace_s"), [({}, 10.0), (SHARED, 0.0)])
def test_a_frozen_home_that_is_deposed_stops_and_keeps_its_last_writes(service: dict[str, Any], grace_s: float) -> None:
    world = World(**service)
    world.cluster.cut(world.home)
    new = world.until_served(40.0, but=world.home)
    world.cluster.heal()
    assert world.cluster.run_until(lambda: not world.present or not world.container.is_paused, 20.0, step_s=0.02)
    assert [stop.grace_s for stop in world.stops] == [grace_s]
    assert world.cluster.run_until(lambda: any(s.kept_on for s in group(world.home).local.store.snapshots), 10.0)
    assert (world.present, world.serving(), world.safely.violations) == ((), [new], [])


def test_a_deposed_home_kills_a_container_with_shared_mounts_even_if_an_operator_has_paused_it() -> None:
    world = World(**SHARED)
    world.home.engine.set_paused(world.first.id, is_paused=True)
    world.cluster.cut(world.home)
    world.until_served(40.0, but=world.home)
    world.cluster.heal()
    assert world.cluster.run_until(lambda: not world.present, 20.0)
    assert [stop.grace_s for stop in world.stops] == [0.0]


@pytest.mark.parametrize(
    "end",
    [
        lambda world: world.ask("stop", services=["web"]),
        lambda world: world.ask("remove"),
    ],
    ids=["stop", "remove"],
)
def test_a_frozen_container_stops_in_order_when_it_is_told_to(end: Callable[[World], None]) -> None:
    world = World()
    world.black_out()
    end(world)
    assert world.cluster.run_until(lambda: not world.home.engine.living(world.cluster.clock.now), 40.0)
    assert [stop.grace_s for stop in world.stops] == [10.0]


def test_a_host_that_shuts_down_with_a_frozen_container_serves_again_after_its_boot() -> None:
    world = World()
    world.black_out()
    world.cluster.shut_down(world.home)
    assert world.cluster.run_until(lambda: world.home.agent is None, 5.0)
    world.cluster.run(5.0)
    world.cluster.start(world.home)
    world.cluster.heal()
    assert world.until_served(15.0) is world.home


def test_an_update_waits_for_the_lease() -> None:
    world = World()
    world.black_out()
    world.ask("restart")
    world.cluster.run(20.0)
    assert world.stops == []
    world.cluster.heal()
    assert world.cluster.run_until(
        lambda: world.is_target() and world.container.started_at_s > world.first.started_at_s, 30.0
    )


def test_agents_that_take_longer_than_the_lease_to_restart_keep_the_container() -> None:
    world = World(healthcheck=CHECK)
    for host in (*world.others, world.home):
        stop_agent(world, host)
    world.cluster.run(20.0)
    world.home.engine.set_health(world.first.id, Health.UNHEALTHY)
    world.cluster.start(world.home)
    world.cluster.run(20.0)
    for host in world.others:
        world.cluster.start(host)
    assert world.cluster.run_until(world.is_target, 3.0)
    world.home.engine.set_health(world.first.id, None)
    world.assert_resumes()
