"""The lease and election protocol of one replicated group, as pure functions of one node's durable state.

A group's *home* runs its services. It writes the group's ``Record``, which every message carries. The record lists the
*voters*. Each voter stores a ``Voter``, and answers only once that is on disk.

- **Lease.** The home starts a kernel timer, and then asks for grants. With half of the voters it activates the
  timer. The kernel drops the services' traffic when the timer ends.
- **Election.** A voter votes only when its last grant has expired. A candidate needs more than half of the voters. One
  of them has granted the last lease, so the old home is fenced before a new one is elected.
- **Changing voters.** The record first lists the old and the new set. Leases and elections then need both.
- **Force.** A node declares itself the only voter, in a term that outranks all elected ones. That is not safe.

A group without ``partition: failover`` has its home as the only voter, so no other node can win an election.
``docs/internals/failover.md`` gives the reasons for each rule.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from gary.model.identity import NodeId

RENEW_S: Final = 3.0
LEASE_S: Final = 15.0
WAIT_S: Final = 17.0
"""How long after its last grant, and after the start of its agent, a voter refuses to vote."""
BOOT_WAIT_S: Final = 120.0
"""The same after a boot, until the first grant. Hosts that boot together then cause no failover."""
VOTERS_MIN: Final = 3
"""Fewer voters cannot replace a home that is lost."""
VOTERS_MAX: Final = 5
VOTERS_PER_ZONE_MAX: Final = VOTERS_MAX // 2
"""With more voters in one zone, the others could not elect a home or renew its lease."""
ANCESTORS_MAX: Final = 32
_LIVE: Final = 2**62


class Term(NamedTuple):
    """The period of one home. No two nodes use the same term, and no node uses one twice."""

    force: int = 0
    forced_by: NodeId = ""
    number: int = 0
    candidate: NodeId = ""

    @property
    def is_provisional(self) -> bool:
        """Whether a node forced this term while it was cut off from all others. All other terms count from 1."""
        return self.force > 0 and self.number == 0


class Position(NamedTuple):
    """The place of a snapshot in the order of all copies of a group's data."""

    term: Term = Term()
    sequence: int = 0


NO_TERM: Final = Term()


@dataclass(frozen=True, slots=True)
class Record:
    """What the home of ``term`` has decided. No other node writes a record of that term.

    - ``voters``: one set, or the old and the new one during a change.
    - ``minimum``: the sequence number of the oldest snapshot from which a node may take over automatically.
    - ``holders``: the other nodes that are asked to keep copies.
    - ``ancestors``: where each earlier term ended, as far as this term's data descends from it; oldest first.
    - ``successor``: the home has stopped for good, and asks this node to take over.
    - ``is_ended``: the data is no longer replicated.
    """

    term: Term = NO_TERM
    version: int = 0
    voters: tuple[frozenset[NodeId], ...] = ()
    minimum: int = 0
    holders: frozenset[NodeId] = frozenset()
    ancestors: tuple[Position, ...] = ()
    successor: NodeId = ""
    is_ended: bool = False

    @property
    def home(self) -> NodeId:
        return self.term.candidate

    @property
    def rank(self) -> tuple[Term, int]:
        return self.term, self.version

    @property
    def all_voters(self) -> frozenset[NodeId]:
        return frozenset().union(*self.voters)

    @property
    def nodes(self) -> frozenset[NodeId]:
        return (self.all_voters | self.holders | {self.home, self.successor}) - {""}

    def admits(self, candidate: NodeId) -> bool:
        """Whether a node may stand. The home and the holders need not be voters, unless the group has no failover."""
        return candidate in self.all_voters or (candidate in (self.home, *self.holders) and len(self.all_voters) > 1)

    def has_majority(self, nodes: Collection[NodeId]) -> bool:
        return bool(self.voters) and all(2 * len(each.intersection(nodes)) > len(each) for each in self.voters)

    def has_half(self, nodes: Collection[NodeId]) -> bool:
        """Whether ``nodes`` are enough for a lease: every majority has one of them. So the home wins a tie."""
        return bool(self.voters) and all(2 * len(each.intersection(nodes)) >= len(each) for each in self.voters)


@dataclass(frozen=True, slots=True)
class Voter:
    """One node's durable state for a group. A node that only holds copies has one too.

    - ``term``: the highest term that it has voted in, or seen a record of. ``attempt``: its last own candidacy.
    - ``grantee``: the last node to which it granted a lease.
    - ``live``: the term of its live data. It is None once the services are stopped and fenced, and all that they wrote
      is in a snapshot.
    - ``was_down``: it shut down in an orderly way while the home was up, and has not heard from a home since.
    """

    node: NodeId
    term: Term = NO_TERM
    attempt: Term = NO_TERM
    grantee: NodeId = ""
    record: Record = Record()
    live: Term | None = None
    was_down: bool = False

    @property
    def is_home(self) -> bool:
        return self.live == self.record.term and self.record.home == self.node

    @property
    def is_deposed(self) -> bool:
        """Whether it still has live data of a term that has ended."""
        return self.live is not None and not self.is_home

    @property
    def awaits_home(self) -> bool:
        """Whether the home may have writes that it could not send because this node had shut down."""
        return self.was_down and self.record.home != self.node and not self.record.successor


