"""What a slot says while it is not healthy is true of it."""

from __future__ import annotations

from tests.simulations.support import app, cluster_of, settled


def test_a_container_that_ignores_its_stop_signal_is_the_reason_for_as_long_as_it_is_there() -> None:
    cluster = settled(cluster_of(3, 1), app(1))
    for host in cluster.hosts:
        host.timing.stop_s = (10.0, 10.0)
    cluster.deploy(cluster.hosts[0], app(1, image="other"))

    def said() -> tuple[str, str]:
        (slot,) = cluster.answer(cluster.hosts[1], "status", {"app": "shop"})["slots"]
        return slot["state"], slot["reason"]

    cluster.run(5.0)
    assert said() == ("starting", "stopping the old container, which may take up to 10 s")
    assert cluster.run_until(lambda: said() == ("starting", ""), 10.0)
    assert cluster.run_until(lambda: said() == ("healthy", ""), 5.0)
