"""A host is used within 30 s after its missing programs are installed, however long they were missing."""

import pytest

from gary.spec import Partition
from tests.simulations.backups.test_backups import Site, shop
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import first_of, soak

pytestmark = pytest.mark.long

NOTICED_S = 30.0


def without_btrfs(hosts):
    for host in hosts:
        host.lacks_btrfs = True
    return hosts


def assert_used_after_repair(world, repaired):
    for host in repaired:
        host.lacks_btrfs = False
    assert world.cluster.run_until(lambda: len(world.holders()) == 3 and len(world.serving()) == 1, NOTICED_S)
    assert world.safely.violations == []


@pytest.mark.parametrize("broken_s", [4.0, soak(7.0), 210.0])
@pytest.mark.parametrize("broken", [slice(0, 3), slice(1, 3)], ids=["all", "both holders"])
def test_a_new_service_gets_all_its_copies(broken, broken_s):
    world = Replicated()
    hosts = without_btrfs(world.cluster.hosts[broken])
    assert world.cluster.deploy(world.cluster.hosts[0], database()).error is None
    world.cluster.run(broken_s)
    assert_used_after_repair(world, hosts)


def test_a_running_service_begins_to_replicate():
    world = Replicated()
    world.deploy(database(Partition.HOLD, None))
    hosts = without_btrfs(world.cluster.hosts)
    world.deploy(database())
    world.cluster.run(80.0)
    assert_used_after_repair(world, hosts)


@pytest.mark.parametrize("repaired", [soak(slice(0, 2)), slice(2, 4)], ids=["first two", "last two"])
def test_any_of_several_hosts_is_noticed_and_waiting_for_it_writes_nothing(repaired):
    world = Replicated(5)
    hosts = without_btrfs(world.cluster.hosts[1:])
    (deployment,) = world.deploy(database(Partition.HOLD)).agent.deployments.values()
    world.cluster.run(60.0)
    before = dict(deployment.state.data.group_entries)
    world.cluster.run(150.0)
    assert deployment.state.data.group_entries == before
    assert_used_after_repair(world, hosts[repaired])


@pytest.mark.parametrize("able", first_of(3, 2, 1, 0))
def test_a_new_service_finds_the_only_host_that_can_replicate(able):
    world = Replicated(4)
    without_btrfs(world.cluster.hosts)[able].lacks_btrfs = False
    assert world.deploy(database(Partition.HOLD)) is world.cluster.hosts[able]


def test_a_service_fails_over_to_a_host_on_which_it_could_not_start_before_the_repair():
    world = Replicated()
    hosts = without_btrfs(world.cluster.hosts)
    assert world.cluster.deploy(hosts[0], database()).error is None
    world.cluster.run(30.0)
    assert_used_after_repair(world, hosts)
    world.cluster.run(15.0)
    world.cluster.kill(home := world.until_served())
    world.until_served(25.0, but=home)


def test_a_failure_that_no_poll_can_see_is_retried_ever_more_rarely():
    world = Replicated(2)
    home = world.cluster.hosts[0]
    home.fails_transfers = True
    assert world.deploy(database(Partition.HOLD)) is home
    world.cluster.run(240.0)
    assert 2 <= sum("to keep a copy" in str(event) for event in home.agent.here.events.past) <= 4


def test_a_restore_continues_soon_after_its_cause_is_removed():
    it = Site(shop())
    it.backup()
    it.restore()
    it.repository.error = "restic is not installed"
    it.cluster.run(170.0)
    assert not it.is_restored()
    it.repository.error = ""
    assert it.cluster.run_until(it.is_restored, NOTICED_S)
