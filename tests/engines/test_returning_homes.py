"""A home that returns after a takeover keeps a snapshot only if the new home lacks some of its writes."""

from __future__ import annotations

import pytest

from tests.engines.bank import FAILOVER, SQLITE, TIMEOUT_S, bank
from tests.engines.hosts import Cluster
from tests.engines.networked import Inside

pytestmark = [pytest.mark.engine, pytest.mark.soak]


@pytest.mark.parametrize("has_written", [False, True])
def test_one_synced_write_before_a_power_loss_decides_whether_a_snapshot_is_kept(
    hosts: Cluster, has_written: bool
) -> None:
    with bank(hosts, SQLITE) as app:
        app.deploy_together({**FAILOVER, "partition": "heal"})
        old = app.home()
        app.wait_for_copies()
        hosts.always(lambda: old.agent.runs, 12.0, "the last change is copied")
        old.agent.kill()  # So it takes no snapshot of the write.
        if has_written:
            Inside(old, SQLITE.slot).run("sh", "-ec", "echo last > /common/marker; sync /common/marker")
        old.power_off_losing_writes()
        new = app.home(among=[host for host in app.servers if host is not old])
        old.boot()
        stores = old.machine.outside(old.agent.directory / "replication")
        hosts.eventually(
            lambda: bool(app.snapshots(old)) and not any(stores.glob("*/groups/*/live")),
            TIMEOUT_S,
            "it has stepped down",
        )

        snapshots = new.agent.gary("snapshots", "bank/sqlite")["snapshots"]
        assert [row["hosts"] for row in snapshots if row["kept_for"]] == [[old.name]] * has_written
