"""The CLI's commands about data work with the agents of the last release, whose replies it reads without defaults."""

from __future__ import annotations

import pytest

from simulations.releases.archive import releases
from tests.simulations.backups.test_backups import WEB, shop
from tests.simulations.backups.test_replicated_backups import REPLICATED, ReplicatedSite
from tests.simulations.replicated import Replicated
from tests.simulations.replication.test_replication_commands import Console, it

__all__ = ["it"]
pytestmark = pytest.mark.long


def test_the_last_release_backs_up_restores_moves_and_exports_for_this_cli(it: Console) -> None:
    it.cluster = Replicated(2, release=releases()[-1]).cluster
    site = ReplicatedSite(shop(REPLICATED, WEB), cluster=it.cluster)
    it.cluster.run(15.0)
    it.at = home = site.host("db/1")
    other = next(host for host in it.cluster.hosts if host is not home)

    assert "is complete" in it.run("backup shop")
    assert "this one" in it.run("backups shop")
    assert "the drill passed" in it.run("drill shop")
    assert "the restore has begun" in it.run("restore shop --detach")
    it.cluster.run(60.0)
    status = it.run("status shop --verbose")
    assert all(line in status for line in ("last complete", "from a copy: passed", "COPY ON"))

    snapshot = it.json("snapshots shop/db")["snapshots"][0]["id"]
    assert "the state before is kept" in it.run(f"restore shop/db --snapshot {snapshot}")
    assert f"moved db/1 of shop to {other.name}" in it.run("move shop/db")
    assert "copy" in it.run("volumes")

    it.cluster.kill(other)
    it.cluster.run(20.0)
    assert f"runs on {home.name}" in it.run("promote shop/db --force")
    it.cluster.start(other)
    it.cluster.run(20.0)
    it.run("remove shop --detach")
    it.cluster.run(20.0)
    assert "exported" in it.run("export-data shop")
