"""Tests a deploy of a removed application whose Compose project has containers again."""

import pytest

from gary.runtime.other_containers import OtherMount
from tests.simulations.support import cluster_of
from tests.simulations.test_from_compose import ANONYMOUS, composed, deploy, refusal, remove, request, shop


@pytest.mark.parametrize("is_running", [False, True])
def test_a_running_compose_container_may_have_newer_data_and_a_stopped_one_is_a_guess(is_running):
    cluster = cluster_of(3, 1)
    deploy(cluster, shop())
    remove(cluster)
    cluster.hosts[2].projects.containers = [composed("db", OtherMount("/x", volume=ANONYMOUS), is_running=is_running)]
    if is_running:
        assert "has data at /x, which db would not get\nto use that data, add --take-over" in refusal(cluster, shop())
    warnings = request(cluster, shop(), new_data=is_running)["warnings"]
    assert any("if that is newer than Gary's" in warning for warning in warnings) is not is_running
