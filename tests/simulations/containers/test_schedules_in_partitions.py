"""Which side of a partition runs a scheduled job, and what status says about it."""

from __future__ import annotations

import pytest

from gary.cli.status.schedules_output import schedule_parts
from gary.cli.terminal import show
from gary.compose import load
from gary.core.deployments.jobs.last_hosts import WAIT_S
from gary.spec import Spec
from simulations.host import Host
from tests.simulations.containers.test_schedules import DATA, HOUR, MINUTELY, THREE, World, Worlds, shop, start
from tests.simulations.support import first_of, growth

__all__ = ["start"]
pytestmark = pytest.mark.long


def held(keys: str = "") -> Spec:
    job = f"image: job, x-gary: {{schedule: '{MINUTELY}', partition: hold}}, {keys}"
    return load(None, {}, text=f"{{name: shop, services: {{job: {{{job}}}}}, volumes: {{data: }}}}")


def idle_members(world: World) -> list[Host]:
    holder = world.holder
    return [host for host in world.cluster.live() if host is not holder and host.agent and host.agent.deployments]


@pytest.mark.parametrize(
    ("hosts", "seed"), first_of((3, 1), (2, 1), *((n, seed) for n in (2, 3, 5) for seed in (2, 3, 4)))
)
@pytest.mark.parametrize("healed_s", first_of(130.0, 118.0, 121.0))
def test_an_idle_host_that_is_cut_off_runs_nothing(start: Worlds, hosts: int, seed: int, healed_s: float) -> None:
    world = start(shop(MINUTELY), hosts, seed, ends_after_s=20.0)
    holder, idle = world.holder, idle_members(world)[0]
    world.until(-3)
    world.cluster.cut(idle)
    world.until(70)
    (row,) = world.ask("status", idle)["schedules"]
    assert (
        row["waiting"] == f"waiting for up to 15 minutes: {holder.name} cannot be reached, and may be running the job"
    )
    world.until(healed_s)
    world.cluster.heal()
    world.until(185)
    assert [(run.host, run.at_s) for run in world.starts] == [(holder, at_s) for at_s in (0, 60, 120, 180)]
    assert world.schedule["duplicates"] == []


@pytest.mark.parametrize("seed", first_of(1, 2, 3, 4))
def test_the_members_that_a_small_side_invites_give_it_no_majority(start: Worlds, seed: int) -> None:
    world = start(shop(MINUTELY), 6, seed)
    large = [world.holder, idle_members(world)[0]]
    world.until(5)
    world.cluster.partition(large, [host for host in world.cluster.hosts if host not in large])
    world.until(130)
    assert [(run.host, run.at_s) for run in world.starts] == [(large[0], at_s) for at_s in (0, 60, 120)]


@pytest.mark.parametrize("reboots", first_of(False, True))
def test_a_restart_on_the_side_that_is_cut_off_does_not_end_its_wait(start: Worlds, reboots: bool) -> None:
    world = start(shop(MINUTELY), ends_after_s=20.0)
    holder, idle = world.holder, idle_members(world)[0]
    world.cluster.cut(idle)
    for at_s in (30, 123):
        world.until(at_s)
        world.cluster.kill(idle, with_host=reboots)
        if at_s > 100:
            world.cluster.heal()
        world.cluster.start(idle)
    world.until(170)
    assert [(run.host, run.at_s) for run in world.starts] == [(holder, at_s) for at_s in (0, 60, 120)]


def test_the_host_that_has_handed_the_job_over_is_not_its_last_host(start: Worlds) -> None:
    world = start(shop(MINUTELY))
    first = world.holder
    world.until(5)
    world.cluster.answer(first, "drain", {})
    world.until(20)
    world.cluster.answer(first, "undrain", {})
    world.cluster.cut(first)
    world.until(70)
    assert [(run.host is first, run.at_s) for run in world.starts] == [(True, 0), (False, 60)]


