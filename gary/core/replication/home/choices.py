"""Decide which nodes keep a group's copies, and which vote. No IO."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from gary.core.deployments.scheduling.zones import NO_ZONES, Zones
from gary.core.replication.failover.protocol import VOTERS_MAX, VOTERS_MIN, VOTERS_PER_ZONE_MAX
from gary.model.identity import NodeId

HOLDERS_MAX = 12
"""This includes lost holders, which stay listed until their replacements have a copy."""


def choose_holders(
    current: frozenset[NodeId],
    copies: int,
    *,
    lost: Collection[NodeId],
    complete: Collection[NodeId],
    candidates: Sequence[NodeId],
    zones: Zones,
    home: NodeId,
    preferred: Sequence[NodeId],
    faulty: Collection[NodeId] = (),
) -> frozenset[NodeId]:
    """Return the next holders. A holder is dropped only when enough others have a ``complete`` copy.

    ``candidates``: the nodes that could be added, best first. ``preferred``: the holders to drop last.
    ``faulty``: the candidates to add last, whatever their zones, because they could not serve after a failover.
    While all complete copies are in the home's zone, one more holder stays if it is in another zone.
    """
    good = [node for node in dict.fromkeys((*preferred, *sorted(current))) if node in current and node not in lost]
    ready = [node for node in good if node in complete]
    if len(ready) >= copies:
        kept = zones.spread([home], ready, copies)[:copies]
        zone = zones.with_all([home, *kept])
        return frozenset(kept + [node for node in good if zone is not None and zones.of(node) != zone][:1])
    free = [node for node in candidates if node not in current]
    while free and len(good) < copies:
        used = set(map(zones.of, (home, *good)))
        good.append(min(free, key=lambda node: (node in faulty, zones.of(node) in used)))
        free.remove(good[-1])
    return frozenset([*good, *sorted(current.difference(good))][:HOLDERS_MAX])


def choose_voters(
    home: NodeId,
    current: frozenset[NodeId],
    usable: Sequence[NodeId],
    holders: Collection[NodeId],
    target: NodeId,
    failing: Collection[NodeId] = (),
    zones: Zones = NO_ZONES,
    unsteady: Collection[NodeId] = (),
) -> frozenset[NodeId]:
    """Return the next voters: the home and up to four ``usable`` nodes, or ``current`` if there are not enough.

    The ``target`` of a move comes first. Holders come next, because their votes ensure that the newest copy is used.
    A node of another zone replaces one whose zone has too many, unless it is ``failing``, or new and ``unsteady``.
    If one zone must have the majority, it is the home's, because the home's side of a partition loses no writes.
    """
    ranked = sorted(usable, key=lambda n: (n != target, n in failing, n not in holders, n not in current))
    spare = [n for n in ranked[VOTERS_MAX - 1 :] if n not in failing and (n in current or n not in unsteady)]
    ranked = zones.spread([home], ranked[: VOTERS_MAX - 1] + spare, VOTERS_PER_ZONE_MAX, home)
    chosen = frozenset({home, *ranked[: VOTERS_MAX - 1]})
    return chosen if len(chosen) >= VOTERS_MIN else current | {home}
