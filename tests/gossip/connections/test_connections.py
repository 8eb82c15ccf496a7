"""One lane's connection pool with arbitrary input: any bytes, on connections that open and close in any order."""

from __future__ import annotations

import asyncio
import threading
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossip.connections import dialler as dialling
from gossip.connections import framing, pool
from gossip.connections.dialler import Dial, Dialler
from gossip.connections.framing import Batch, Hello
from gossip.connections.pool import LaneConnections
from gossip.connections.tcp_sockets import TcpState
from gossip.errors import BadFrame, TransportError
from gossip.testing import Recorder, node_id
from gossip.traffic import Traffic
from gossip.transport import GUEST, Lane, Peer, TransportConfig
from tests.gossip.connections.sockets import eventually

SELF = node_id(1)
CONFIG = TransportConfig(SELF, "127.0.0.1:0", frame_size_bytes_max=200, queue_frames_max=8, connections_max=6)
NAMES = [node_id(number) for number in (1, 2, 3, 4)] + [GUEST + node_id(5)]
PIPES = range(1, 13)
DROPS = ("dropped_before_hello", "dropped_impostor", "dropped_expelled", "dropped_malformed", "dropped_version")


@dataclass
class ScriptedLink:
    """A ``Link`` whose input the test provides.

    Dials fail unless they go to ``answers``. No dialer can be created for an IPv6 address with a zone (``%``).
    """

    proves: bool
    names: dict[int, str] = field(default_factory=dict)
    """The peer of each connection that was reported."""
    incoming: deque[tuple[int, bytes]] = field(default_factory=deque)
    open: set[int] = field(default_factory=set)
    gone: set[int] = field(default_factory=set)
    sent_to_closed_pipes: int = 0
    """Messages sent on connections that were known to be closed."""
    has_room: bool = True
    answers: dict[str, str | None] = field(default_factory=dict)
    dialled: list[str] = field(default_factory=list)

    def receive(self) -> tuple[int, bytes] | None:
        return self.incoming.popleft() if self.incoming else None

    def transmit(self, pipe: int, data: bytes) -> bool:
        self.sent_to_closed_pipes += pipe not in self.open
        return self.has_room

    def close_pipe(self, pipe: int) -> None:
        self.open.discard(pipe)
        self.gone.add(pipe)

    def discard_unsent(self, pipe: int) -> None:
        pass

    def tcp_state(self, pipe: int) -> TcpState | None:
        return None

    def handshakes(self, dial: Dial) -> list[TcpState]:
        return []

    def dialer_of(self, pipe: int) -> int:
        return -1

    def peer_name(self, pipe: int) -> str | None:
        return self.names.get(pipe, "") if self.proves else None

    def create_dialer(self, host: str, port: int) -> int:
        if "%" in host:
            raise TransportError("no such zone")
        return 1

    def dial(self, dial: Dial) -> str | None:
        self.dialled.append(dial.host)
        return self.answers.get(dial.host, "nobody there")

    def close_dialer(self, dialer: int) -> None:
        pass


@dataclass(frozen=True)
class PipeOpens:
    pipe: int
    name: str


@dataclass(frozen=True)
class PipeCloses:
    pipe: int


@dataclass(frozen=True)
class PipeReceives:
    pipe: int
    message: bytes


@dataclass(frozen=True)
class Sends:
    peer: Peer
    frame: bytes


@dataclass(frozen=True)
class Expels:
    name: str


@dataclass(frozen=True)
class Room:
    is_there: bool


hellos = st.builds(
    Hello,
    node=st.sampled_from(NAMES),
    instance=st.binary(min_size=8, max_size=8) | st.just(bytes(8)),
    address=st.sampled_from(["", "10.0.0.1:1", "nonsense", "\x00"]),
    lane=st.sampled_from(Lane),
)
batches = st.builds(
    Batch, st.lists(st.binary(max_size=300), min_size=1, max_size=4).map(tuple), st.integers(0, 6), st.booleans()
) | st.builds(Batch, st.just(()), st.integers(0, 2**32 - 1), st.just(False))
proper = hellos.map(framing.encode_hello) | batches.map(framing.encode_batch)


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    message = bytearray(draw(proper))
    for _ in range(draw(st.integers(1, 3))):
        message[draw(st.integers(0, len(message) - 1))] = draw(st.integers(0, 255))
    return bytes(message[: draw(st.integers(0, len(message)))] + draw(st.binary(max_size=8)))


