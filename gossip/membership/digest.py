"""A 64-bit digest of a node's membership state, from which a peer can tell which updates the node is missing.

The digest is the XOR of one fingerprint (hash) per record: each member's current state and each advertisement's current
version. A change XORs the digest with the fingerprints of the old and the new record. Two digests therefore differ by
the XOR of all changes that only one of the nodes has seen. Finding the recent changes that add up to that difference
means solving 64 linear equations over GF(2) with fewer unknowns. There is at most one solution, except with a
probability of 1 in 2^24.

To find older differences, two nodes compare one hash per bucket of node ids. A bucket of a large cluster has many
members, so it is divided into sub-buckets with short hashes. Sub-buckets are numbered after the buckets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from hashlib import blake2b
from struct import Struct
from typing import Final

from gossip.membership.directory import Publication
from gossip.membership.member import Member
from gossip.membership.messages import HASH_SIZE_BYTES

BUCKETS: Final = 64
SUB_BUCKETS: Final = 1024
LATEST_MAX: Final = 40
"""Number of recent changes searched for those a peer is missing. More find more, but also give more false matches."""

_HASHES_REMEMBERED_MAX: Final = 2048
_PER_BUCKET: Final = SUB_BUCKETS // BUCKETS
_SHORT_HASHES: Final = Struct(f">{SUB_BUCKETS}H")

Fact = Member | Publication


def id_starts(bucket: int) -> list[str]:
    """Return how the node ids of a bucket or sub-bucket can start. They are hashes, so they are spread evenly."""
    if bucket < BUCKETS:
        return [f"{start:02x}" for start in range(bucket, 16**2, BUCKETS)]
    return [f"{start:03x}" for start in range(bucket - BUCKETS, 16**3, SUB_BUCKETS)]


def fingerprint(fact: Fact | None) -> int:
    """Return a hash of the node id and version of a membership record, or 0 for None."""
    if fact is None:
        return 0
    # Cached: it is needed when the record is added and when it is removed, and simulated nodes share records.
    if isinstance(fact, Member):
        fact.fingerprint = fact.fingerprint or _hash(fact.node, *fact.incarnation, fact.status.rank)
    else:
        fact.fingerprint = fact.fingerprint or _hash(fact.node, *fact.version)
    return fact.fingerprint


# Cached: a new record is often replaced soon, and simulated nodes in one process hash the same records.
@lru_cache(_HASHES_REMEMBERED_MAX)
def _hash(*of: str | int) -> int:
    return int.from_bytes(blake2b(" ".join(map(str, of)).encode(), digest_size=HASH_SIZE_BYTES).digest(), "big")


class Changes:
    """A log of recent digest changes that finds the subset whose XOR equals a given value (Gaussian elimination)."""

    def __init__(self) -> None:
        self._latest: list[tuple[int, Fact]] = []
        # The basis, keyed by highest bit: an XOR of some changes, and a bit mask of their positions in the list.
        self._sums: dict[int, tuple[int, int]] = {}
        # Number of changes already in the basis. The others are added at the next query.
        self._summed = 0

    def add(self, change: int, after: Fact) -> None:
        """Record that an update XORed the digest with ``change`` and resulted in the record ``after``."""
        if len(self._latest) == LATEST_MAX:
            self._keep(self._latest[LATEST_MAX // 2 :])
        self._latest.append((change, after))

    def forget(self, node: str) -> None:
        """Remove all logged changes about ``node``."""
        if any(after.node == node for _, after in self._latest):
            self._keep([(change, after) for change, after in self._latest if after.node != node])

    def of_sum(self, total: int) -> list[Fact]:
        """Return the records of the changes whose XOR equals ``total``, oldest first. Empty if no subset does."""
        for place in range(self._summed, len(self._latest)):
            left, chosen = self._reduce(self._latest[place][0], 1 << place)
            if left:
                self._sums[left.bit_length()] = (left, chosen)
        self._summed = len(self._latest)
        left, chosen = self._reduce(total, 0)
        if left or not total:
            return []
        return [after for place, (_, after) in enumerate(self._latest) if chosen >> place & 1]

    def _keep(self, latest: list[tuple[int, Fact]]) -> None:
        self._latest, self._sums, self._summed = latest, {}, 0

    def _reduce(self, total: int, chosen: int) -> tuple[int, int]:
        """Reduce ``total`` by the basis. Return the remainder, and the bit mask ``chosen`` updated with the changes
        used.
        """
        while total:
            held = self._sums.get(total.bit_length())
            if held is None:
                break
            total ^= held[0]
            chosen ^= held[1]
        return total, chosen


class Digest:
    """A hash of a node's entire membership state, plus one hash per bucket of node ids, updated incrementally.

    It stores no records except the latest changes, so the caller passes in the old record with each change.
    """

    def __init__(self, known: Iterable[Fact] = ()) -> None:
        self._buckets = [0] * BUCKETS
        self._short_hashes = bytearray(_SHORT_HASHES.size)
        self._total = 0
        self._changes = Changes()
        for fact in known:
            self._add(fact.node, fingerprint(fact))

    @property
    def total(self) -> int:
        """The hash of the entire membership state. Two nodes have the same value if their states match, barring
        collisions.
        """
        return self._total

    @property
    def buckets(self) -> tuple[int, ...]:
        """The hashes of the membership state, one per bucket of node ids."""
        return tuple(self._buckets)

    @property
    def short_hashes(self) -> bytes:
        """Two bytes of the hash of each sub-bucket."""
        return bytes(self._short_hashes)

    def differing(self, buckets: Sequence[int], short_hashes: bytes) -> list[int]:
        """Return the sub-buckets in which a peer with these hashes differs, or whole buckets where they do not tell."""
        found: list[int] = []
        own = self._short_hashes
        is_divided = len(short_hashes) == len(own)
        mine, theirs = _SHORT_HASHES.unpack(own), _SHORT_HASHES.unpack(short_hashes if is_divided else own)
        for bucket in range(BUCKETS):
            if buckets[bucket] != self._buckets[bucket]:
                places = range(bucket * _PER_BUCKET, (bucket + 1) * _PER_BUCKET)
                found += [BUCKETS + place for place in places if mine[place] != theirs[place]] or [bucket]
        return found

    def change(self, node: str, before: Fact | None, after: Fact | None) -> None:
        """Update the digest after a record about ``node`` changed from ``before`` to ``after``. None means absent."""
        change = fingerprint(before) ^ fingerprint(after)
        self._add(node, change)
        if after is None:
            self._changes.forget(node)
        elif change:
            self._changes.add(change, after)

    def lacking(self, total: int) -> list[Fact]:
        """Return the updates that a peer with the digest ``total`` is missing, oldest first.

        They are found only if they are all recent and the peer has no update that this node lacks. A record that
        changed twice is returned in both versions.
        """
        return self._changes.of_sum(self._total ^ total)

    def copy_from(self, other: Digest) -> None:
        """Copy the hashes of ``other`` and clear the log of recent changes."""
        self._buckets = other._buckets.copy()
        self._short_hashes = other._short_hashes.copy()
        self._total = other._total
        self._changes = Changes()

    def _add(self, node: str, change: int) -> None:
        place = int(node[:3], 16) % SUB_BUCKETS
        self._buckets[place // _PER_BUCKET] ^= change
        self._short_hashes[2 * place] ^= change & 0xFF
        self._short_hashes[2 * place + 1] ^= change >> 8 & 0xFF
        self._total ^= change
