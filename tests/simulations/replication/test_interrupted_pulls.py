"""A long copy ends although its connection is lost again and again, and its holder is not replaced meanwhile."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from gary.core.io.snapshot_requests import PullSnapshot
from simulations.content import data_copies
from simulations.host import Host
from tests.simulations.replicated import Replicated, database, snapshots
from tests.simulations.replication.test_replication import group_on, with_copies
from tests.simulations.volumes.test_moves import Moving

pytestmark = pytest.mark.long


def copying() -> tuple[Replicated, Host, Host]:
    """Return a cluster whose first copies take 60 s, its home, and one of the holders."""
    world = Replicated(4)
    world.cluster.transfer_service.stores.full_pull_s = 60.0
    home = world.deploy(database())
    world.cluster.run(10.0)
    return world, home, world.cluster.host_of(min(group_on(home).local.record.holders))


def reset(world: Replicated, home: Host, holder: Host) -> None:
    home.fails_transfers = True
    world.cluster.run(0.5)
    home.fails_transfers = False


def gap(world: Replicated, home: Host, holder: Host) -> None:
    world.cluster.cut(holder)
    world.cluster.run(8.0)
    world.cluster.heal()


def restart(world: Replicated, home: Host, holder: Host) -> None:
    world.cluster.stop(home)
    world.cluster.run(2.0)
    world.cluster.start(home)


@pytest.mark.parametrize("fault", [reset, gap, restart])
def test_a_first_copy_ends_between_faults(fault: Callable[[Replicated, Host, Host], None]) -> None:
    world, home, holder = copying()
    holders = group_on(home).local.record.holders
    for _ in range(4):
        fault(world, home, holder)
        world.cluster.run(20.0)
    assert snapshots(holder)
    assert group_on(home).local.record.holders == holders
    assert world.safely.violations == []


def test_a_first_copy_continues_after_a_gap_of_minutes_for_all_hosts() -> None:
    world, _, holder = copying()
    world.cluster.run(35.0)
    world.cluster.partition(*([host] for host in world.cluster.hosts))
    world.cluster.run(180.0)
    world.cluster.heal()
    assert world.cluster.run_until(lambda: bool(snapshots(holder)), 40.0)


def test_a_holder_stops_reporting_a_blocked_port_while_its_long_copy_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    world, home = with_copies()
    monkeypatch.setattr(world.cluster.transfer_service.stores, "incremental_pull_s", 60.0)
    holder = next(host for host in world.cluster.hosts if host is not home)
    home.fails_transfers = True
    assert world.cluster.run_until(lambda: bool(group_on(holder).local.host.problem()), 15.0)
    home.fails_transfers = False
    assert world.cluster.run_until(lambda: not group_on(holder).local.host.problem(), 15.0)
    assert group_on(holder).local.store.running is PullSnapshot


def test_lost_connections_do_not_turn_an_increment_into_a_whole_copy() -> None:
    world, home = with_copies()
    parents: list[str] = []
    world.cluster.transfer_service.stores.watch(
        lambda host, request: parents.append(request.parent) if isinstance(request, PullSnapshot) else None
    )
    holder = next(host for host in world.cluster.hosts if host is not home)
    home.fails_transfers = True
    assert world.cluster.run_until(lambda: bool(group_on(holder).local.host.problem()), 15.0)
    world.cluster.run(5.0)  # Three attempts fail.
    home.fails_transfers = False
    world.cluster.run(20.0)
    assert parents
    assert all(parents)


def test_a_move_that_makes_progress_is_not_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_copies, "COPY_S", 20.0)
    moving = Moving()
    moving.begin()
    for _ in range(8):
        moving.cluster.run(17.0)
        moving.cluster.cut(moving.target)
        moving.cluster.run(0.3)
        moving.cluster.heal()
    assert moving.cluster.run_until(lambda: moving.runs_only_on(moving.target), 60.0), moving.last()
