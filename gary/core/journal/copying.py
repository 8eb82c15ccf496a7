"""Send a journal's entries to the peers that lack them. Nothing is sent while all have confirmed everything. No IO.

Each node sends its own streams. Those of an author that is gone, or has lost them, are passed on by the others.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgpack

from gary.core.io.journal_entries import Marks, Rows, author_of
from gary.core.journal.journal import Journal
from gary.core.messaging.messages import JournalEntries, JournalMarks
from gary.model.identity import NodeId

BATCH_BYTES: Final = 64 * 1024
RESEND_S: Final = 2.0
ATTEMPTS_MAX: Final = 8
"""A peer that does not answer is tried again after the next entry, or when it restarts."""
RELAYS: Final = 3
"""How many nodes pass a stream of another author on to one peer."""


@dataclass(slots=True)
class _Peer:
    """``marks``: what it has confirmed, or None if it has not been asked."""

    epoch: int
    marks: Marks | None = None
    attempts: int = 0
    resend_at: float = 0.0


def successors(node: NodeId, others: Collection[NodeId], count: int) -> list[NodeId]:
    """Return the ``count`` nodes that follow ``node`` on the ring of IDs."""
    return sorted(others, key=lambda other: (other < node, other))[:count]


class Copying:
    """The copying of one ``journal``. ``scope`` is the ID of its deployment, or empty for the cluster."""

    def __init__(self, scope: str, journal: Journal) -> None:
        self._scope = scope
        self._journal = journal
        self._peers: dict[NodeId, _Peer] = {}

    def follow(self, epochs: Mapping[NodeId, int]) -> bool:
        """Set the live peers, with their boot epochs. Return whether they have changed."""
        if epochs == {node: peer.epoch for node, peer in self._peers.items()}:
            return False
        same = {node: peer for node, peer in self._peers.items() if epochs.get(node) == peer.epoch}
        self._peers = {node: same.get(node) or _Peer(epoch) for node, epoch in epochs.items()}
        self.try_again()
        return True

    def try_again(self, *, at_once: bool = False) -> None:
        for peer in self._peers.values():
            peer.attempts, peer.resend_at = 0, 0.0 if at_once else peer.resend_at

    def confirmed(self, sender: NodeId, answer: JournalMarks) -> None:
        if (peer := self._peers.get(sender)) is None:
            return
        if answer.is_whole:
            peer.marks = dict(answer.marks)
        elif peer.marks is not None:
            peer.marks |= {stream: max(mark, peer.marks.get(stream, 0)) for stream, mark in answer.marks.items()}
        peer.attempts, peer.resend_at = 0, 0.0

    def lagging(self, *, relays: bool) -> dict[NodeId, list[str]]:
        """Return the peers that are still worth trying, each with the streams that this node owes it."""
        node, found = author_of(self._journal.stream), {}
        relayed_to = successors(node, self._peers, RELAYS) if relays else ()
        for other, peer in self._peers.items():
            known = peer.marks or {}
            owed = [
                stream
                for stream, mark in self._journal.marks.items()
                if mark > known.get(stream, 0)
                if (author := author_of(stream)) == node
                or (other in relayed_to and (author == other or author not in self._peers))
            ]
            if owed and peer.attempts < ATTEMPTS_MAX:
                found[other] = owed
        return found

    def messages(self, lagging: Mapping[NodeId, list[str]], now: float) -> Iterator[tuple[NodeId, JournalEntries]]:
        """Yield a message for each of those peers that has no recent one to answer. An empty one asks what it has."""
        for node, streams in lagging.items():
            if now >= (peer := self._peers[node]).resend_at:
                peer.attempts, peer.resend_at = peer.attempts + 1, now + RESEND_S
                yield node, self._batch(peer.marks or {}, () if peer.marks is None else streams)

    def _batch(self, known: Marks, streams: Collection[str]) -> JournalEntries:
        upto: Marks = {}
        rows: Rows = {}
        room, unsent = BATCH_BYTES, self._journal.rows_after(known, streams)
        for stream in streams:
            if room <= 0:
                break
            upto[stream], rows[stream] = self._journal.marks[stream], []
            for row in unsent.get(stream, ()):
                if room <= 0:
                    upto[stream] = rows[stream][-1][0]
                    break
                rows[stream].append(row)
                room -= len(msgpack.packb(row))
        return JournalEntries(self._scope, {stream: known.get(stream, 0) for stream in upto}, upto, rows)


def answer_to(message: JournalEntries, journal: Journal) -> JournalMarks:
    """Confirm ``message`` after its merge. A sender that has asked, or was wrong about this node, gets all marks."""
    if message.upto and all(journal.marks.get(stream, 0) >= end for stream, end in message.upto.items()):
        return JournalMarks(
            message.deployment, {stream: journal.marks.get(stream, 0) for stream in message.upto}, False
        )
    return JournalMarks(message.deployment, dict(journal.marks), True)
