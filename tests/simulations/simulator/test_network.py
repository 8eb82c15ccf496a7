"""Tests for the simulated network: delays, ordering, and faults, which occur only when configured."""

import random
from collections.abc import Callable, Sequence

import pytest

from gossip import Lane, Peer
from gossip.transport import Credentials
from simulations.backlog import RETRANSMIT_S
from simulations.clock import Clock
from simulations.network import CONNECTIONS_MAX, ROUTER_QUEUE_S, UPLINK_QUEUE_S, Endpoint, Impairment, Link, Network

STEADY = Link(delay_s=(0.01, 0.01))
CREDENTIALS = Credentials("<it by <root>>", "", ("<root>",))


class Wire:
    """A network whose hosts record when each frame arrives."""

    def __init__(
        self,
        link: Link = STEADY,
        hosts: int = 3,
        handshake_s: float = 0.005,
        rng: random.Random | None = None,
    ) -> None:
        self.clock = Clock()
        self.network = Network(self.clock, rng or random.Random(1), link, handshake_s=handshake_s)
        self.arrived: list[tuple[float, str, bytes]] = []
        self.refused: list[str] = []
        for number in range(hosts):
            self.attach(f"h{number}")

    def attach(self, name: str) -> None:
        self.network.attach(
            name,
            Endpoint(
                f"node {name}",
                lambda: CREDENTIALS,
                lambda sender, lane, frame: self.arrived.append((self.clock.now, name, frame)),
                lambda peer, reason: self.refused.append(reason),
            ),
        )

    def send(self, frame: bytes, source: str = "h0", to: str = "h1", lane: Lane = Lane.PROBE) -> None:
        self.network.send(source, f"node {source}", Peer(f"node {to}", to), lane, frame)

    def warm(self) -> None:
        """Open a connection from h0 to h1."""
        self.send(b"hello")
        self.clock.run_until(self.clock.now + 1.0)
        self.arrived.clear()


def test_the_first_frame_waits_for_a_connection_and_the_next_ones_do_not() -> None:
    wire = Wire()
    wire.send(b"one")
    wire.clock.run_until(1.0)
    wire.send(b"two", "h1", "h0")
    wire.clock.run_until(2.0)
    (first, _, _), (second, _, _) = wire.arrived
    assert first == pytest.approx(0.01 + 4 * 0.01 + 0.005)
    assert second == pytest.approx(1.01)
    assert wire.network.counters["dials"] == 1


def test_a_restarted_process_has_to_be_dialled_again() -> None:
    wire = Wire()
    wire.warm()
    wire.network.detach("h1", host_is_up=True)
    wire.attach("h1")
    wire.send(b"two")
    wire.clock.run_until(3.0)
    assert wire.network.counters["dials"] == 2


def test_a_host_closes_its_oldest_connection_at_the_limit() -> None:
    wire = Wire(hosts=CONNECTIONS_MAX + 3)
    for number in range(1, CONNECTIONS_MAX + 2):
        wire.send(b"x", to=f"h{number}")
        wire.clock.run_until(wire.clock.now + 1.0)
    dials = wire.network.counters["dials"]
    wire.send(b"x", to=f"h{CONNECTIONS_MAX + 1}")
    assert wire.network.counters["dials"] == dials
    wire.send(b"x", to="h1")
    assert wire.network.counters["dials"] == dials + 1


def test_frames_of_one_lane_keep_their_order_whatever_their_delays() -> None:
    wire = Wire(Link(delay_s=(0.001, 0.2)))
    wire.warm()
    for number in range(50):
        wire.send(bytes([number]))
    wire.clock.run_until(5.0)
    assert [frame[0] for _, _, frame in wire.arrived] == list(range(50))


def test_a_retransmission_delays_later_frames_on_its_lane_only() -> None:
    rng = ScriptedRandom()
    wire = Wire(rng=rng)
    wire.warm()
    began = wire.clock.now
    wire.network.link = Link(delay_s=(0.01, 0.01), stalls=0.999999)
    rng.numbers = [0.5, 0.0, 1.0]
    wire.send(b"late", lane=Lane.BULK)
    wire.network.link = STEADY
    wire.send(b"behind it", lane=Lane.BULK)
    wire.send(b"beside it", lane=Lane.PROBE)
    wire.clock.run_until(5.0)
    at = {frame: when - began for when, _, frame in wire.arrived}
    assert at[b"beside it"] == pytest.approx(0.01)
    assert at[b"late"] == at[b"behind it"] == pytest.approx(0.01 + RETRANSMIT_S)


@pytest.mark.parametrize(
    ("link", "counter", "count"),
    [
        (Link(delay_s=(0.01, 0.01), loss=1.0), "lost", 0),
        (Link(delay_s=(0.01, 0.01), duplication=1.0), "duplicated", 2),
        (Link(delay_s=(0.01, 0.01), reordering=1.0), "overtaken", 1),
        (Link(delay_s=(0.01, 0.01), tails=1.0, tail_s=0.1), "slowed", 1),
        (STEADY, "frames", 1),
    ],
)
def test_each_configured_fault_occurs_and_is_counted(link: Link, counter: str, count: int) -> None:
    wire = Wire()
    wire.warm()
    before = _counted(wire, counter)
    wire.network.link = link
    wire.send(b"frame")
    wire.clock.run_until(10.0)
    assert len(wire.arrived) == count
    assert _counted(wire, counter) == before + 1


