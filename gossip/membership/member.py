"""Cluster members, and the order in which claims (membership updates) about a member override each other.

Claims are totally ordered by (incarnation, status). A higher incarnation wins, and within one incarnation alive <
suspect < dead < left. Every node ends up with the greatest claim, whatever the order and number of deliveries, so the
nodes converge without consensus. Only the member itself raises its incarnation, so only it can refute a claim.

In this package, frequently created classes have their own ``__init__`` and ``Final`` fields. Frozen dataclasses take
twice as long to create, and the compiled build (``simulations.compilation``) cannot construct them directly.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

INCARNATION_MAX: Final = 2**48
"""Upper bound for both parts of an incarnation, so that a node is never pushed to a value that its peers reject."""

DOWN_FOR_S_MAX: Final = 2**32
"""Upper bound for the downtime reported for a member. Every node has forgotten the member long before that."""


class Status(StrEnum):
    """The state of a cluster member as this node sees it. ``LEFT`` means the member announced its own departure."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"

    @property
    def rank(self) -> int:
        """The precedence of this status within one incarnation: alive < suspect < dead < left."""
        return _RANK[self]

    @property
    def live(self) -> bool:
        """Whether a member with this status still counts as part of the cluster: alive or suspect."""
        return self is Status.ALIVE or self is Status.SUSPECT


_RANK = {Status.ALIVE: 0, Status.SUSPECT: 1, Status.DEAD: 2, Status.LEFT: 3}
STATUS_BY_RANK = tuple(Status)


class Incarnation(NamedTuple):
    """The version of a member's state in SWIM, as (boot epoch, counter).

    The boot epoch is persisted and increases at every start, so a restarted node overrides all earlier claims about it.
    """

    epoch: int
    counter: int

    def above(self, other: Incarnation) -> Incarnation:
        """Return the lowest incarnation that is higher than both this one and ``other``.

        The highest valid incarnation is returned unchanged.
        """
        top = max(self, other)
        if top.counter < INCARNATION_MAX:
            return Incarnation(top.epoch, top.counter + 1)
        return Incarnation(top.epoch + 1, 0) if top.epoch < INCARNATION_MAX else top


@dataclass(slots=True, init=False, unsafe_hash=True)
class Member:
    """A node in the cluster's member list. ``node`` alone identifies it, and its address may change.

    ``fingerprint`` caches the hash from ``gossip.membership.digest``, and is 0 until that is first computed.
    """

    node: Final[str]
    address: Final[str]
    incarnation: Final[Incarnation]
    status: Final[Status]
    fingerprint: int = field(init=False, compare=False, repr=False)

    def __init__(self, node: str, address: str, incarnation: Incarnation, status: Status, fingerprint: int = 0) -> None:
        self.node = node
        self.address = address
        self.incarnation = incarnation
        self.status = status
        self.fingerprint = fingerprint

    @property
    def precedence(self) -> tuple[Incarnation, int]:
        """The sort key for claims about one node. The claim with the greater key overrides the other."""
        return (self.incarnation, self.status.rank)

    def with_status(self, status: Status) -> Member:
        """Return a copy of this member with another ``status`` and the same incarnation."""
        return Member(self.node, self.address, self.incarnation, status)


@dataclass(slots=True, init=False, unsafe_hash=True)
class Claim:
    """A membership update that nodes gossip: it states that a member is alive, suspect, dead or has left.

    ``accusers`` are the nodes whose own probes of a suspect failed. ``down_for_s`` is how long a dead or departed
    member has been down, so that all nodes forget it at about the same time.
    """

    member: Final[Member]
    accusers: Final[tuple[str, ...]]
    down_for_s: Final[int]

    def __init__(self, member: Member, accusers: tuple[str, ...] = (), down_for_s: int = 0) -> None:
        self.member = member
        self.accusers = accusers
        self.down_for_s = down_for_s
