"""A host that has repeatedly failed to keep a copy, and has recovered."""

import pytest

from simulations.run import Run
from simulations.scenarios.library import Overrides, find

pytestmark = pytest.mark.long


def test_a_host_that_recovers_from_a_fault_gets_its_copy_without_waiting_for_the_backoff():
    sets = ("deployments.0.replicate", "heal"), ("hosts.0.count", "3")
    scenario = Overrides(None, None, None, 693987898, False, sets).apply(find("broken-hosts"))
    assert Run(scenario).run_to_completion().findings == []
