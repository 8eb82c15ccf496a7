"""An update may replace a paused replica out of turn, because it serves nothing."""

import pytest

from tests.simulations.found_seeds import replay

pytestmark = pytest.mark.long


def test_a_paused_replica_does_not_count_against_the_parallelism():
    sets = ("deployments.0.replicate", "failover"), ("deployments.0.readers", "2")
    assert replay("replicated-data", 987859495, sets, without=set()).findings == []
