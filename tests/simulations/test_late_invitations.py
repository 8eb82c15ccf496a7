"""An invitation that arrives after its application was removed."""

import pytest

from simulations.run import Run
from simulations.scenarios.library import Overrides, find

pytestmark = pytest.mark.long


def test_a_node_that_knows_of_the_removal_claims_no_range_for_the_invitation():
    sets = ("deployments.0.address", "claim"), ("deployments.0.frontends", "2"), ("hosts.0.count", "4")
    scenario = Overrides(None, None, None, 711295587, False, sets).apply(find("floating-address"))
    assert Run(scenario).run_to_completion().findings == []
