"""Keep this node's ``Expiries`` up to date, and apply them again when the wall clock is set.

The node that rotates the CA dates the end of the overlap, and its clock may be wrong. So every node also times the
overlap itself: it lasts long enough to renew the certificates, and that of an urgent rotation no longer.
"""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.access.trust.ca_rotation import OVERLAP_S_MIN, URGENT_OVERLAP_S
from gary.core.access.trust.callbacks import OnDone
from gary.core.access.trust.ledger_entries import OperatorAdmission, Rotation
from gary.core.access.trust.node_interface import TrustNode

JUMP_S = 1.0


class ExpiryWatch:
    """``check_credentials()`` is called when other CAs may be trusted than before."""

    def __init__(self, here: TrustNode, check_credentials: OnDone) -> None:
        self._node = here
        self._check_credentials = check_credentials
        self._wall_offset_s = 0.0

    def start(self) -> None:
        """Time the urgent rotations of a ledger that this node has just loaded or joined."""
        here = self._node
        self._wall_offset_s = here.clock.wall_offset_s
        for rotation in here.standing.ledger.rotations:
            if rotation.is_urgent:
                self._time_overlap(rotation)

    def rotated(self, rotation: Rotation) -> None:
        self._node.standing.expiries.postponed.add(rotation.until_s)
        self._time_overlap(rotation)

    def _time_overlap(self, rotation: Rotation) -> None:
        here, expiries = self._node, self._node.standing.expiries

        def ended(now: float) -> None:
            expiries.postponed.discard(rotation.until_s)
            if rotation.is_urgent and (writes := expiries.make_final({rotation.until_s})):
                here.persist(writes)
            self._check_credentials()

        here.clock.after(URGENT_OVERLAP_S if rotation.is_urgent else OVERLAP_S_MIN, ended)

    def review(self, of_deployments: Iterable[int]) -> None:
        """Called regularly, with the expiries of the grants in this node's documents."""
        here, clock, ledger = self._node, self._node.clock, self._node.standing.ledger
        grants = (each for own in ledger.operators.values() for each in own)
        known = {
            *of_deployments,
            *(each.expires_s for each in grants if not isinstance(each, OperatorAdmission)),
            *(invitation.expires_s for invitation in here.invitations),
            *(rotation.until_s for rotation in ledger.rotations),
        }
        if writes := here.standing.expiries.review(known - {0}, clock.wall_s(), clock.now):
            here.persist(writes)
        if abs(clock.wall_offset_s - self._wall_offset_s) > JUMP_S:
            self._wall_offset_s = clock.wall_offset_s
            self._check_credentials()
            here.check_access()
