"""A member that announces a restart is not suspected while its host is up."""

from __future__ import annotations

import pytest

from gossip import Status
from gossip.membership.messages import Nack, Pause, Ping, PingRequest
from tests.gossip.harness import CONFIG, Solo, alive, ping
from tests.gossip.test_detection import refuse

PAUSE_S = CONFIG.pause_max_s


def passes(solo: Solo, seconds: float, *, refuses: bool = True) -> None:
    """Advance time while the host of node 2 refuses connections or is silent, for nodes 3 and 4 as well."""
    end = solo.now + seconds
    while solo.now < end:
        solo.forget()
        solo.passes(0.01)
        if refuses and solo.sent_to(2, Ping):
            refuse(solo, 2)
        for relay in (3, 4):
            for request in solo.sent_to(relay, PingRequest):
                solo.hears(relay, Nack(request.sequence))


def test_a_node_that_announced_a_pause_is_not_suspected_while_its_host_refuses_connections() -> None:
    solo = Solo(knows=[2, 3, 4])
    solo.answering = (3, 4)
    solo.hears(2, Pause(60))
    passes(solo, PAUSE_S - 0.1)
    assert solo.status(2) is Status.ALIVE
    assert solo.swim.counters()["probes_excused"] > 0
    solo.hears(2, alive(2, epoch=2))
    passes(solo, 1.5)
    assert solo.status(2) is Status.SUSPECT, "the pause was announced by an earlier incarnation"


@pytest.mark.parametrize(("refuses", "seconds"), [(False, 2.5), (True, PAUSE_S + 1.5)])
def test_a_paused_node_that_loses_power_or_does_not_return_is_suspected(refuses: bool, seconds: float) -> None:
    solo = Solo(knows=[2, 3, 4])
    solo.answering = (3, 4)
    solo.hears(2, Pause(60))
    passes(solo, seconds, refuses=refuses)
    assert solo.status(2) is Status.SUSPECT


def test_a_pause_is_announced_to_recently_heard_peers() -> None:
    solo = Solo(knows=[2, 3])
    solo.hears(2, alive(4))
    solo.hears(2, ping(2))
    solo.forget()
    solo.perform(solo.swim.pause(solo.now))
    assert solo.sent_to(2, Pause) == solo.sent_to(3, Pause) == [Pause(int(PAUSE_S))]
    assert solo.sent_to(4, Pause) == [], "that one has not spoken yet"


def test_a_node_that_has_left_announces_no_pause() -> None:
    solo = Solo(knows=[2])
    solo.perform(solo.swim.leave(solo.now))
    solo.forget()
    solo.perform(solo.swim.pause(solo.now))
    assert solo.sent == []
