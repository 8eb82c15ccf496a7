"""A voter that forgets an election lets the old home serve again. Only a fault of its disk excuses that."""

import pytest

from simulations.checkers.failover import CurrentData, Successions
from simulations.checkers.replicated_copies import KeptWrites
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.faults.disks import roll_back_disk
from simulations.operator_commands import CommandLog
from tests.simulations.replicated import Replicated, database

pytestmark = pytest.mark.long


def forget_by_a_bug(host, copy):
    roll_back_disk(host, host.storage.copy())  # This fault undoes no vote, so it excuses nothing.
    host.storage.restore(copy)


@pytest.mark.parametrize("forget", [roll_back_disk, forget_by_a_bug])
def test_the_old_home_serves_until_the_new_one_returns_and_no_write_is_deleted(forget):
    world = Replicated()
    cluster, writes = world.cluster, ReplicatedWrites(world.cluster)
    current, kept = CurrentData(cluster, Successions(cluster, writes, CommandLog(cluster))), KeptWrites(cluster, writes)
    old = world.deploy(database())
    cluster.run(10.0)
    copies = {host: host.storage.copy() for host in cluster.hosts}
    cluster.cut(old)
    new = world.until_served(but=old)
    cluster.run(5.0)
    (voter,) = set(cluster.hosts) - {old, new}

    cluster.kill(new)
    cluster.kill(voter)
    forget(voter, copies[voter])
    cluster.start(voter)
    cluster.heal()
    assert world.until_served() is old
    cluster.start(new)
    world.until_served(but=old)

    outdated = [f"{old.name} serves web/1 after {new.name}, on outdated data"]
    assert [each.said for each in current.findings][:1] == (outdated if forget is forget_by_a_bug else [])
    assert kept.findings == []
