"""The member table of one node, with its indexes and counts.

The table only stores members; ``gossip.membership.view`` decides whether an update overrides the stored state. The cost
of a change does not depend on the number of members.

A member costs one entry each in the table, the address index and the roster, plus the immutable ``Member``, which many
tables can share. Simulated nodes that start with equal tables share those too (``gossip.membership.layered_dict``).
Data that only some members have, such as the time of death or of the last frame, is kept in separate tables.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from gossip.membership.layered_dict import Layered
from gossip.membership.member import Member, Status
from gossip.membership.roll import Roll

_DENSE: Final = 4
"""A sample larger than the roster divided by this is drawn from a filtered list instead of by rejection sampling."""


class Roster:
    """A set of node ids that supports random sampling without copying.

    ``belongs(node)`` tests membership. The caller must call ``add`` or ``remove`` whenever its result changes.
    ``changes`` counts those calls.
    """

    def __init__(self, belongs: Callable[[str], bool]) -> None:
        self._belongs = belongs
        # The list is ``_base`` followed by ``_nodes``. ``_base`` may be shared and never changes.
        self._base: Sequence[str] = ()
        self._nodes: list[str] = []
        # Removed nodes stay in the list until the next full pass, because their positions are not known.
        self._removed: set[str] = set()
        self._size = 0
        self.changes = 0

    def __len__(self) -> int:
        return self._size

    def __contains__(self, node: str) -> bool:
        return self._belongs(node)

    def __iter__(self) -> Iterator[str]:
        return (node for node in chain(self._base, self._nodes) if node not in self._removed)

    def add(self, node: str) -> None:
        """Add ``node``, which must not be in the roster yet."""
        self.changes += 1
        self._size += 1
        if node in self._removed:
            self._removed.remove(node)
        else:
            self._nodes.append(node)

    def remove(self, node: str) -> None:
        """Remove ``node``, which must be in the roster."""
        self.changes += 1
        self._size -= 1
        self._removed.add(node)
        if 2 * len(self._removed) > len(self._base) + len(self._nodes):
            self._compact()

    def adopt(self, nodes: Sequence[str]) -> None:
        """Replace the roster's contents with ``nodes``, which is shared and must not change afterwards."""
        self._base, self._nodes, self._removed = nodes, [], set()
        self._size = len(nodes)
        self.changes += 1

    def first(self) -> str:
        """Return the first node id, which is deterministic for a given history. The roster must not be empty."""
        return next(iter(self))

    def sample(self, rng: random.Random, count: int, without: Iterable[str] = ()) -> list[str]:
        """Return up to ``count`` distinct random node ids, excluding those in ``without``."""
        excluded = set(without)
        wanted = min(count, len(self) - sum(node in self for node in excluded))
        places = len(self._base) + len(self._nodes)
        if wanted * _DENSE > places:
            self._compact()
            return rng.sample([node for node in self if node not in excluded], wanted)
        drawn: dict[str, None] = {}
        while len(drawn) < wanted:
            node = self._at(int(rng.random() * places))
            if node not in self._removed and node not in excluded:
                drawn[node] = None
        return list(drawn)

    def _compact(self) -> None:
        if self._removed:
            self._nodes = list(self)
            self._base, self._removed = (), set()

    def _at(self, index: int) -> str:
        shared = len(self._base)
        return self._base[index] if index < shared else self._nodes[index - shared]