@dataclass(frozen=True, slots=True)
class Election:
    """A candidacy for ``term``, with the candidate's record and its newest copy. ``votes`` does not include its own.

    ``awaits_home``: as for the candidate's ``Voter``. ``accepts_loss``: an operator has asked for the election.
    """

    term: Term
    record: Record
    copy: Position
    votes: frozenset[NodeId] = frozenset()
    awaits_home: bool = False
    accepts_loss: bool = False


def learn(voter: Voter, record: Record) -> Voter:
    """Adopt ``record`` if it is newer. Call this first for every message."""
    if record.rank <= voter.record.rank:
        return voter
    return replace(voter, record=record, term=max(voter.term, record.term))


def shut_down(voter: Voter) -> Voter:
    """Note that the node stops in an orderly way, although the home may go on writing."""
    return replace(voter, was_down=True)


def hear(voter: Voter, sender: NodeId) -> Voter:
    """Note a message from ``sender``, after learning its record."""
    return replace(voter, was_down=False) if voter.was_down and sender == voter.record.home else voter


# Leases


def grant(voter: Voter, term: Term) -> Voter | None:
    """Grant a lease to the home of ``term``, or return None to refuse. The caller restarts the voter's wait."""
    return None if voter.term > term else replace(voter, grantee=term.candidate)


def holds_lease(voter: Voter, record: Record, grants: Collection[NodeId]) -> bool:
    """Whether the home may activate the timer that it started before it asked for ``grants`` with ``record``."""
    return voter.is_home and voter.live == record.term and voter.node in grants and record.has_half(grants)


def without_minimum(record: Record) -> Record:
    """Return what stays the same in a record while its data keeps changing."""
    return replace(record, version=0, minimum=0)


def lacks_only_minimum(stored: Voter, voter: Voter) -> bool:
    """Whether ``stored`` has all that a lease needs of ``voter``, except the minimum."""
    record = replace(voter.record, version=stored.record.version, minimum=stored.record.minimum)
    is_same = (voter.term, voter.grantee, voter.live, record) == (
        stored.term,
        stored.grantee,
        stored.live,
        stored.record,
    )
    return is_same and len(record.voters) == 1


def upholds_minimum(record: Record, stored: Record, copy: Position | None) -> bool:
    """Whether a voter would refuse a candidate below the minimum of ``record``, even after a restart.

    A ``copy`` that reaches the minimum is as good as the stored record, because no candidate's copy may be older.
    """
    return stored.rank >= record.rank or reaches_minimum(record, copy)


def revise(voter: Voter, record: Record) -> Voter:
    """Return the home's state with ``record`` as the next version of its record, if that differs."""
    assert voter.is_home
    assert record.rank == voter.record.rank
    assert record.minimum >= voter.record.minimum
    return voter if record == voter.record else replace(voter, record=replace(record, version=record.version + 1))


def change_voters(voter: Voter, leased: Record, wanted: frozenset[NodeId]) -> Voter:
    """Take the home's next step towards the voters ``wanted``. ``leased``: the record of its latest lease."""
    record = voter.record
    if (leased.term, leased.voters) != (record.term, record.voters) or record.voters == (wanted,):
        return voter
    assert voter.node in wanted
    if len(record.voters) == 1:
        return revise(voter, replace(record, voters=(*record.voters, wanted)))
    old, new = record.voters
    # A home that is in neither set takes the larger one, because an only voter could elect itself without waiting.
    kept = next((each for each in (new, old) if voter.node in each), max(new, old, key=len))
    return revise(voter, replace(record, voters=(kept,)))


# Elections


def copy_of(voter: Voter, newest: Position | None) -> Position | None:
    """Return the rank of the node's data. ``newest``: its newest snapshot. Live data outranks its snapshots."""
    return newest if voter.live is None else Position(voter.live, _LIVE)


def reaches_minimum(record: Record, copy: Position | None) -> bool:
    return copy is not None and copy >= Position(record.term, record.minimum)


def stand(voter: Voter, heard: Term, newest: Position | None, *, accepts_loss: bool = False) -> Election | None:
    """Return a new candidacy, or None if the node may not stand. Store its term as ``attempt`` before sending it.

    ``heard``: the highest term that other nodes have reported. ``accepts_loss``: an operator has waived the minimum.
    """
    record, copy = voter.record, copy_of(voter, newest)
    if copy is None or voter.is_deposed or record.is_ended or not record.admits(voter.node):
        return None
    if not accepts_loss and not reaches_minimum(record, copy):
        return None
    known = (term for term in (voter.term, voter.attempt, heard) if term[:2] == record.term[:2])
    term = record.term._replace(number=1 + max(term.number for term in (record.term, *known)), candidate=voter.node)
    return Election(term, record, copy, frozenset(), voter.awaits_home, accepts_loss)


