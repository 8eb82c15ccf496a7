"""A shared member list, for simulations that start many nodes in one process as an already formed cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from gossip.membership.digest import Digest
from gossip.membership.directory import Directory, Publication
from gossip.membership.member import Member, Status


class Roll:
    """A read-only list of live members and their advertisements, which simulated nodes load with ``Swim.adopt``.

    All nodes share one instance and store only their differences from it (``gossip.membership.layered_dict``), so a
    member costs no memory per node. It must not be modified. Raises ``ValueError`` if a member is not alive, a node id
    or address occurs twice, or a publication does not belong to a member.
    """

    def __init__(self, members: Iterable[Member], publications: Iterable[Publication] = ()) -> None:
        self.members: Final[dict[str, Member]] = {}
        self.node_by_address: Final[dict[str, str]] = {}
        self.directory: Final = Directory(orphans_max=0)
        members, publications = tuple(members), tuple(publications)
        for member in members:
            if member.status is not Status.ALIVE:
                raise ValueError(f"invalid member list: a member is not alive: {member}")
            if member.node in self.members or member.address in self.node_by_address:
                raise ValueError(f"invalid member list: duplicate node id or address: {member}")
            self.members[member.node] = member
            self.node_by_address[member.address] = member.node
        for publication in publications:
            if publication.node not in self.members or not self.directory.publish(publication):
                raise ValueError(
                    f"invalid member list: the advertisement of {publication.node} is a duplicate or has no member"
                )
        self.nodes: Final = tuple(self.members)
        self.digest: Final = Digest((*members, *publications))
        self._heard_at: tuple[float, dict[str, float]] = 0.0, {}

    def heard_at(self, now: float) -> dict[str, float]:
        """Return a shared table that gives ``now`` as the time of the last frame from every member."""
        if not self._heard_at[1] or self._heard_at[0] != now:
            self._heard_at = now, dict.fromkeys(self.members, now)
        return self._heard_at[1]