messages = proper | damaged() | st.binary(max_size=80) | st.binary(max_size=80).map(lambda noise: b"gary" + noise)
pipes = st.sampled_from(PIPES)
events = st.one_of(
    st.builds(PipeOpens, pipes, st.sampled_from(NAMES)),
    st.builds(PipeCloses, pipes),
    st.builds(PipeReceives, pipes, messages),
    st.builds(PipeReceives, pipes, proper),
    st.builds(
        Sends, st.builds(Peer, st.sampled_from(NAMES), st.sampled_from(["", "10.0.0.1:1"])), st.binary(max_size=9)
    ),
    st.builds(Expels, st.sampled_from(NAMES[2:])),
    st.builds(Room, st.booleans()),
)


class CheckedTraffic(Traffic):
    """A ``Traffic`` that asserts that every queue stays within its limit."""

    def enqueue(self, queue: deque[bytes], frame: bytes) -> None:
        super().enqueue(queue, frame)
        assert 0 < len(queue) <= CONFIG.queue_frames_max


class Lab:
    """A lane under test, with its recorded input and the invariants that must always hold."""

    def __init__(self, proves: bool, look_up: Callable[[str], tuple[str, ...]] = dialling.look_up) -> None:
        self.link = ScriptedLink(proves)
        self.heard = Recorder(timeout_s=1.0)
        traffic = CheckedTraffic(CONFIG)
        self.count, self.expelled = traffic.count, traffic.expelled
        self.dialler = Dialler(asyncio.get_running_loop(), dials_max=1, look_up=look_up)
        self.end = LaneConnections(Lane.PROBE, CONFIG, self.link, self.dialler, self.heard, traffic)
        self.end.open(Hello(SELF, b"\x01" * 8, "10.0.0.9:9", Lane.PROBE))

    def take(self, event: object) -> None:
        match event:
            case PipeOpens(pipe, name) if pipe not in self.link.open:
                if pipe not in self.link.gone:  # The open may be reported after the close.
                    self.link.open.add(pipe)
                self.link.names.setdefault(pipe, name)
                self.end.added(pipe, -1)
            case PipeCloses(pipe):
                self.end.removed(pipe, -1)
                self.link.close_pipe(pipe)
            case PipeReceives(pipe, message):
                self.hear(pipe, message)
            case Sends(peer, frame):
                self.end.send(peer, frame)
            case Expels(name):
                self.expelled.add(name)
                self.end.expel(name)
            case Room(is_there):
                self.link.has_room = is_there

    def hear(self, pipe: int, message: bytes) -> None:
        before, frames = self.accounted(), len(self.heard.frames)
        is_plain_talk = self.is_hello(message) or self.is_credit(message)
        if pipe not in self.link.gone:
            self.link.open.add(pipe)  # A message may overtake the notification of its connection.
        self.link.incoming.append((pipe, message))
        self.end.readable()
        assert is_plain_talk or self.accounted() > before, "a message went by and left no trace"
        for received in self.heard.frames[frames:]:
            assert received.sender not in self.expelled
            assert len(received.frame) <= CONFIG.frame_size_bytes_max
            assert not self.link.proves or received.sender == self.link.names[pipe]

    def accounted(self) -> int:
        return sum(self.count[name] for name in (*DROPS, "frames_received", "dropped_oversized"))

    @staticmethod
    def is_hello(message: bytes) -> bool:
        try:
            framing.decode_hello(message)
        except BadFrame:
            return False
        return True

    @staticmethod
    def is_credit(message: bytes) -> bool:
        try:
            return framing.decode_batch(message).frames == ()
        except BadFrame:
            return False

    def check_bounds(self) -> None:
        most = CONFIG.connections_max + pool.PENDING_HANDSHAKES_MAX + pool.GUESTS_MAX
        assert not self.link.sent_to_closed_pipes
        assert self.end.connections <= len(self.link.open) <= most
        assert not self.link.proves or not self.expelled & self.connected().keys()

    def connected(self) -> Counter[str]:
        """Return the number of reported connections per peer name."""
        return Counter(self.link.names[pipe] for pipe in self.link.open if pipe in self.link.names)

    async def close(self) -> None:
        self.end.close()
        await asyncio.to_thread(self.dialler.close)


GREETED = [
    PipeOpens(1, NAMES[2]),
    PipeReceives(1, framing.encode_hello(Hello(NAMES[2], bytes(8), "10.0.0.1:1", Lane.PROBE))),
]


