"""Effects: the actions and events that ``Swim`` returns to its caller, which must handle them in order."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from gossip.membership.member import Member, Status
from gossip.transport import Lane, Peer


class TimerKind(StrEnum):
    """The purpose of a timer in the membership protocol, such as the next probe or a suspicion timeout."""

    PROBE = "probe"
    PROBE_DIRECT = "probe-direct"
    PROBE_END = "probe-end"
    PROBE_EARLY = "probe-early"
    RELAY = "relay"
    SUSPICION = "suspicion"
    GOSSIP = "gossip"
    REDIAL = "redial"
    REAP = "reap"
    JOIN = "join"
    REJOIN = "rejoin"


@dataclass(slots=True, init=False, unsafe_hash=True)
class Timer:
    """A timer that the caller passes back to ``Swim.timer`` at the time ``due_at``.

    ``Swim`` ignores the timer if a newer one with the same kind and key has replaced it; ``token`` tells them apart.
    """

    kind: Final[TimerKind]
    key: Final[str]
    token: Final[int]
    due_at: Final[float]

    def __init__(self, kind: TimerKind, key: str, token: int, due_at: float) -> None:
        self.kind = kind
        self.key = key
        self.token = token
        self.due_at = due_at


@dataclass(slots=True, init=False, unsafe_hash=True)
class Send:
    """An effect: the caller must send ``frame`` to ``peer`` through the transport."""

    peer: Final[Peer]
    lane: Final[Lane]
    frame: Final[bytes]

    def __init__(self, peer: Peer, lane: Lane, frame: bytes) -> None:
        self.peer = peer
        self.lane = lane
        self.frame = frame


@dataclass(slots=True, init=False, unsafe_hash=True)
class SetTimer:
    """An effect: the caller must call ``Swim.timer(timer, now)`` in ``delay_s`` seconds."""

    timer: Final[Timer]
    delay_s: Final[float]

    def __init__(self, timer: Timer, delay_s: float) -> None:
        self.timer = timer
        self.delay_s = delay_s


@dataclass(slots=True, init=False, unsafe_hash=True)
class CancelTimer:
    """An effect: ``timer`` is no longer needed. Cancelling it is optional and only saves a wake-up."""

    timer: Final[Timer]

    def __init__(self, timer: Timer) -> None:
        self.timer = timer


@dataclass(slots=True, init=False, unsafe_hash=True)
class Deliver:
    """An event: the node ``sender`` sent this node an application message, ``payload``."""

    sender: Final[str]
    payload: Final[bytes]

    def __init__(self, sender: str, payload: bytes) -> None:
        self.sender = sender
        self.payload = payload


@dataclass(frozen=True, slots=True)
class Heard:
    """An event: an application broadcast arrived by gossip from ``sender``, which may only have forwarded it.

    The same broadcast is reported each time it arrives. If ``body`` is new to the application, the application must
    forward it with ``Swim.broadcast``.
    """

    sender: str
    body: bytes


@dataclass(frozen=True, slots=True)
class MarkDiffers:
    """An event: the application state on the member ``node`` differs from the state on this node.

    The mark is a hash of that state, which the application sets with ``Swim.show``. The event is emitted for every ping
    and ack that carries a different mark.
    """

    node: str


@dataclass(slots=True, init=False, unsafe_hash=True)
class MemberChanged:
    """An event: a member is new (``before`` is None), changed its status, restarted, or moved to another address."""

    member: Final[Member]
    before: Final[Status | None]

    def __init__(self, member: Member, before: Status | None) -> None:
        self.member = member
        self.before = before


@dataclass(frozen=True, slots=True)
class AdvertisementChanged:
    """An event: ``node`` published a new advertisement (its metadata). Read it with ``Swim.advertisement(node)``."""

    node: str


@dataclass(frozen=True, slots=True)
class Joined:
    """An event: this node joined ``cluster``. ``welcome`` is application data from the node that accepted the join."""

    cluster: bytes
    welcome: bytes


class JoinFailure(StrEnum):
    """The reason why an attempt to join a cluster failed."""

    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    NOT_GARY = "not_gary"
    NOT_TRUSTED = "not_trusted"
    SELF = "self"
    VERSION = "version"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class JoinFailed:
    """An event: the attempt to join the cluster at ``address`` failed. This node's membership is unchanged."""

    address: str
    reason: JoinFailure
    detail: str


@dataclass(frozen=True, slots=True)
class IdentityConflict:
    """An event: another process, at ``address``, uses this node's id. The usual cause is a copied state directory."""

    node: str
    address: str


@dataclass(frozen=True, slots=True)
class EpochRaised:
    """An event: this node raised its boot epoch (start counter) to ``epoch``, because peers remembered a higher one.

    This happens after its disk was restored from an older copy or lost a write. The caller must persist ``epoch``, so
    that the next start uses a higher one.
    """

    epoch: int


@dataclass(frozen=True, slots=True)
class Forgotten:
    """An event: a member was removed from the member list, because it was down for too long, was expelled, or is in
    another cluster.
    """

    node: str


Effect = (
    Send
    | SetTimer
    | CancelTimer
    | Deliver
    | Heard
    | MarkDiffers
    | MemberChanged
    | AdvertisementChanged
    | Joined
    | JoinFailed
    | IdentityConflict
    | EpochRaised
    | Forgotten
)