class Membership:
    """The table of all cluster members that this node knows, including itself."""

    def __init__(self, myself: Member) -> None:
        self.node = myself.node
        self.live_others = Roster(self._is_live_other)
        self.dead = Roster(self._is_dead_other)
        self._members: Layered[str, Member] = Layered()
        self._node_by_address: Layered[str, str] = Layered()
        self._down_since: Layered[str, float] = Layered()
        self._heard_at: Layered[str, float] = Layered()
        self._unsuspected = 0
        self.put(myself, 0.0)

    def __len__(self) -> int:
        return len(self._members)

    @property
    def myself(self) -> Member:
        """This node's own entry in the member table."""
        return self._members[self.node]

    @property
    def size(self) -> int:
        """The number of alive or suspect members. This node always counts, even after it has left."""
        return len(self.live_others) + 1

    @property
    def able_to_confirm(self) -> int:
        """The number of members that could confirm a suspicion: all alive ones except the first accuser."""
        return max(0, self._unsuspected - 1)

    def get(self, node: str) -> Member | None:
        """Return the member with the id ``node``, or None if it is unknown."""
        return self._members.get(node)

    def at(self, address: str) -> str | None:
        """Return the id of the live member last known at ``address``, or None."""
        return self._node_by_address.get(address)

    def nodes(self) -> Iterable[str]:
        """Return the ids of all members, in a deterministic order."""
        return self._members

    def members(self) -> tuple[Member, ...]:
        """Return all members, sorted by node id."""
        return tuple(member for _, member in sorted(self._members.items()))

    def alive(self) -> tuple[str, ...]:
        """Return the sorted ids of all members that are alive or suspect."""
        return tuple(sorted(member.node for member in self._members.values() if member.status.live))

    def put(self, member: Member, now: float, down_for_s: float = 0.0) -> None:
        """Store ``member``, replacing the entry with the same node id.

        ``down_for_s`` is how long the member has been down. It is ignored if the member was already known to be down.
        """
        held = self._members.get(member.node)
        if held is not None:
            member = _with_strings_of(held, member)
        node, is_live = member.node, member.status.live
        self._members[node] = member
        if held is None:
            self._index(member)
        elif held.address != member.address or not (is_live and held.status.live):
            self._unindex(held)
            self._index(member)
        else:
            self._unsuspected += (member.status is Status.ALIVE) - (held.status is Status.ALIVE)
        if is_live:
            self._down_since.pop(node)
        elif self._down_since.get(node) is None:
            self._down_since[node] = now - down_for_s

    def remove(self, node: str) -> None:
        """Remove the member ``node`` from the table and all indexes."""
        held = self._members.pop(node)
        assert held is not None, "cannot remove a node that is not a member"
        self._unindex(held)
        self._heard_at.pop(node)
        self._down_since.pop(node)

    def down_since(self, node: str) -> float:
        """Return the time at which ``node`` went down. The node must be dead or have left."""
        return self._down_since[node]

    def down(self) -> list[tuple[str, float]]:
        """Return the id of each dead or departed member and the time it went down, in a deterministic order."""
        return list(self._down_since.items())

    def heard(self, member: Member, now: float) -> None:
        """Record that a frame arrived directly from the known ``member`` at the time ``now``."""
        self._heard_at[member.node] = now

    def heard_at(self, node: str) -> float | None:
        """Return when the last frame arrived directly from ``node``, or None if none has since it became a member."""
        return self._heard_at.get(node)

    def adopt(self, roll: Roll, now: float) -> None:
        """Replace the table with the members of ``roll``, which must include this node, and mark all as just heard
        from.
        """
        self._members = Layered(roll.members)
        self._node_by_address = Layered(roll.node_by_address)
        self._node_by_address.pop(self.myself.address)
        self._heard_at = Layered(roll.heard_at(now))
        self.live_others.adopt(roll.nodes)
        self.live_others.remove(self.node)
        self._unsuspected = len(roll.members)

    def _is_live_other(self, node: str) -> bool:
        member = self._members.get(node)
        return member is not None and member.status.live and node != self.node

    def _is_dead_other(self, node: str) -> bool:
        member = self._members.get(node)
        return member is not None and member.status is Status.DEAD and node != self.node

    def _index(self, member: Member) -> None:
        self._unsuspected += member.status is Status.ALIVE
        if member.node == self.node:
            return
        if member.status.live:
            self.live_others.add(member.node)
            self._node_by_address[member.address] = member.node
        elif member.status is Status.DEAD:
            self.dead.add(member.node)

    def _unindex(self, member: Member) -> None:
        self._unsuspected -= member.status is Status.ALIVE
        if member.node == self.node:
            return
        if member.status.live:
            self.live_others.remove(member.node)
            if self._node_by_address.get(member.address) == member.node:
                self._node_by_address.pop(member.address)
        elif member.status is Status.DEAD:
            self.dead.remove(member.node)


def _with_strings_of(held: Member, member: Member) -> Member:
    """Return ``member`` rebuilt with the equal string objects of ``held``, to avoid storing duplicate strings."""
    address = held.address if held.address == member.address else member.address
    if member.node is held.node and member.address is address:
        return member
    return Member(held.node, address, member.incarnation, member.status, member.fingerprint)
