"""The sync protocol that keeps the replicas of a document equal, although messages are lost, duplicated and reordered.

Automerge's own sync protocol is not used: it stalls forever after one lost message, and in a full mesh one change costs
n(n-1) messages. Instead:

- The author pushes a new change to all peers (called ``fellows`` in this API). If there are many, it pushes to about
  log2 n of them, and each peer relays a change that is new to it, once, to three fixed neighbours.
- On a slow timer, each replica compares its heads (the hashes of its latest changes) with two peers. The replica that
  is behind requests the missing changes. Equal heads get no reply, so an idle document costs only these comparisons.

Convergence needs no state about peers, so any message may be lost or duplicated. Every exchange terminates, because a
message is answered only with kinds that come later in this order (see ``HeadsPurpose``):

    compare, probe -> repair + acknowledge | request        push -> acknowledge, relays | request (if changes wait)
    request -> repair, counter-request                      repair -> acknowledge, relays (if changes waited)
    counter-request -> repair                               acknowledge -> nothing

Heads also serve as acknowledgements. They are sent only after the caller has persisted the changes, so a peer whose
heads include a change has stored it durably (see ``confirmed``). These heads are the only state kept about peers; it is
bounded and may be lost.

No IO and no clock: methods return the messages to send. Demers et al., "Epidemic Algorithms for Replicated Database
Maintenance" (1987), call the two mechanisms rumor mongering and anti-entropy.
"""

from __future__ import annotations

import random
from bisect import bisect
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import ceil, log2

from crdt.errors import MalformedMessage
from crdt.history import Permit
from crdt.messages import Heads, HeadsPurpose, MessageLimits, Push, PushPurpose, decode_message
from crdt.replica import Refusal, Replica

_WANTS_ACKNOWLEDGEMENT = (PushPurpose.PUBLISH, PushPurpose.SPREAD, PushPurpose.REPAIR)
_IS_RELAYED = (PushPurpose.SPREAD, PushPurpose.RELAY)
_NEIGHBOURS = 3


@dataclass(frozen=True, slots=True)
class ExchangeConfig:
    """Settings of the document sync protocol.

    - ``push_all_max``: with up to this many peers, the author sends a new change to all of them directly.
    - ``compared_fellows``: the number of peers in each periodic comparison.
    - ``piece_size_bytes_max``: the size of the changes in one message, unless a single change is larger.
    - ``pieces_max``: the number of messages in one repair. The next comparison fetches the rest.
    - ``recent``: the number of newest change hashes included in a request.
    """

    push_all_max: int = 8
    compared_fellows: int = 2
    piece_size_bytes_max: int = 256 * 1024
    pieces_max: int = 16
    recent: int = 16
    limits: MessageLimits = field(default_factory=MessageLimits)


@dataclass(frozen=True, slots=True)
class Outgoing:
    """An encoded sync message that the caller must send to the peer ``to``."""

    to: str
    message: bytes


@dataclass(frozen=True, slots=True)
class Received:
    """The result of handling a sync message. The caller must persist the new ``changes``, then send ``outgoing`` in
    order.

    ``waiting`` counts the message's changes whose dependencies are missing, and ``refused`` lists the rejected ones.
    ``malformed`` is the reason why the message was invalid or its sender gets no reply, and is otherwise empty.
    """

    changes: tuple[bytes, ...] = ()
    outgoing: tuple[Outgoing, ...] = ()
    waiting: int = 0
    refused: tuple[Refusal, ...] = ()
    malformed: str = ""


