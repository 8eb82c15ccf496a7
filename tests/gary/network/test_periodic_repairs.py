"""Tests which periodic repairs of the Linux driver include the router."""

from __future__ import annotations

import pytest

from gary.network.base import Wanted
from gary.network.testing import SHOP, network
from tests.gary.network.hosts import hosts

pytestmark = pytest.mark.engine


def test_a_periodic_repair_skips_a_watched_router_until_a_device_changes() -> None:
    with hosts(1) as (host,):
        wanted = Wanted((network(SHOP, 1),))
        host.agent.keep_repaired()
        for _ in range(2):  # The first setup itself changes devices.
            assert host.agent.apply(wanted) == ""
        host.machine.run(["sh", "-ec", "mount --bind /bin/false $(which wg)"])
        assert host.agent.apply(wanted) == ""
        host.make_bridge(network(SHOP, 1))
        assert "wg" in host.agent.apply(wanted)
