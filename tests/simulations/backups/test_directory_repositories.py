"""A repository that is a directory of one host does not follow the data to another."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.model.errors import CommandError
from gary.spec import Partition
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.nodes.test_host_needs import codes, give
from tests.simulations.replicated import OFTEN
from tests.simulations.simulated_cli import run_gary

pytestmark = pytest.mark.long

DIRECTORY = "/srv/backups"


def test_a_move_is_refused_until_the_target_has_the_backups() -> None:
    it = Site(shop(DB, repository=DIRECTORY))
    it.backup()
    source = it.host("db/1")
    target = next(host for host in it.cluster.hosts if host is not source)
    give(it.cluster, DIRECTORY, source)
    refused = it.cluster.command(source, "move", {"app": "shop", "slot": "db"}).error
    assert f"does not have the backups in {DIRECTORY}, so first copy" in str(refused)
    give(it.cluster, DIRECTORY, source, target)
    it.cluster.run(3.0)
    assert run_gary(it.cluster, source, "move", "shop/db")[0] == 0
    assert (it.host("db/1"), codes(it.cluster, target)) == (target, set())


def test_a_failover_away_from_the_backups_is_a_problem_at_once_and_they_are_still_listed() -> None:
    db = replace(DB, partition=Partition.FAILOVER, replicate=OFTEN)
    it = Site(shop(db, repository=DIRECTORY), has_private_networks=True)
    it.cluster.run(20.0)
    it.backup()
    cluster, source, ids = it.cluster, it.host("db/1"), it.ids()
    give(cluster, DIRECTORY, source)
    cluster.kill(source)
    assert cluster.run_until(lambda: "backups_elsewhere" in codes(cluster, it.member), 60.0, 1.0)
    cluster.start(source)
    cluster.run(30.0)
    assert it.ids() == ids
    with pytest.raises(CommandError, match=f"the backups in {DIRECTORY} are on {source.name}"):
        it.restore()
    assert run_gary(cluster, source, "move", "shop/db", "--to", source.name)[0] == 0
    cluster.run(3.0)
    assert "backups_elsewhere" not in codes(cluster, source)
    it.restore()
