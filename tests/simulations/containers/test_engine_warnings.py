"""Warnings from the container engine reach the operator."""

from __future__ import annotations

import pytest

from gary.runtime.memory import Behaviour
from tests.simulations.support import app, asked, cluster_of, growth, settled


@pytest.mark.parametrize("times", [1, 100])
def test_a_warning_is_one_event_and_the_reason_of_a_healthy_slot(times: int) -> None:
    cluster = cluster_of(1, seed=1)
    (host,) = cluster.hosts
    host.engine.behave("img", Behaviour(warning="Limitation discarded." * times))
    settled(cluster, app(1))
    assert growth(cluster, 30.0) == []
    assert "'reason': 'Limitation discarded." in str(cluster.answer(host, "status", {"app": "shop"}))
    assert sum("discarded" in event["message"] for event in asked(cluster, host, "events", {"app": "shop"})) == 1