@given(st.booleans(), st.lists(events, max_size=60))
@example(True, [*GREETED, Expels(NAMES[2])])
@example(True, [*GREETED, PipeCloses(1), Sends(Peer(NAMES[2], "10.0.0.1:1"), b"to nobody")])
def test_any_input_is_accounted_for_in_bounded_memory_and_never_raises(proves: bool, happenings: list[object]) -> None:
    async def run() -> None:
        lab = Lab(proves)
        for event in happenings:
            lab.take(event)
            lab.check_bounds()
            await asyncio.sleep(0)
            lab.check_bounds()
        await lab.close()

    asyncio.run(run())


@settings(max_examples=15)
@given(st.lists(st.tuples(st.sampled_from(NAMES[1:]), st.booleans()), min_size=40, max_size=200))
def test_only_a_bounded_number_of_connections_is_kept(arrivals: list[tuple[str, bool]]) -> None:
    async def run() -> None:
        lab = Lab(proves=True)
        for pipe, (name, greets) in enumerate(arrivals, start=1):
            lab.take(PipeOpens(pipe, name))
            if greets:
                lab.take(PipeReceives(pipe, framing.encode_hello(Hello(name, bytes(8), "", Lane.PROBE))))
            lab.check_bounds()
            nodes = lab.connected()
            assert all(nodes[node] <= pool.ACCEPTED_OF_NODE_MAX for node in NAMES[1:-1])
            assert nodes[NAMES[-1]] <= pool.GUESTS_OF_NAME_MAX
        await lab.close()

    asyncio.run(run())


async def test_a_silent_dns_server_does_not_delay_dials_to_ip_addresses() -> None:
    answers = threading.Event()
    lab = Lab(proves=True, look_up=lambda host: ("10.0.0.2",) if answers.wait() and host == "known.example" else ())
    unknown, known, number = (Peer(NAMES[1], f"{host}:1") for host in ("no.example", "known.example", "10.0.0.1"))
    for peer in (unknown, known, number):
        lab.end.send(peer, b"hello")
    assert (await lab.heard.failure(number)).reason == "nobody there"
    answers.set()
    assert (await lab.heard.failure(unknown)).reason == "no such host"
    assert (await lab.heard.failure(known)).reason == "nobody there"
    await lab.close()


SIX, FOUR, OTHER_FOUR, IN_A_ZONE = "2001:db8::1", "10.0.0.1", "10.0.0.2", "fe80::1%eth9"


@pytest.mark.parametrize(
    ("answers", "dialled", "reason"),
    [
        ({}, [SIX, FOUR, OTHER_FOUR], "nobody there"),
        ({OTHER_FOUR: "timed out"}, [SIX, FOUR, OTHER_FOUR], "timed out"),
        ({FOUR: "not trusted: it is somebody else"}, [SIX, FOUR], "not trusted: it is somebody else"),
        ({SIX: "not a Gary node: handshake failed"}, [SIX], "not a Gary node: handshake failed"),
    ],
)
async def test_all_addresses_of_a_name_are_tried_until_one_answers(
    answers: dict[str, str | None], dialled: list[str], reason: str
) -> None:
    lab = Lab(proves=True, look_up=lambda _: (IN_A_ZONE, SIX, FOUR, OTHER_FOUR))
    lab.link.answers = answers
    peer = Peer(NAMES[1], "both.example:1")
    lab.end.send(peer, b"hello")
    assert (await lab.heard.failure(peer)).reason == reason
    assert len(lab.heard.failures) == 1
    assert lab.link.dialled == dialled
    await lab.close()


async def test_a_peer_at_the_second_address_of_a_name_is_connected_without_an_unreachable_report() -> None:
    lab = Lab(proves=True, look_up=lambda _: (SIX, FOUR, OTHER_FOUR))
    lab.link.answers = {FOUR: None}
    lab.end.send(Peer(NAMES[1], "both.example:1"), b"hello")
    await eventually(lambda: lab.link.dialled == [SIX, FOUR])
    lab.link.open.add(1)
    lab.link.names[1] = NAMES[1]
    lab.end.added(1, lab.link.create_dialer(FOUR, 1))
    lab.take(PipeReceives(1, framing.encode_hello(Hello(NAMES[1], bytes(8), "10.0.0.1:1", Lane.PROBE))))
    assert lab.end.connections == 1
    assert lab.count["frames_sent"] == 1
    assert lab.heard.failures == []
    await lab.close()
