"""In a small cluster, one ping serves both ends of a pair."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.membership.messages import Ping
from gossip.membership.shared_probes import SharedProbes
from tests.gossip.harness import Solo, hold_dead, ping, pinged, settled_cluster, shared_probe_frames


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_the_ends_of_a_pair_take_turns_and_both_measure_the_round_trip(count: int) -> None:
    network, hosts = settled_cluster(1, count)
    network.run(10)
    pairs = [(host.swim, other.node) for host in hosts for other in hosts if other is not host]
    frames, earlier = network.frames, [swim.round_trip(node) for swim, node in pairs]
    network.run(30)
    assert network.frames - frames == shared_probe_frames(count, 30)
    assert all(swim.round_trip(node) != before for (swim, node), before in zip(pairs, earlier, strict=True))


@pytest.mark.parametrize("count", [2, 3, 5])
@pytest.mark.parametrize("can_send", [True, False])
def test_a_node_that_can_only_send_or_only_receive_is_declared_dead(count: int, can_send: bool) -> None:
    network, (victim, *others) = settled_cluster(2, count)
    network.cut = lambda sender, receiver: victim.index == (receiver if can_send else sender)
    network.wait(lambda: hold_dead(others, [victim]), 3.5)


def test_a_ping_that_waited_during_a_stall_does_not_hide_the_stall() -> None:
    solo = Solo(knows=[2])
    solo.answering = (2,)
    solo.passes(2.0)
    solo.stands_still(2.0)
    solo.hears(2, ping(2))
    solo.passes(0.01)
    assert solo.swim.counters()["stalls"] == 1


def test_a_late_ack_brings_the_next_probe_forward() -> None:
    solo = Solo(knows=[2, 3])
    solo.answering = (3,)
    pinged(solo, 2)
    solo.forget()
    solo.passes(0.25)
    assert solo.sent_to(3, Ping)


@given(st.lists(st.tuples(st.floats(0, 1), st.sampled_from("abcd")), max_size=60))
def test_a_member_is_probed_after_one_silent_round_and_after_two_with_pings(pings: list[tuple[float, str]]) -> None:
    schedule, now, round_s = SharedProbes(), 0.0, 2.5  # A probe may wait for three others.
    schedule.begin("abcd", 0.5, now)
    schedule.take(now)
    probed_at, contact_at = dict.fromkeys("abcd", now), dict.fromkeys("abcd", now)
    for pause_s, sender in pings:
        now += pause_s
        while (at := schedule.next_at) <= now:
            node = schedule.take(at)
            probed_at[node] = contact_at[node] = at
        assert now - min(contact_at.values()) <= round_s
        assert now - min(probed_at.values()) <= 2 * round_s
        schedule.pinged(sender, now)
        contact_at[sender] = now
