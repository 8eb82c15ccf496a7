"""Make a node that has started in a new place give way if the original turns up at the old one."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from gary.core.io.effects import Exit
from gary.core.nodes.clones.location import WAITING, LocationRecord, put_location
from gary.core.nodes.clones.node_interface import MovedNode
from gossip import Lane, Peer, Send
from gossip.membership.inquiry import IN_USE, Answered, inquiry, read

ROUND_S: Final = 2.0
RECENT_S: Final = 600.0
"""After this long in the cluster, the node keeps its place, and a host that boots at the old address is the clone."""


class OriginalWatch:
    """Asks the node's former addresses while its move is recent, and later whenever gossip finds a duplicate id."""

    def __init__(self, here: MovedNode, record: LocationRecord | None) -> None:
        self._here = here
        self._record = record
        self._left_s = RECENT_S

    def start(self) -> None:
        if self._record is not None and self._record.is_recent:
            self._here.clock.after(ROUND_S, self._round)

    def _round(self, now: float) -> None:
        here = self._here
        assert self._record is not None
        self.ask()
        if len(here.cluster.alive) > 1 or not here.enrolment.peers:
            self._left_s -= ROUND_S
        if self._left_s <= 0 and not self._record.original:
            self._record = replace(self._record, is_recent=False)
            here.persist([put_location(self._record)])
        self.start()

    def ask(self) -> None:
        here = self._here
        for number, address in enumerate(self._record.former if self._record else ()):
            here.emit([Send(Peer(here.node, address), Lane.PROBE, inquiry(here.node, here.swim.address, number))])

    def received(self, frame: bytes) -> None:
        """Handle a frame from another process with this node's id."""
        here, record = self._here, self._record
        found = read(here.node, here.node, frame)
        if record is None or not isinstance(found, Answered) or not 0 <= found.number < len(record.former):
            return
        if not record.original and (found.reason == IN_USE or (found.reason == WAITING and record.is_recent)):
            original = record.former[found.number]
            here.events.tell("conflict", f"this host is a clone of the node at {original}; stopping its containers")
            self._record = replace(record, is_recent=True, original=original)
            here.persist([put_location(self._record)], lambda at: here.emit([Exit(restarts=True)]))