def vote(voter: Voter, election: Election, newest: Position | None, *, has_waited: bool) -> Voter | None:
    """Vote in ``election``, or return None to refuse. ``has_waited``: the voter's wait is over.

    The candidate counts every node that reports ``election.term`` as its ``term``.
    """
    candidate, copy = election.term.candidate, copy_of(voter, newest)
    if election.term <= voter.term or election.record.rank < voter.record.rank:
        return None
    if voter.live is not None and not (voter.is_home and candidate == voter.node):
        return None
    if copy is not None and election.copy < copy:
        return None
    if election.awaits_home and voter.awaits_home and candidate != voter.node and not election.accepts_loss:
        return None
    # The grantee votes only after it has closed its fence, so its lease is no obstacle then.
    is_released = (voter.grantee or voter.record.home) in {candidate, voter.node, *election.votes}
    # A node becomes the only voter as the home, or from a home that has stopped.
    is_alone = election.record.all_voters == {voter.node}
    if not (has_waited or is_released or is_alone):
        return None
    return replace(voter, term=election.term)


def win(
    voter: Voter, election: Election, newest: Position | None, ancestors: tuple[Position, ...], *, has_waited: bool
) -> Voter | None:
    """Cast the candidate's own vote if that completes a majority, and return its state as the new home.

    ``ancestors``: those of the data that it starts from, followed by the position of that data.
    """
    if election.record != voter.record or election.copy != copy_of(voter, newest):
        return None
    if not election.record.has_majority({voter.node, *election.votes}):
        return None
    if vote(voter, election, newest, has_waited=has_waited) is None:
        return None
    return _as_home(voter, election.term, election.record.voters, ancestors)


def force(voter: Voter, at_least: int, ancestors: tuple[Position, ...], *, is_provisional: bool = False) -> Voter:
    """Make the node the home and the only voter, without asking. ``at_least``: a lower bound for the force count."""
    term = Term(max(at_least, voter.term.force + 1), voter.node, 0 if is_provisional else 1, voter.node)
    return _as_home(voter, term, (frozenset({voter.node}),), ancestors)


def may_overrule(voter: Voter, rival: Record) -> bool:
    """Whether a home that has kept serving may force a term above that of ``rival``, instead of learning that record.

    The rival must have taken over alone, and directly from this home's data: else it has another home's writes too.
    """
    own = voter.record
    if not voter.is_home or rival.term <= own.term or own.term.is_provisional or not rival.term.is_provisional:
        return False
    return any(base.term in (own.term, *(end.term for end in own.ancestors)) for base in rival.ancestors[-1:])


def _as_home(voter: Voter, term: Term, voters: tuple[frozenset[NodeId], ...], ancestors: tuple[Position, ...]) -> Voter:
    before = voter.record
    holders = frozenset() if before.is_ended else (before.holders | {before.home}) - {voter.node, ""}
    record = Record(term, 0, voters, 0, holders, ancestors[-ANCESTORS_MAX:])
    return replace(voter, term=term, record=record, live=term)


# Giving up the live data. The services are stopped, the fence is closed, and the last snapshot is taken.


def step_down(voter: Voter) -> Voter:
    return replace(voter, live=None)


def hand_over(voter: Voter, successor: NodeId, final: int) -> Voter:
    """Ask ``successor``, which has the snapshot with the sequence number ``final``, to take over.

    A home that is the only voter passes that role on, because no lease could stop the successor if both elected
    themselves. Otherwise the successor is a voter, and the old home may win again if the successor does not.
    """
    assert voter.is_home
    record = voter.record
    voters = (frozenset({successor}),) if record.all_voters == {voter.node} else record.voters
    # The final snapshot has every write. It is enough even if the minimum passed it while it was being sent.
    final_record = replace(record, version=record.version + 1, voters=voters, minimum=final, successor=successor)
    return step_down(replace(voter, record=final_record))


# Lineage


def first_term(record: Record) -> Term:
    """Return the term in which the group last began, or ``NO_TERM`` if the record no longer tells."""
    if len(record.ancestors) >= ANCESTORS_MAX:
        return NO_TERM
    return record.ancestors[0].term if record.ancestors else record.term


def descends(position: Position, ancestors: Collection[Position], earlier: Position) -> bool:
    """Whether the data at ``position``, which has these ``ancestors``, developed from the snapshot ``earlier``."""
    return any(earlier.term == end.term and earlier.sequence <= end.sequence for end in (position, *ancestors))
