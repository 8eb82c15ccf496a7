"""Tests that the reason shown for a slot that is not healthy is accurate."""

from __future__ import annotations

from tests.simulations.support import app, cluster_of, settled


def test_the_reason_names_a_container_that_ignores_its_stop_signal_until_it_exits() -> None:
    cluster = settled(cluster_of(3, 1), app(1))
    for host in cluster.hosts:
        host.timing.stop_s = (10.0, 10.0)
    cluster.deploy(cluster.hosts[0], app(1, image="other"))

    def state_and_reason() -> tuple[str, str]:
        (slot,) = cluster.answer(cluster.hosts[1], "status", {"app": "shop"})["slots"]
        return slot["state"], slot["reason"]

    cluster.run(5.0)
    assert state_and_reason() == ("starting", "stopping the old container, which may take up to 10 s")
    assert cluster.run_until(lambda: state_and_reason() == ("starting", ""), 10.0)
    assert cluster.run_until(lambda: state_and_reason() == ("healthy", ""), 5.0)
