"""The invitations to join the cluster that this node has issued. No IO.

Only the issuing node redeems an invitation, so its uses are counted exactly, even during a network partition. An
expired invitation is kept for a while, so that a late node learns why it is refused. Methods return the disk writes
that save a change.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import astuple, dataclass, replace

from gary.core.storage.stored_records import drop_invitation, put_invitation, read_invitations
from gary.model.errors import GaryError
from gary.model.identity import NodeId
from gary.storage.base import Write

OPEN_MAX = 256
REMEMBERED_S = 30 * 24 * 3600
USES_MAX = 10_000


class TooManyInvitations(GaryError):
    """The user tried to create an invitation while the maximum number of them is open."""


@dataclass(frozen=True, slots=True)
class ClusterInvitation:
    """An invitation that lets up to ``uses_max`` nodes join the cluster until ``expires_s`` (Unix time).

    ``admitted``: the nodes that have used it. ``vouches``: they may receive the CA key.
    """

    id: str
    uses_max: int
    expires_s: int
    vouches: bool
    admitted: tuple[NodeId, ...] = ()
    is_revoked: bool = False

    def why_not(self, node: NodeId, wall_s: float) -> str:
        """Return why ``node`` cannot join with this invitation, or an empty string if it can.

        A node that was already admitted may ask again, because the response may have been lost.
        """
        if self.is_revoked:
            return "the invitation to join the cluster was revoked"
        if node in self.admitted:
            return ""
        if wall_s >= self.expires_s:
            return "the invitation has expired"
        if len(self.admitted) >= self.uses_max:
            return "the invitation has reached its maximum number of uses"
        return ""

    def is_open(self, wall_s: float) -> bool:
        return not self.is_revoked and wall_s < self.expires_s and len(self.admitted) < self.uses_max


class Invitations:
    """The join invitations issued by this node, loaded from the table ``trust``. Unreadable ones are skipped."""

    def __init__(self, records: Mapping[str, bytes]) -> None:
        read = [ClusterInvitation(*fields) for fields in read_invitations(records)]
        self._invitations = {invitation.id: invitation for invitation in read}

    def __iter__(self) -> Iterator[ClusterInvitation]:
        """Iterate over the invitations in order of expiry."""
        return iter(sorted(self._invitations.values(), key=lambda invitation: (invitation.expires_s, invitation.id)))

    def get(self, id: str) -> ClusterInvitation | None:
        return self._invitations.get(id)

    def issue(self, invitation: ClusterInvitation, wall_s: float) -> list[Write]:
        """Add an invitation, delete long-expired ones, and return the disk writes. Raises ``TooManyInvitations``."""
        long_ended = [other.id for other in self if wall_s >= other.expires_s + REMEMBERED_S]
        if sum(other.is_open(wall_s) for other in self) >= OPEN_MAX:
            raise TooManyInvitations(
                f"cannot create an invitation: the limit of {OPEN_MAX} open invitations is reached"
            )
        for id in long_ended:
            del self._invitations[id]
        return [*map(drop_invitation, long_ended), self._put(invitation)]

    def admit(self, id: str, node: NodeId) -> list[Write]:
        """Record that ``node`` used the invitation ``id``. Return the disk writes, or none if it has used it before."""
        invitation = self._invitations[id]
        if node in invitation.admitted:
            return []
        return [self._put(replace(invitation, admitted=(*invitation.admitted, node)))]

    def revoke(self, id: str) -> list[Write]:
        return [self._put(replace(self._invitations[id], is_revoked=True))]

    def forget_all(self) -> list[Write]:
        """Delete all invitations, because this node is leaving its cluster. Return the disk writes."""
        writes = [drop_invitation(id) for id in sorted(self._invitations)]
        self._invitations = {}
        return writes

    def _put(self, invitation: ClusterInvitation) -> Write:
        self._invitations[invitation.id] = invitation
        return put_invitation(astuple(invitation))
