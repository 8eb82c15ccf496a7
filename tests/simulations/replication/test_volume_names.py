"""Where the agents let the usual name of a replicated volume lead."""

from __future__ import annotations

import pytest

from gary.spec import Partition
from simulations.host import Host
from tests.simulations.replicated import database
from tests.simulations.replication.test_exporting_data import DATA, fail_over, remove
from tests.simulations.replication.test_replication_commands import Console, it

__all__ = ["it"]


def name_on(host: Host) -> str:
    groups = [group for group in host.volume_names if DATA in group.owned]
    return "free" if not groups else "live" if any(group.is_live for group in groups) else "error"


@pytest.mark.parametrize("partition", [Partition.FAILOVER, Partition.HEAL])
def test_a_former_home_that_boots_never_opens_the_name(it: Console, partition: Partition) -> None:
    it.begin(partition)
    assert [host for host in it.cluster.hosts if name_on(host) == "live"] == [it.home]
    assert name_on(fail_over(it)) == "live"
    it.home.volume_names = ()
    it.cluster.cut(it.home)  # So that it opens its store before it hears of the new home.
    it.cluster.start(it.home)
    assert not it.cluster.run_until(lambda: name_on(it.home) == "live", 2.0)
    it.cluster.heal()
    assert not it.cluster.run_until(lambda: name_on(it.home) == "live", 10.0, step_s=0.01)
    assert name_on(it.home) == "error"


def test_a_home_that_is_cut_off_closes_the_name_before_another_opens_it(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    it.cluster.cut(it.home)
    assert it.cluster.run_until(lambda: any(name_on(h) == "live" for h in it.cluster.hosts if h is not it.home), 60.0)
    assert name_on(it.home) == "error"


def test_the_name_is_an_error_from_the_removal_until_the_export(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    remove(it)
    it.home.volume_names = ()
    it.cluster.restart(it.home)
    it.cluster.run(5.0)
    assert {name_on(host) for host in it.world.holders()} == {"error"}
    assert [mount.name for group in it.home.volume_names for mount in group.volumes] == [DATA]
    it.run("export-data shop")
    assert name_on(it.home) == "free"


def test_deleting_the_data_frees_the_name(it: Console) -> None:
    it.begin(Partition.FAILOVER)
    remove(it)
    (group,) = it.home.volume_names
    it.at = it.home
    it.run(f"volumes --remove shop@{group.store.group[:8]}")
    assert name_on(it.home) == "free"


def test_turning_replication_off_frees_the_name(it: Console) -> None:
    it.begin(Partition.HOLD)
    it.world.deploy(database(Partition.HOLD, None))
    assert it.cluster.run_until(lambda: {name_on(host) for host in it.cluster.hosts} == {"free"}, 60.0)
