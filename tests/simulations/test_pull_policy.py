"""Tests for ``pull_policy: missing``, which is the default behaviour of every Gary version."""

from __future__ import annotations

import pytest

from gary.formats import FIRST
from gary.spec import PullPolicy
from tests.simulations.support import runs
from tests.simulations.test_upgrading_gary import cluster_of, deploy, formats_of


@pytest.mark.parametrize("at", [0, 1], ids=["at an upgraded agent", "at one of 0.1"])
def test_pull_policy_missing_deploys_among_nodes_that_are_not_upgraded(at: int) -> None:
    cluster = cluster_of(3, upgraded=1)
    deploy(cluster.hosts[at], cluster, pull_policy=PullPolicy.MISSING)
    assert cluster.run_until(lambda: runs(cluster, 4), 30.0)
    assert formats_of(cluster.hosts[:1]) == {FIRST}
