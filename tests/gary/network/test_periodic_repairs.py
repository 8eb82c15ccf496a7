"""Tests which periodic repairs of the Linux driver include the router."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from gary.network.base import Wanted
from gary.network.linux import _BURST_S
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


def test_a_change_long_after_the_last_repair_runs_only_its_own_steps() -> None:
    with hosts(1) as (host,):
        shop = network(SHOP, 1)
        host.agent.keep_repaired()
        for _ in range(2):
            assert host.agent.apply(Wanted((shop,))) == ""
        host.machine.run(["sh", "-ec", "mount --bind /bin/false $(which wg)"])
        time.sleep(_BURST_S)
        assert host.agent.apply(Wanted((replace(shop, names=(("new", ()),)),))) == ""
