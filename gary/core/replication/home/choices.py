"""Decide which nodes keep a group's copies, and which vote. No IO."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from gary.identity import NodeId

HOLDERS_MAX = 12
"""This includes lost holders, which stay listed until their replacements have a copy."""
VOTERS_MIN = 3
"""Fewer voters cannot replace a home that is lost."""
VOTERS_MAX = 5


def choose_holders(
    current: frozenset[NodeId],
    copies: int,
    *,
    lost: Collection[NodeId],
    complete: Collection[NodeId],
    candidates: Sequence[NodeId],
    zones: Mapping[NodeId, str],
    home_zone: str,
    preferred: Sequence[NodeId],
    faulty: Collection[NodeId] = (),
) -> frozenset[NodeId]:
    """Return the next holders. A holder is dropped only when enough others have a ``complete`` copy.

    ``candidates``: the nodes that could be added, best first. ``preferred``: the holders to drop last.
    ``faulty``: the candidates to add last, whatever their zones, because they could not serve after a failover.
    """
    good = [node for node in dict.fromkeys((*preferred, *sorted(current))) if node in current and node not in lost]
    ready = [node for node in good if node in complete]
    if len(ready) >= copies:
        return frozenset(ready[:copies])
    free = [node for node in candidates if node not in current]
    while free and len(good) < copies:
        used = {home_zone, *(zones.get(node, "") for node in good)}
        good.append(min(free, key=lambda node: (node in faulty, zones.get(node, "") in used)))
        free.remove(good[-1])
    return frozenset([*good, *sorted(current.difference(good))][:HOLDERS_MAX])


def choose_voters(
    home: NodeId,
    current: frozenset[NodeId],
    usable: Sequence[NodeId],
    holders: Collection[NodeId],
    target: NodeId,
    failing: Collection[NodeId] = (),
) -> frozenset[NodeId]:
    """Return the next voters: the home and up to four ``usable`` nodes, or ``current`` if there are not enough.

    The ``target`` of a move comes first. Holders come next, because their votes ensure that the newest copy is used.
    """
    ranked = sorted(usable, key=lambda n: (n != target, n in failing, n not in holders, n not in current))
    chosen = frozenset({home, *ranked[: VOTERS_MAX - 1]})
    return chosen if len(chosen) >= VOTERS_MIN else current | {home}
