"""An invitation that arrives after its application was removed."""

import pytest

from tests.simulations.found_seeds import replay

pytestmark = pytest.mark.long


def test_a_node_that_knows_of_the_removal_claims_no_range_for_the_invitation():
    sets = ("deployments.0.address", "claim"), ("deployments.0.frontends", "2"), ("hosts.0.count", "4")
    assert replay("floating-address", 711295587, sets, without={"container-pause"}).findings == []
