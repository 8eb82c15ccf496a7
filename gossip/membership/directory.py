"""Advertisements (metadata that each node publishes about itself) and an index from names to the nodes that list them.

Gary lists the opaque IDs of a node's deployments as these names, so any node can find a deployment's members.

Only the node itself writes its advertisement, and the version only increases. The index is updated at the next
query. Down members stay listed until they are forgotten, because it matters most which nodes were
responsible for a name when those nodes are gone.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from gossip.membership.layered_dict import Layered
from gossip.membership.member import Incarnation

NEVER = Incarnation(-1, 0)
"""The version used for a node that has never published an advertisement. It is lower than every real version."""


@dataclass(slots=True, init=False, unsafe_hash=True)
class Advertisement:
    """Metadata that a node publishes to the cluster. The directory indexes ``names``; gossip does not interpret
    ``body``. ``size_bytes`` is the approximate size, both encoded and in memory.
    """

    names: Final[tuple[str, ...]]
    body: Final[bytes]
    size_bytes: int = field(init=False, compare=False, repr=False)

    def __init__(self, names: tuple[str, ...] = (), body: bytes = b"") -> None:
        self.names = names
        self.body = body
        self.size_bytes = len(body) + len("".join(names).encode()) + 3 * len(names)


@dataclass(slots=True, init=False, unsafe_hash=True)
class Publication:
    """An advertisement (node metadata) with the id of its node and its version, as it is sent between nodes.

    ``fingerprint`` and ``encoded`` cache what follows from those, for all simulated nodes that share the object.
    """

    node: Final[str]
    version: Final[Incarnation]
    advertisement: Final[Advertisement]
    fingerprint: int = field(init=False, compare=False, repr=False)
    encoded: bytes = field(init=False, compare=False, repr=False)

    def __init__(self, node: str, version: Incarnation, advertisement: Advertisement) -> None:
        self.node = node
        self.version = version
        self.advertisement = advertisement
        self.fingerprint = 0
        self.encoded = b""


class Directory:
    """The advertisements (node metadata) of all known members, with an index from each name to its nodes."""

    def __init__(self, orphans_max: int) -> None:
        self._publications: Layered[str, Publication] = Layered()
        self._nodes_by_name: Layered[str, tuple[str, ...]] = Layered()
        # The nodes whose advertisement has changed since the last query, with the names that the index has for them.
        self._unindexed: dict[str, tuple[str, ...]] = {}
        self._orphans: dict[str, Publication] = {}
        self._orphans_max = orphans_max
        self._size_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The total size of the advertisements of all known members."""
        return self._size_bytes

    @property
    def sizes(self) -> Mapping[str, int]:
        """Gauges by name: the total size of the advertisements, and the number buffered for unknown nodes."""
        return {"advertisements_bytes": self._size_bytes, "orphans": len(self._orphans)}

    def responsible(self, name: str) -> tuple[str, ...]:
        """Return the sorted ids of the nodes that advertise ``name``, including nodes that are down."""
        self._update_index()
        return self._nodes_by_name.get(name) or ()

    def names(self) -> tuple[str, ...]:
        """Return all names that any node advertises, sorted."""
        self._update_index()
        return tuple(sorted(self._nodes_by_name))

    def publication(self, node: str) -> Publication | None:
        """Return the newest known advertisement of ``node`` with its version, or None."""
        return self._publications.get(node)

    def version(self, node: str) -> Incarnation:
        """Return the version of the advertisement of ``node``, or ``NEVER`` if it has none."""
        held = self._publications.get(node)
        return held.version if held else NEVER

    def publish(self, publication: Publication) -> bool:
        """Store and index ``publication``. Return False, and change nothing, unless it is newer than the stored
        version.
        """
        node = publication.node
        held = self._publications.get(node)
        if held and publication.version <= held.version:
            return False
        self._publications[node] = publication
        self._size_bytes += publication.advertisement.size_bytes - (held.advertisement.size_bytes if held else 0)
        self._index_later(node, held)
        return True

    def forget(self, node: str) -> None:
        """Remove the advertisement of ``node`` and its entries in the name index."""
        held = self._publications.pop(node)
        if held:
            self._size_bytes -= held.advertisement.size_bytes
            self._index_later(node, held)
            self._update_index()

    def adopt(self, other: Directory) -> None:
        """Replace all advertisements with those of ``other``. They are shared, so ``other`` must not change."""
        other._update_index()
        self._unindexed = {}
        self._publications = Layered(other._publications.as_base())
        self._nodes_by_name = Layered(other._nodes_by_name.as_base())
        self._size_bytes = other._size_bytes

    def set_aside(self, publication: Publication) -> None:
        """Buffer an advertisement that arrived before its node is known. A full buffer drops its oldest entry."""
        held = self._orphans.pop(publication.node, None)
        if held and held.version > publication.version:
            publication = held
        elif not held and len(self._orphans) >= self._orphans_max:
            del self._orphans[next(iter(self._orphans))]
        self._orphans[publication.node] = publication

    def claim_orphan(self, node: str) -> Publication | None:
        """Remove and return the advertisement that was buffered while ``node`` was unknown, or None."""
        return self._orphans.pop(node, None)

    def _index_later(self, node: str, before: Publication | None) -> None:
        self._unindexed.setdefault(node, before.advertisement.names if before else ())

    def _update_index(self) -> None:
        if not self._unindexed:
            return
        for node, indexed in self._unindexed.items():
            held = self._publications.get(node)
            names = held.advertisement.names if held else ()
            if names != indexed:
                self._unlist(node, frozenset(indexed).difference(names))
                for name in sorted(frozenset(names).difference(indexed)):
                    self._nodes_by_name[name] = tuple(sorted((*(self._nodes_by_name.get(name) or ()), node)))
        self._unindexed = {}

    def _unlist(self, node: str, names: frozenset[str]) -> None:
        for name in sorted(names):
            left = tuple(other for other in self._nodes_by_name[name] if other != node)
            if left:
                self._nodes_by_name[name] = left
            else:
                self._nodes_by_name.pop(name)
