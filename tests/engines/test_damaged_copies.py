"""Tests that a move starts a replicated service on intact data, and with the space that its file asks for."""

from __future__ import annotations

import pytest

from gary.data.snapshots import IMAGE_BYTES_MIN
from tests.engines.bank import FAILOVER, SQLITE, bank
from tests.engines.hosts import Cluster
from tests.engines.loop_devices import damage_image
from tests.engines.networked import Inside

pytestmark = pytest.mark.engine

ROW = "an-important-row"


def test_a_move_replaces_a_damaged_copy_and_reserves_the_size(hosts: Cluster) -> None:
    with bank(hosts, SQLITE) as app:
        app.deploy_together({"replicate": {**FAILOVER["replicate"], "size": "4g"}})
        home = app.home()
        target = next(host for host in app.servers if host is not home)
        Inside(home, SQLITE.slot).run("sh", "-ec", f"(head -c 100000 /dev/urandom; echo {ROW}) > /common/table")
        for _ in range(2):  # The first snapshot may have begun before the write.
            app.wait_for_copies()
        (image,) = target.machine.outside(target.agent.directory).glob("replication/*/image.btrfs")
        assert image.stat().st_size == IMAGE_BYTES_MIN
        damage_image(image, ROW.encode())

        home.agent.gary("move", "bank/sqlite", "--to", target.name)
        assert Inside(target, SQLITE.slot).run("tail", "-c", str(len(ROW) + 1), "/common/table").strip() == ROW
        assert image.stat().st_blocks * 512 > 4 * 2**30
        (group,) = target.agent.ask("/v1/deployments/bank")["replication"]
        assert not group["damaged"]
