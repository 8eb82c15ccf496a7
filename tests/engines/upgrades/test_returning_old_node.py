"""A real agent of the last release returns to a cluster that has a newer data format."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engines.applications import SLEEP, slots
from tests.engines.hosts import JOIN_TIMEOUT_S, TAKE_OVER_TIMEOUT_S, Cluster
from tests.engines.networked import DEPLOY_TIMEOUT_S, anywhere
from tests.engines.releases import PRESENT, PREVIOUS, released

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.upgrade]

SYNCS_S = 25.0
"""Members compare their documents at least once in this time."""


def shop(replicas: int) -> dict[str, Any]:
    return {"name": "shop", "services": {"web": anywhere(*SLEEP, replicas=replicas)}}


def test_it_changes_nothing_learns_nothing_and_is_named_until_it_is_upgraded(hosts: Cluster) -> None:
    *upgraded, old = everyone = hosts.start_agents(3, release=released(PREVIOUS))
    new = upgraded[0]
    hosts.deploy(new, shop(3))
    old.power_off()
    for host in upgraded:
        host.agent.stop()
    for host in upgraded:
        host.agent.start(release=PRESENT)
    hosts.eventually_each_once(slots(3), TAKE_OVER_TIMEOUT_S, "the upgraded hosts run all replicas", on=upgraded)
    hosts.deploy(new, shop(4))
    before = hosts.placed(upgraded)

    old.power_on()
    old.agent.start(release=released(PREVIOUS))
    named = f"runs Gary {PREVIOUS}, which has another data format"
    hosts.eventually(lambda: named in str(new.agent.gary("nodes")), JOIN_TIMEOUT_S, "the old node is named")
    old.agent.run("scale", "shop", "web=1", "--detach")
    hosts.always(lambda: hosts.placed(upgraded) == before, SYNCS_S, "the upgraded hosts keep their containers")
    assert all(hosts.sees(host, everyone) for host in everyone)
    assert "web/4" not in old.agent.run("status", "shop", "--json").output
    for refused in (new.agent.run("doctor"), new.agent.run("scale", "shop", "web=5")):
        assert (refused.exit_code != 0, named in " ".join((refused.output + refused.talk).split())) == (True, True)

    old.agent.stop()
    old.agent.start(release=PRESENT)
    hosts.eventually(lambda: named not in str(new.agent.gary("nodes")), JOIN_TIMEOUT_S, "it is accepted")
    hosts.deploy(new, shop(5))
    hosts.eventually_each_once(slots(5), DEPLOY_TIMEOUT_S, "each replica runs once", on=everyone)
