"""Tests which periodic repairs of the Linux driver include the router."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from gary.network.base import Wanted
from gary.network.damage_watch import CHECK_S
from gary.network.linux import _BURST_S
from gary.network.testing import SHOP, network, part
from tests.gary.network.hosts import PATIENCE_S, Host, hosts

pytestmark = pytest.mark.engine


CALLS = "/run/wg-calls"
_RECORD_CALLS = f"""
wg=$(command -v wg)
touch /run/real-wg {CALLS}
mount --bind $wg /run/real-wg
printf '#!/bin/sh\\necho >> {CALLS}\\nexec /run/real-wg "$@"\\n' > /run/recording-wg
chmod +x /run/recording-wg
mount --bind /run/recording-wg $wg
"""


def set_up(host: Host, wanted: Wanted) -> None:
    host.machine.run(["sh", "-ec", _RECORD_CALLS])
    host.agent.keep_repaired()
    assert repairs_router(host, wanted)


def repairs_router(host: Host, wanted: Wanted) -> bool:
    """Apply ``wanted``, and return whether the driver looked at the tunnel."""
    before = host.machine.run(["cat", CALLS])
    assert host.agent.apply(wanted) == ""
    return host.machine.run(["cat", CALLS]) != before


def wait_until_quiet(host: Host, wanted: Wanted) -> None:
    """The kernel reports the carrier of a new device a second or more later, which causes another full repair."""
    deadline = time.monotonic() + PATIENCE_S
    while repairs_router(host, wanted):
        assert time.monotonic() < deadline, "every periodic repair includes the router"
        time.sleep(0.2)  # polling interval


def test_the_first_setup_does_not_look_like_damage() -> None:
    with hosts(1) as (host,):
        set_up(host, Wanted((network(SHOP, 1),)))
        calls = host.machine.run(["cat", CALLS])
        time.sleep(CHECK_S)
        assert host.machine.run(["cat", CALLS]) == calls == "\n" * 3  # show, syncconf, show


def test_a_periodic_repair_skips_a_watched_router_until_a_device_changes() -> None:
    with hosts(1) as (host,):
        wanted = Wanted((network(SHOP, 1),))
        set_up(host, wanted)
        wait_until_quiet(host, wanted)
        host.make_bridge(network(SHOP, 1))
        assert repairs_router(host, wanted)


@pytest.mark.soak
def test_a_change_long_after_the_last_repair_runs_only_its_own_steps_even_before_a_new_peer_answers() -> None:
    with hosts(2) as (host, other):
        shop = network(SHOP, 1)
        set_up(host, Wanted((shop,)))
        time.sleep(_BURST_S)  # By now, the kernel has reported all of the setup's own changes.
        wait_until_quiet(host, Wanted((shop,)))
        time.sleep(_BURST_S)
        renamed = replace(shop, names=(("new", ()),))
        assert not repairs_router(host, Wanted((renamed,)))
        peer = replace(other.peer(part(SHOP, 2)), probe_address="241.0.0.2", is_probed=True)
        assert repairs_router(host, Wanted((renamed,), (peer,), probe_address="241.0.0.1"))
        assert not repairs_router(host, Wanted((shop,), (peer,), probe_address="241.0.0.1"))


def test_the_changes_after_a_lost_peer_returns_wait_for_no_repair() -> None:
    def repairs_again() -> bool:
        with hosts(2) as (host, other):
            shop, peer = network(SHOP, 1), other.peer(part(SHOP, 2))
            set_up(host, Wanted((shop,), (replace(peer, is_lost=True),)))
            host.make_bridge(shop)
            assert host.agent.apply(Wanted((shop,), (peer,))) == ""
            return repairs_router(host, Wanted((shop,), (peer,)))

    # The kernel's late report of a carrier may cause a repair at just that moment, but not on every new host.
    assert not all(repairs_again() for _ in range(3))


def test_a_dead_peer_causes_no_repairs() -> None:
    with hosts(2) as (host, other):
        wanted = Wanted((network(SHOP, 1),), (replace(other.peer(part(SHOP, 2)), is_lost=True),))
        set_up(host, wanted)
        wait_until_quiet(host, wanted)