def _counted(wire: Wire, counter: str) -> int:
    return {**wire.network.counters, **wire.network.sent}.get(counter, 0)


def test_an_uplink_limits_bandwidth_and_drops_frames_when_its_queue_is_full() -> None:
    wire = Wire(Link(delay_s=(0.01, 0.01), bytes_per_s=1000.0))
    wire.warm()
    began = wire.clock.now
    for _ in range(20):
        wire.send(b"x" * 100)
    wire.clock.run_until(began + 10.0)
    times = [when - began for when, _, _ in wire.arrived]
    assert times[0] == pytest.approx(0.11)
    assert times[1] == pytest.approx(0.21)
    assert len(times) == pytest.approx(UPLINK_QUEUE_S / 0.1, abs=1)
    assert wire.network.counters["overflowed"] == 20 - len(times)


@pytest.mark.parametrize(
    ("cut", "there", "back"),
    [
        (lambda network: network.block_one_way("h0", "h1"), False, True),
        (lambda network: network.partition({"h0": 1}), False, False),
        (lambda network: network.impair(Impairment(lambda a, b: a == "h0", None)), False, True),
    ],
)
def test_a_cut_blocks_one_or_both_directions_until_it_heals(
    cut: Callable[[Network], object], there: bool, back: bool
) -> None:
    wire = Wire()
    wire.warm()
    cut(wire.network)
    assert wire.network.is_cut
    wire.send(b"there")
    wire.send(b"back", "h1", "h0")
    wire.clock.run_until(3.0)
    assert {frame for _, _, frame in wire.arrived} == {b for b, is_ in ((b"there", there), (b"back", back)) if is_}
    wire.network.heal()
    wire.send(b"again")
    wire.clock.run_until(5.0)
    assert b"again" in {frame for _, _, frame in wire.arrived}


@pytest.mark.parametrize(("gap_s", "arrival_s"), [(0.5, 0.67), (8.0, 8.305)])
def test_after_a_gap_frames_wait_for_the_backoff_of_tcp_unless_the_connection_is_replaced(
    gap_s: float, arrival_s: float
) -> None:
    wire = Wire()
    wire.warm()
    wire.network.partition({"h0": 1})
    wire.send(b"in the gap", lane=Lane.BULK)
    wire.clock.run_until(1.0 + gap_s)
    wire.network.heal()
    wire.send(b"after it", lane=Lane.BULK)
    wire.clock.run_until(60.0)
    assert [frame for _, _, frame in wire.arrived] == [b"in the gap", b"after it"]
    assert [at - 1.0 for at, _, _ in wire.arrived] == pytest.approx([arrival_s] * 2)


@pytest.mark.parametrize(("gap_s", "arrivals_s", "errors"), [(0.1, [1.055], []), (1.1, [], ["timed out"])])
def test_a_dial_repeats_its_syn_after_a_second_and_then_times_out(
    gap_s: float, arrivals_s: list[float], errors: list[str]
) -> None:
    wire = Wire()
    wire.network.partition({"h0": 1})
    wire.send(b"frame")
    wire.clock.run_until(gap_s)
    wire.network.heal()
    wire.clock.run_until(60.0)
    assert [at for at, _, _ in wire.arrived] == pytest.approx(arrivals_s)
    assert wire.refused == errors


def test_a_probe_waits_only_for_the_part_of_a_large_frame_that_a_router_holds() -> None:
    wire = Wire(Link(delay_s=(0.01, 0.01), bytes_per_s=1000.0))
    wire.warm()
    wire.send(bytes(5000), lane=Lane.BULK)
    wire.send(bytes(10))
    wire.clock.run_until(60.0)
    assert [at - 1.0 for at, _, _ in wire.arrived] == pytest.approx([ROUTER_QUEUE_S + 0.02, 5.01])


def test_undoing_an_impairment_leaves_the_others_in_place() -> None:
    wire = Wire()
    undo = wire.network.impair(Impairment(lambda a, b: True, None))
    wire.network.impair(Impairment(lambda a, b: b == "h2", None))
    undo()
    wire.send(b"one")
    wire.send(b"two", to="h2")
    wire.clock.run_until(1.0)
    assert [frame for _, _, frame in wire.arrived] == [b"one"]


def test_a_host_that_is_up_refuses_connections_and_one_that_is_down_does_not_respond() -> None:
    wire = Wire()
    wire.network.detach("h1", host_is_up=True)
    wire.network.detach("h2", host_is_up=False)
    wire.send(b"one")
    wire.send(b"two", to="h2")
    wire.clock.run_until(1.0)
    assert wire.refused == ["connection refused"]
    assert wire.arrived == []


class ScriptedRandom(random.Random):
    """A random number generator that returns ``numbers`` in order, and then always 0.5."""

    numbers: Sequence[float] = ()

    def random(self) -> float:
        number, *self.numbers = self.numbers or (0.5,)
        return number


def test_a_new_process_does_not_reject_the_nodes_that_its_predecessor_has_expelled() -> None:
    wire = Wire()
    wire.network.expel("h1", "node h0")
    wire.send(b"rejected")
    wire.clock.run_until(1.0)
    wire.attach("h1")
    wire.send(b"accepted")
    wire.clock.run_until(2.0)
    assert [frame for _, _, frame in wire.arrived] == [b"accepted"]
