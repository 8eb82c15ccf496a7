"""Swarm ignores letter case in the values of constraints. Gary does not, and refuses a deploy where that matters."""

import pytest

from gary.spec import Constraint
from tests.simulations.support import app, cluster_of


@pytest.mark.parametrize("is_equal", [True, False])
def test_a_constraint_that_misses_a_node_only_by_letter_case_is_refused(is_equal):
    cluster = cluster_of(2, 1)
    host = cluster.hosts[0]

    def error(value):
        return cluster.deploy(host, app(1, constraints=(Constraint("node.hostname", is_equal, value),))).error

    assert f"to be {host.name.upper()!r}, but a node has {host.name!r}" in str(error(host.name.upper()))
    assert not error(host.name)
