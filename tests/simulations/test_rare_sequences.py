"""Sequences of faults that a search with new seeds has found."""

import pytest

from simulations.run import Run
from simulations.scenarios.library import Overrides, find

pytestmark = pytest.mark.long


def findings(seed, **deployment):
    sets = tuple((f"deployments.0.{key}", str(value)) for key, value in deployment.items())
    return Run(Overrides(seed=seed, sets=sets).apply(find("replicated-data"))).run_to_completion().findings


def test_a_deposed_home_keeps_the_fence_and_the_writes_of_a_container_that_its_engine_did_not_list():
    assert findings(274700154, replicate="failover") == []


def test_a_released_replica_starts_although_the_others_of_its_group_are_on_several_hosts():
    assert findings(274700143, replicate="heal", readers=2) == []
