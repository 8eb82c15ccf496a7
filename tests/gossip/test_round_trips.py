"""Round-trip times are measured with probes, and timeouts follow them."""

from __future__ import annotations

import pytest

from gossip.membership.round_trips import RoundTrip, RoundTrips


def measured(*samples_s: float, every_s: float = 16.0) -> RoundTrip | None:
    round_trips = RoundTrips(probe_timeout_s=0.2)
    for sequence, sample_s in enumerate(samples_s):
        round_trips.pinged("peer", sequence, sequence * every_s)
        round_trips.acked("peer", sequence, sequence * every_s + sample_s)
    return round_trips.to("peer")


def test_one_slow_sample_does_not_change_the_estimate() -> None:
    assert measured(0.125, 0.125, 2.0) == measured(2.0, 0.125) == RoundTrip(0.125, 0.125)


def test_a_full_queue_raises_the_estimate_but_not_the_lowest_time() -> None:
    assert measured(0.125, 0.125, 0.5, 0.5, 0.5) == RoundTrip(0.5, 0.125)


def test_the_lowest_time_follows_a_longer_route_within_ten_minutes() -> None:
    assert measured(0.125, *[0.5] * 10, every_s=60.0) == RoundTrip(0.5, 0.5)


@pytest.mark.parametrize(("node", "sequence"), [("peer", 2), ("relay", 1)])
def test_an_ack_that_answers_no_ping_is_no_sample(node: str, sequence: int) -> None:
    round_trips = RoundTrips(probe_timeout_s=0.2)
    round_trips.pinged("peer", 1, 0.0)
    round_trips.acked(node, sequence, 1.0)
    assert round_trips.to(node) is None


def test_the_acks_that_a_gap_has_held_back_make_one_sample() -> None:
    round_trips = RoundTrips(probe_timeout_s=0.2)
    round_trips.pinged("peer", 0, 0.0)
    round_trips.acked("peer", 0, 0.001)
    for sequence in range(1, 6):
        round_trips.pinged("peer", sequence, float(sequence))
    for sequence in range(1, 6):
        round_trips.acked("peer", sequence, 10.0)
    assert round_trips.stretch("peer") == 1.0


@pytest.mark.parametrize(("round_trip_s", "stretch"), [(0.001, 1.0), (0.05, 1.0), (0.12, 2.4), (60.0, 10.0)])
@pytest.mark.parametrize("node", ["peer", "never probed"])
def test_only_a_slow_path_stretches_the_timeouts(node: str, round_trip_s: float, stretch: float) -> None:
    round_trips = RoundTrips(probe_timeout_s=0.2)
    round_trips.pinged("peer", 0, 0.0)
    round_trips.acked("peer", 0, round_trip_s)
    assert round_trips.stretch(node) == pytest.approx(stretch)
