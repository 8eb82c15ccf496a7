"""A wrong wall clock brings back no access that has ended, and takes none away for good."""

from __future__ import annotations

import pytest

from gary.core.access.trust.ca_rotation import URGENT_OVERLAP_S
from gary.core.agent import OBSERVE_S
from tests.simulations.access.test_roles import Scene
from tests.simulations.access.test_trust import is_certified, refusal, root_of, started
from tests.simulations.support import cluster_of

pytestmark = pytest.mark.long
MONTH_S = 30 * 86_400.0


def set_clocks(cluster, skew_s, *, restart=False):
    for host in cluster.hosts:
        host.wall_skew_s = skew_s
        if restart:
            cluster.restart(host)
    cluster.run(10.0 if restart else OBSERVE_S + 1.0)


def root_counts(cluster):
    return {len(host.credentials.roots) for host in cluster.hosts}


@pytest.mark.parametrize("skew_s", [-MONTH_S, MONTH_S])
def test_a_ca_that_a_host_with_a_wrong_clock_retires_ends_in_time_and_for_good(skew_s):
    cluster = cluster_of(3, 1)
    cluster.hosts[0].wall_skew_s = skew_s
    root = cluster.answer(cluster.hosts[0], "rotate", {"urgent": True})["root"]
    cluster.run(5.0)
    assert root_counts(cluster) == {2}, "every node has time to renew its certificate"
    cluster.run(URGENT_OVERLAP_S)
    assert root_counts(cluster) == {1}
    assert all(root_of(host) == root and is_certified(host) for host in cluster.hosts)
    set_clocks(cluster, -2 * MONTH_S, restart=True)
    assert root_counts(cluster) == {1}


def test_an_overlap_continues_when_a_clock_that_was_ahead_is_corrected():
    cluster = cluster_of(2, 1)
    cluster.answer(cluster.hosts[0], "rotate", {})
    cluster.run(5.0)
    set_clocks(cluster, 12 * MONTH_S, restart=True)
    cluster.run(OBSERVE_S)
    set_clocks(cluster, 0.0)
    assert root_counts(cluster) == {2}


@pytest.mark.parametrize("scope", ["shop", ""], ids=["application", "cluster"])
def test_a_grant_outlasts_a_clock_that_is_ahead_and_stays_expired_with_one_that_is_behind(scope):
    scene = Scene()
    scene.grant("view", scope, 70)
    set_clocks(scene.cluster, MONTH_S)
    set_clocks(scene.cluster, 0.0)
    assert scene.run("status", app="shop")["name"] == "shop"
    scene.cluster.run(OBSERVE_S + 10.0)
    set_clocks(scene.cluster, -MONTH_S, restart=True)
    assert "expired" in scene.refusal("status", app="shop")


def test_an_invitation_stays_expired_when_the_clock_goes_back():
    cluster = started(2, 1)
    issuer, joiner = cluster.hosts
    token = cluster.invite(issuer, expires_s=1)
    cluster.run(OBSERVE_S + 2.0)
    set_clocks(cluster, -MONTH_S, restart=True)
    assert "expired" in refusal(cluster.command(joiner, "join", {"token": token}))
