"""A crashed agent moves nothing if it restarts in time, and an overloaded host is named as such."""

import pytest

from gary.model.host_faults import Overload
from tests.simulations.nodes.test_gaps import containers, serving_for_a_while
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.support import app, cluster_of, first_of, settled

pytestmark = pytest.mark.long


@pytest.mark.parametrize("down_s", first_of(29.0, 5.0, 14.0, 16.0, 18.0, 23.0))
def test_a_database_keeps_its_container_if_its_crashed_agent_restarts_within_agent_wait_s(down_s):
    world, home = serving_for_a_while()
    cluster, before = world.cluster, containers(world.cluster)
    cluster.kill(home, with_host=False)
    cluster.run(down_s)
    cluster.start(home)
    assert cluster.run_until(lambda: containers(cluster) == before, 3.0)
    cluster.run(30.0)
    assert (containers(cluster), world.safely.violations) == (before, [])


def test_a_holder_takes_over_from_an_agent_that_stays_down():
    world, home = serving_for_a_while()
    world.cluster.kill(home, with_host=False)
    assert world.cluster.run_until(lambda: world.serving() not in ([], [home]), 40.0)


def overload(cluster, kind):
    cluster.act(cluster.hosts[2], lambda agent, now: agent.overload_seen(kind, now))
    cluster.run(3.0)


def test_a_host_that_is_out_of_memory_is_reported_until_it_recovers_and_nothing_moves():
    phone = Phone(cluster := settled(cluster_of(3, 1), spec := app(3)))
    before = containers(cluster)

    def status():
        found = cluster.answer(cluster.hosts[0], "status", {"app": spec.name})
        return found["state"], [(row["node_name"], row["code"]) for row in found["other_problems"]]

    overload(cluster, Overload.OUT_OF_MEMORY)
    assert status() == ("whole", [("n2", "out_of_memory")])
    title = "n2 is overloaded: the host is out of memory"
    assert phone.during(180.0) == [title, f"Resolved: {title}"]
    assert (status(), containers(cluster)) == (("whole", []), before)


def test_one_slow_write_sends_no_message_unless_the_host_then_stops_answering():
    phone = Phone(cluster := cluster_of(3, 1))
    overload(cluster, Overload.DISK_SATURATED)
    assert phone.during(120.0) == []
    overload(cluster, Overload.DISK_SATURATED)
    cluster.pause(cluster.hosts[2])
    assert phone.during(60.0) == ["n2 is not responding; its last report was that the disk is saturated"]


def test_falling_memory_is_not_reported_and_soon_no_longer_delays_the_news_of_a_death():
    phone = Phone(cluster := settled(cluster_of(3, 1), spec := app(3)))
    first, _, slow = cluster.hosts
    overload(cluster, Overload.MEMORY_FALLING)
    assert cluster.answer(first, "status", {"app": spec.name})["other_problems"] == []
    assert phone.during(15.0) == []
    cluster.pause(slow)
    assert cluster.run_until(lambda: slow.node not in first.agent.alive, 6.0)


@pytest.mark.parametrize("kind", [Overload.OUT_OF_MEMORY, Overload.MEMORY_FALLING])
def test_peers_wait_longer_for_a_host_that_is_out_of_memory_but_still_notice_its_death(kind):
    cluster = cluster_of(3, 1)
    first, _, slow = cluster.hosts
    overload(cluster, kind)
    cluster.pause(slow)
    assert not cluster.run_until(lambda: slow.node not in first.agent.alive, 9.0)
    assert cluster.run_until(lambda: slow.node not in first.agent.alive, 9.0)