class Exchange:
    """Syncs one replica of a document with the peers that hold the other replicas.

    The ``fellows`` argument always lists all other nodes that may read the document, whether reachable or not. No other
    node gets a reply.
    """

    def __init__(
        self, replica: Replica, rng: random.Random, config: ExchangeConfig | None = None, name: str = ""
    ) -> None:
        """Create the sync state for ``replica``, which can be swapped for another replica of the same document.

        ``name`` is how the peers list this node. Without it, the node has no neighbours, and relays to random peers.
        """
        self._name = name
        self.replica = replica
        self._rng = rng
        self._config = config or ExchangeConfig()
        self._acknowledged: dict[str, tuple[bytes, ...]] = {}

    def publish(self, change: bytes, fellows: Sequence[str]) -> list[Outgoing]:
        """Return the messages that push a new, already persisted local ``change`` to the peers ``fellows``. Safe to
        repeat.
        """
        self._forget_others(fellows)
        if self.pushes_to_all(fellows):
            return _to_each(sorted(fellows), Push(PushPurpose.PUBLISH, (change,)))
        return _to_each(self._sample_peers(fellows), Push(PushPurpose.SPREAD, (change,)))

    def pushes_to_all(self, fellows: Sequence[str]) -> bool:
        """Whether ``publish`` reaches all ``fellows`` itself. Peers do not confirm a change from a relay."""
        return len(fellows) <= self._config.push_all_max

    def compare(self, fellows: Sequence[str]) -> list[Outgoing]:
        """Return messages that send this replica's heads (latest change hashes) to a few random peers, to detect
        missing changes.

        If some peers have not acknowledged all changes, one of them is always included and must reply.
        """
        self._forget_others(fellows)
        unconfirmed = [fellow for fellow in sorted(fellows) if not self._holds_all(fellow)]
        asked = [self._rng.choice(unconfirmed)] if unconfirmed else []
        others = sorted(set(fellows) - set(asked))
        asked += self._rng.sample(others, min(len(others), self._config.compared_fellows - len(asked)))
        return [
            Outgoing(fellow, self._heads(HeadsPurpose.PROBE if fellow in unconfirmed else HeadsPurpose.COMPARE))
            for fellow in asked
        ]

    def probe(self, fellow: str) -> Outgoing:
        """Return a message that sends this replica's heads (latest change hashes) to the peer ``fellow`` and requires a
        reply.
        """
        return Outgoing(fellow, self._heads(HeadsPurpose.PROBE))

    def receive(self, sender: str, message: bytes, fellows: Sequence[str], permit: Permit) -> Received:
        """Handle a sync message from ``sender``, and return the applied changes and the replies. Invalid input never
        raises.
        """
        self._forget_others(fellows)
        try:
            decoded = decode_message(message, self._config.limits)
        except MalformedMessage as error:
            return Received(malformed=str(error))
        if isinstance(decoded, Push):
            return self._handle_push(sender, decoded, fellows, permit)
        if sender not in fellows:
            return Received(malformed=f"{sender} is not a member of this document")
        return Received(outgoing=tuple(self._handle_heads(sender, decoded)))

    def confirmed(self, change_hash: bytes) -> tuple[str, ...]:
        """Return the sorted names of the peers that have acknowledged storing the change ``change_hash`` durably."""
        held = sorted(self._acknowledged.items())
        return tuple(fellow for fellow, heads in held if self.replica.covers(heads, change_hash))

    def is_level_with(self, fellow: str) -> bool:
        """Whether the peer ``fellow`` has reported its latest changes and this replica has all of them."""
        return fellow in self._acknowledged and self.replica.contains(self._acknowledged[fellow])

    def is_confirmed_by(self, fellows: Iterable[str]) -> bool:
        """Whether each of the peers ``fellows`` has acknowledged all changes of this replica."""
        return all(map(self._holds_all, fellows))

    def forget(self, fellow: str) -> None:
        """Discard the acknowledgements of the peer ``fellow``, because it may have lost its stored data."""
        self._acknowledged.pop(fellow, None)

    def _handle_push(self, sender: str, push: Push, fellows: Sequence[str], permit: Permit) -> Received:
        waited = self.replica.waiting
        applied = self.replica.apply(push.changes, permit)
        # A change that had to wait for a repair has not been relayed yet.
        is_late = self.replica.waiting < waited and len(fellows) > self._config.push_all_max
        is_relayed = applied.changes and (push.purpose in _IS_RELAYED or is_late)
        outgoing = self._relays(sender, applied.changes, fellows) if is_relayed else []
        if sender in fellows:
            if applied.waiting and push.purpose is not PushPurpose.REPAIR:
                outgoing.append(Outgoing(sender, self._heads(HeadsPurpose.REQUEST)))
            elif push.purpose in _WANTS_ACKNOWLEDGEMENT:
                outgoing.append(Outgoing(sender, self._heads(HeadsPurpose.ACKNOWLEDGE)))
        return Received(applied.changes, tuple(outgoing), applied.waiting, applied.refused)

    def _relays(self, sender: str, changes: Sequence[bytes], fellows: Sequence[str]) -> list[Outgoing]:
        others = [fellow for fellow in fellows if fellow != sender]
        chosen = sorted(_neighbours(self._name, fellows) - {sender}) if self._name else self._sample_peers(others)
        return [each for piece in self._pieces(changes) for each in _to_each(chosen, Push(PushPurpose.RELAY, piece))]

    def _handle_heads(self, sender: str, received: Heads) -> list[Outgoing]:
        self._remember(sender, received.heads)
        own = self.replica.heads()
        behind = not self.replica.contains(received.heads)
        match received.purpose:
            case HeadsPurpose.COMPARE | HeadsPurpose.PROBE if behind:
                return [Outgoing(sender, self._heads(HeadsPurpose.REQUEST))]
            case HeadsPurpose.COMPARE | HeadsPurpose.PROBE if received.heads != own:
                acknowledgement = Outgoing(sender, self._heads(HeadsPurpose.ACKNOWLEDGE))
                return [*self._repair(sender, received), acknowledgement]
            case HeadsPurpose.PROBE:
                return [Outgoing(sender, self._heads(HeadsPurpose.ACKNOWLEDGE))]
            case HeadsPurpose.REQUEST if behind:
                counter_request = Outgoing(sender, self._heads(HeadsPurpose.COUNTER_REQUEST))
                return [*self._repair(sender, received), counter_request]
            case HeadsPurpose.REQUEST | HeadsPurpose.COUNTER_REQUEST:
                return self._repair(sender, received)
            case _:
                return []

    def _repair(self, fellow: str, received: Heads) -> list[Outgoing]:
        missing = self.replica.changes_since((*received.heads, *received.recent))
        pieces = self._pieces(missing)[: self._config.pieces_max]
        return [Outgoing(fellow, Push(PushPurpose.REPAIR, piece).encode()) for piece in pieces]

    def _pieces(self, changes: Sequence[bytes]) -> list[tuple[bytes, ...]]:
        pieces: list[list[bytes]] = []
        room = 0
        for change in changes:
            if not pieces or len(change) > room or len(pieces[-1]) >= self._config.limits.changes_max:
                pieces.append([])
                room = self._config.piece_size_bytes_max
            pieces[-1].append(change)
            room -= len(change)
        return [tuple(piece) for piece in pieces]

    def _heads(self, purpose: HeadsPurpose) -> bytes:
        asks = purpose in (HeadsPurpose.REQUEST, HeadsPurpose.COUNTER_REQUEST)
        recent = self.replica.recent(self._config.recent) if asks else ()
        hashes_max = self._config.limits.hashes_max
        return Heads(purpose, self.replica.heads()[:hashes_max], recent[:hashes_max]).encode()

    def _sample_peers(self, fellows: Sequence[str]) -> list[str]:
        count = min(len(fellows), ceil(log2(len(fellows) + 1)))
        return sorted(self._rng.sample(sorted(fellows), count))

    def _remember(self, fellow: str, heads: Iterable[bytes]) -> None:
        """Record that the peer ``fellow`` has stored the changes up to ``heads``. A delayed older message removes
        nothing.
        """
        covers = self.replica.covers
        older = [head for head in self._acknowledged.get(fellow, ()) if not covers(heads, head)]
        newer = [head for head in heads if not covers(older, head)]
        self._acknowledged[fellow] = (*newer, *older)[: self._config.limits.hashes_max]

    def _holds_all(self, fellow: str) -> bool:
        held = self._acknowledged.get(fellow, ())
        return all(self.replica.covers(held, head) for head in self.replica.heads())

    def _forget_others(self, fellows: Iterable[str]) -> None:
        for former in self._acknowledged.keys() - set(fellows):
            del self._acknowledged[former]


def _neighbours(name: str, fellows: Sequence[str]) -> set[str]:
    """Return the peers that follow ``name`` in the sorted ring at growing distances: 1, 5 and 22 among 100.

    The first makes a change reach every peer. The others shorten its path, and lead around peers that have just died.
    Fixed neighbours also need few connections.
    """
    ring = sorted(fellows)
    distances = (ceil(len(ring) ** (step / _NEIGHBOURS)) for step in range(_NEIGHBOURS) if ring)
    return {ring[(bisect(ring, name) + distance - 1) % len(ring)] for distance in distances}


def _to_each(fellows: Iterable[str], push: Push) -> list[Outgoing]:
    message = push.encode()
    return [Outgoing(fellow, message) for fellow in fellows]