@pytest.mark.parametrize("hosts", first_of(2, 3))
def test_a_last_host_catches_up_after_its_wait_even_with_a_run_that_was_already_late(start: Worlds, hosts: int) -> None:
    world = start(shop(), hosts)
    last = idle_members(world)[0]
    for host in world.cluster.hosts:
        world.cluster.kill(host)
    world.skip_to(HOUR - 300)
    world.cluster.start(last)
    world.cluster.run(WAIT_S - 10)
    assert world.starts == []
    world.cluster.run(20.0)
    assert (world.results, world.schedule["runs"][0]["scheduled_at"]) == (["succeeded"], THREE)
    assert growth(world.cluster, 60.0) == []


def test_a_lost_host_that_was_expelled_is_not_waited_for(start: Worlds) -> None:
    world = start(shop(), 2)
    world.cluster.kill(lost := world.holder)
    world.until(10)
    world.cluster.answer(world.cluster.live()[0], "expel", {"node": lost.name})
    world.until(20)
    assert world.results == ["succeeded"]


@pytest.mark.parametrize("epoch", first_of(1000, 12))
def test_status_lists_every_duplicate_of_a_last_host_that_was_cut_off(
    start: Worlds, epoch: int, capsys: pytest.CaptureFixture[str]
) -> None:
    world = start(shop(MINUTELY), epoch=epoch)
    holder = world.holder
    world.until(5)
    world.cluster.cut(holder)
    world.until(430)
    world.cluster.heal()
    world.until(550)
    assert world.times == [0, *sorted([*range(60, 421, 60)] * 2), 480, 540]
    (row,) = world.schedule["duplicates"]
    assert (row["first_at"], row["last_at"]) == (THREE + 60, THREE + 420)
    assert set(row["node_names"]) == {run.host.name for run in world.starts}
    show(*schedule_parts(world.ask("status"), with_runs=False))
    assert f"happened twice, on {' and '.join(row['node_names'])}" in " ".join(capsys.readouterr().out.split())


# At most once


@pytest.mark.parametrize("keys", first_of("", "volumes: [data:/data]"))
@pytest.mark.parametrize("fault", first_of("reboot", "removal"))
def test_under_hold_an_interrupted_run_fails_and_is_not_repeated(start: Worlds, keys: str, fault: str) -> None:
    world = start(held(keys), ends_after_s=20.0)
    holder = world.holder
    world.until(5)
    if fault == "reboot":
        world.cluster.kill(holder)
        world.until(25)
        world.cluster.start(holder)
    else:
        holder.engine.stop(holder.engine.present(world.cluster.clock.now)[0].id, 0.0, world.cluster.clock.now)
    world.until(50)
    assert [row["code"] for row in world.ask("status")["other_problems"]] == ["job_failed"]
    world.until(90)
    assert (world.times, world.results) == ([0, 60], ["failed", "succeeded"])


@pytest.mark.parametrize("cut_after_s", first_of(5.0, 0.02, 0.1, 0.3, 0.6))
@pytest.mark.parametrize("seed", first_of(1, 2))
def test_under_hold_a_partition_during_a_handover_gives_no_second_run(
    start: Worlds, seed: int, cut_after_s: float
) -> None:
    world = start(held(), seed=seed, ends_after_s=20.0)
    first = world.holder
    for host in world.cluster.hosts:
        host.timing.start_s = (10.0, 10.0)
    world.cluster.post(first, "drain", {})
    world.cluster.run(cut_after_s)
    world.cluster.cut(first)
    world.until(45)
    assert len(world.starts) <= 1
    world.cluster.heal()
    world.until(115)
    assert (len(world.starts), world.overlaps) == (2, 0)


def test_a_run_that_docker_stop_has_ended_has_not_succeeded(start: Worlds) -> None:
    world = start(shop(**DATA), ends_after_s=20.0)
    world.until(5)
    (container,) = (engine := world.holder.engine).present(world.cluster.clock.now)
    engine.stop_by_hand(container.id, world.cluster.clock.now)
    world.until(30)
    assert world.results == ["failed"]
