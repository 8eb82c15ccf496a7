"""A host that has repeatedly failed to keep a copy, and has recovered."""

import pytest

from tests.simulations.found_seeds import replay

pytestmark = pytest.mark.long


def test_a_host_that_recovers_from_a_fault_gets_its_copy_without_waiting_for_the_backoff():
    sets = ("deployments.0.replicate", "heal"), ("hosts.0.count", "3")
    assert replay("broken-hosts", 693987898, sets, without={"container-pause"}).findings == []
