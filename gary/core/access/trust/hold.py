"""Put this node on hold if its peers reject its certificate after a long absence.

The cluster has then probably rotated its CA and gone on, so this node's documents and data are outdated. A node on hold
takes over nothing, runs no schedule or backup, and starts no replica that was not running. A rejection proves no
rotation, so the node stops nothing (rule 5).

Both ends of a connection see a rejection. The absence tells them apart: the agent was not running, or it was cut off
from several peers. So the survivor of two hosts goes on when the other is reinstalled.
"""

from __future__ import annotations

import math

from gary.core.access.trust.hold_texts import HOLD_EFFECT
from gary.core.access.trust.node_interface import TrustNode
from gary.core.clock import DelayedCall
from gary.core.storage.stored_records import put_present_at

ABSENCE_S = 3 * 3600.0
RECORD_S = 3600.0
"""How often a node with peers records that it is running."""
CATCH_UP_S = 10.0
"""How long an accepted node stays on hold, so that it first learns what has changed."""
REJECTION_S = 120.0
"""How long a rejection counts once this node reaches a peer. A lasting one is repeated sooner."""
_ON_HOLD = 1
"""Stored instead of a time, so that neither a restart nor the clock changes the decision."""


class Hold:
    """``present_at_s``: the stored Unix time at which this node was last known not to be absent, or 0."""

    def __init__(self, here: TrustNode, present_at_s: int) -> None:
        self.is_on = False
        self._node = here
        self._present_at_s = present_at_s or here.standing.tls.made_s
        self._connected_at = math.inf
        self._rejected_at: dict[str, float] = {}
        self._first_rejected_at = -math.inf
        self._ending = DelayedCall(here.clock, CATCH_UP_S, self._end_if_accepted)

    @property
    def _was_down(self) -> bool:
        return self._present_at_s == _ON_HOLD or self._node.clock.wall_s() > self._present_at_s + ABSENCE_S

    def rejected_by(self, address: str) -> None:
        here = self._node
        if not self._rejected_at:
            self._first_rejected_at = here.clock.now
        self._rejected_at[address] = here.clock.now
        was_cut_off = len(self._rejected_at) > 1 and here.clock.now > self._connected_at + ABSENCE_S
        if not self.is_on and (self._was_down or was_cut_off) and not self._is_accepted():
            self._set(
                f"this node is on hold, because peers reject it after a long absence: it {HOLD_EFFECT}", is_on=True
            )

    def _is_accepted(self) -> bool:
        """Hosts that return together accept each other, so they must outnumber those that reject them.

        Gossip contacts only a few stored peers at a time. So at first, one that has not answered counts as rejecting.
        """
        here = self._node
        if here.cluster.is_isolated:
            return False
        live = {member.address for member in here.swim.members() if member.status.live}
        recent = {address for address, at in self._rejected_at.items() if here.clock.now < at + REJECTION_S}
        if recent - live and here.clock.now < self._first_rejected_at + REJECTION_S:
            recent.update(here.enrolment.addresses)
        return len(live) > len(recent - live)

    def end_soon_if_accepted(self) -> None:
        if self.is_on and self._is_accepted():
            self._ending.schedule()

    def _end_if_accepted(self) -> None:
        if self.is_on and self._is_accepted():
            self._end("other nodes accept it")

    def override(self) -> None:
        self._end("an operator lets it work alone")

    def review(self) -> None:
        """Record that this node is present, unless it has reached no peer since an absence. Called regularly."""
        here = self._node
        self.end_soon_if_accepted()
        if self.is_on or not here.enrolment.peers or (self._was_down and here.cluster.is_isolated):
            return
        if not here.cluster.is_isolated:
            self._connected_at, self._rejected_at = here.clock.now, {}
        if abs(here.clock.wall_s() - self._present_at_s) >= RECORD_S:
            self._record(here.clock.wall_s())

    def _end(self, reason: str) -> None:
        self._connected_at, self._rejected_at = math.inf, {}
        self._set(f"this node is no longer on hold: {reason}", is_on=False)

    def _set(self, message: str, *, is_on: bool) -> None:
        here, self.is_on = self._node, is_on
        self._record(_ON_HOLD if is_on else here.clock.wall_s())
        here.events.tell("trust", message)
        here.evaluate_all()

    def _record(self, at_s: float) -> None:
        self._present_at_s = int(at_s)
        self._node.persist([put_present_at(self._present_at_s)])
