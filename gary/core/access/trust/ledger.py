"""The trust ledger: all CA rotations, expulsions, grants and receivers that the cluster's root CAs have signed.

Ledgers merge in any order, unless they have retirements that contradict each other. Nodes with the same statements
trust the same CAs, refuse the same expelled nodes and accept the same operators:

- Root CAs form a tree: each one except the first was announced by another. The *current* CA is the deepest one. Among
  several at the same depth the lowest key wins, so concurrent rotations merge without coordination.
- Every other CA stays trusted for a limited time. The limit is set by the rotation at which the path from the first CA
  to the current one leaves the path to that CA. By then, nodes have certificates from the current CA. A later
  urgent rotation shortens the limit to its own.
- A retirement *pins* the CA that signed it. A statement is then valid only if that CA or a successor signed it, or if
  the retirement lists it. Others are removed, whenever they arrived. That includes the retirement of a rival CA: owner
  and thief have the same old key, so a node can only keep the first one that it hears.
- A valid expulsion is final, regardless of its author. Two nodes that expel each other are both out.
- A revocation is final for what it names. If a retirement removes it, it still counts on this node.
- A removed receiver is erased, because its URL is a secret.
- A statement that only a newer Gary can read is stored and forwarded, but has no effect.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from gary.core.access.trust.expiries import Expiries
from gary.core.access.trust.ledger_entries import (
    BadStatement,
    Expulsion,
    KeyGrant,
    Receiver,
    Retirement,
    Revocable,
    Revocation,
    Root,
    Rotation,
    Signed,
    Statement,
    ban_id,
    grant_id,
    is_ban,
    read,
)
from gary.model.identity import NodeId

STATEMENTS_MAX = 4096
GRANTS_UNTIL, REMOVALS_UNTIL = 2000, 4032
"""A node signs grants, and then revocations and expulsions, only while the ledger has fewer entries than this.

So there is room to revoke every grant, and after that for rotations.
"""
UNSUPPORTED_MAX = 64
"""How many statements from unknown CAs may wait for the rotation that announces the CA. Anyone can forge these."""
DIGEST_SIZE_BYTES = 8


@dataclass(frozen=True, slots=True)
class Pin:
    """The CA ``root``, with the contents of all parts of its ``Retirement``."""

    root: bytes
    kept: frozenset[bytes]
    members: frozenset[NodeId]
    key_holders: frozenset[NodeId]


class Ledger:
    """The signed statements that define which CAs, nodes and operators a cluster trusts.

    ``cluster`` is the cluster id, ``founding`` its first root CA, and ``known`` the encoded statements to start with.
    For ``issuer``, see ``merge``. Raises ``BadStatement``.
    """

    def __init__(self, cluster: bytes, founding: Root, known: Iterable[bytes] = (), issuer: bytes = b"") -> None:
        self.cluster = cluster
        self.founding = founding
        self.pin: Pin | None = None
        self._by_id: dict[bytes, Signed] = {}
        self._removed_revocations: dict[bytes, Signed] = {}
        self._parents: dict[bytes, tuple[Signed, Rotation]] = {}
        self._held_back: dict[bytes, Signed] = {}
        self._digest: int | None = None
        self._expulsions: dict[NodeId, list[Expulsion]] | None = None
        self._operators: dict[bytes, list[KeyGrant]] | None = None
        self.banned: frozenset[bytes] = frozenset()
        """The keys that are revoked everywhere."""
        self.merge([read(raw, cluster) for raw in known], issuer)

    # Adding statements

    def news(self, raw: bytes) -> Signed | None:
        """Verify and return the statement in ``raw``, or None if it is already in the ledger or its CA is unknown.

        The caller must save it to disk before ``take`` adds it. A statement from an unknown CA is held back until that
        CA is announced. Raises ``BadStatement`` if it is invalid, its CA is retired, or the ledger is full.
        """
        signed = read(raw, self.cluster)
        if signed.id in self._by_id:
            return None
        if len(self._by_id) >= STATEMENTS_MAX:
            raise BadStatement(f"the cluster's trust ledger is full: it has {STATEMENTS_MAX} entries")
        if self.knows(signed.signer):
            if not self._is_valid(signed):
                raise BadStatement("the ledger statement is signed by a retired CA")
            return signed
        self._held_back[signed.id] = signed
        if len(self._held_back) > UNSUPPORTED_MAX:
            del self._held_back[next(iter(self._held_back))]
        return None

    def take(self, signed: Signed) -> bool:
        """Add a verified statement to the ledger, and return whether it was new and is still valid."""
        if signed.id in self._by_id:
            return False
        if (
            isinstance(signed.statement, Rotation | Retirement)
            or is_ban(signed.statement)
            or not self._is_valid(signed)
        ):
            self.merge([signed])
        else:
            self._by_id[signed.id] = signed
            self._digest = self._expulsions = self._operators = None
        return signed.id in self._by_id

    def merge(self, statements: Iterable[Signed], issuer: bytes = b"") -> None:
        """Add verified statements in any order, pin the CAs of complete retirements, and remove what is not valid.

        Of two rival retirements, the one wins that leads to the CA ``issuer``, which signed this node's certificate.
        """
        self._rebuild([*self._by_id.values(), *statements])
        while pins := self._next_pins():
            line = self._lineage(issuer)
            self.pin = min(pins, key=lambda pin: (pin.root not in line, len(self._lineage(pin.root)), pin.root))
            self._rebuild(list(self._by_id.values()))

    def _rebuild(self, statements: Sequence[Signed]) -> None:
        """Replace the contents with the valid ones of ``statements``. Each rotation precedes those of its new CA."""
        by_signer: dict[bytes, list[Signed]] = {}
        for signed in statements:
            by_signer.setdefault(signed.signer, []).append(signed)
        self._by_id, self._parents, signers = {}, {}, [self.founding.public]
        while signers:
            for signed in filter(self._is_valid, by_signer.get(signers.pop(), ())):
                self._by_id[signed.id] = signed
                if isinstance(signed.statement, Rotation) and not self.knows(new := signed.statement.root.public):
                    self._parents[new] = (signed, signed.statement)
                    signers.append(new)
        for signed in statements:
            if isinstance(signed.statement, Revocation) and signed.id not in self._by_id:
                self._removed_revocations[signed.id] = signed
        self.banned = frozenset(each.statement.operator for each in self.stored.values() if is_ban(each.statement))
        self._digest = self._expulsions = self._operators = None

    def is_removed_receiver(self, signed: Signed) -> bool:
        return isinstance(signed.statement, Receiver) and grant_id(signed.statement) in _revoked(self._by_id.values())

    def erase_removed_receivers(self) -> bool:
        """Return whether there were any."""
        if removed := [id for id, signed in self._by_id.items() if self.is_removed_receiver(signed)]:
            self._by_id, self._digest = {id: each for id, each in self._by_id.items() if id not in removed}, None
        return bool(removed)

    def _next_pins(self) -> list[Pin]:
        """Return the complete retirements of the CAs that succeed the pinned one."""
        by_signer: dict[bytes, list[Retirement]] = {}
        pinned = self.founding.public if self.pin is None else self.pin.root
        for signed in self._by_id.values():
            if isinstance(signed.statement, Retirement) and pinned in self._lineage(signed.signer)[:-1]:
                by_signer.setdefault(signed.signer, []).append(signed.statement)
        return [
            Pin(
                root,
                frozenset(id for each in parts for id in each.kept),
                frozenset(node for each in parts for node in each.members),
                frozenset(node for each in parts for node in each.key_holders),
            )
            for root, parts in by_signer.items()
            if len({each.part for each in parts}) == max(each.parts for each in parts)
        ]

    def _is_valid(self, signed: Signed) -> bool:
        return self.may_sign(signed.signer) or (self.pin is not None and signed.id in self.pin.kept)

    def ready(self) -> list[bytes]:
        """Remove and return the held-back statements whose signing CA has since become known."""
        ready = [signed for signed in self._held_back.values() if self.knows(signed.signer)]
        for signed in ready:
            del self._held_back[signed.id]
        return [signed.raw for signed in ready]

    # Comparing

    @property
    def digest(self) -> int:
        """A hash of all statements, for checking whether two nodes have the same ledger. It is 0 for a new, empty
        ledger.
        """
        if self._digest is None:
            hashed = hashlib.sha256(b"".join(sorted(self._by_id))).digest()
            self._digest = int.from_bytes(hashed[:DIGEST_SIZE_BYTES], "big") if self._by_id else 0
        return self._digest

    @property
    def ids(self) -> tuple[bytes, ...]:
        return tuple(sorted(self._by_id))

    def without(self, ids: Iterable[bytes]) -> list[bytes]:
        """Return all encoded statements except those whose id is in ``ids``, each after the rotation to its CA."""
        known = set(ids)
        return [signed.raw for id, signed in self._by_id.items() if id not in known]

    @property
    def statements(self) -> list[Signed]:
        return list(self._by_id.values())

    @property
    def stored(self) -> Mapping[bytes, Signed]:
        """What belongs on disk, by id: all statements, and the revocations that a retirement has removed."""
        return self._by_id | self._removed_revocations

    # Queries

    @property
    def present(self) -> Root:
        """The current root CA, which signs new certificates and statements."""
        return self._roots()[min(self._roots(), key=lambda public: (-len(self._lineage(public)), public))]

    def may_sign(self, public: bytes) -> bool:
        """Whether ``public`` is the key of a root CA of this cluster that is not retired."""
        return self.knows(public) and (self.pin is None or self.pin.root in self._lineage(public))

    def has_room_for(self, statement: Statement, count: int = 1) -> bool:
        """Whether this node may sign ``count`` statements of this kind; see ``GRANTS_UNTIL``."""
        limit = STATEMENTS_MAX if isinstance(statement, Rotation) else REMOVALS_UNTIL
        is_grant = isinstance(statement, Revocable)
        return len(self._by_id) + count <= (GRANTS_UNTIL if is_grant else limit)

    def trusted(self, wall_s: float, expiries: Expiries | None = None) -> tuple[Root, ...]:
        """Return the root CAs that are trusted at the Unix time ``wall_s``, with the current one first."""
        return (self.present, *(self._roots()[public] for public in self.overlaps(wall_s, expiries or Expiries())))

    def overlaps(self, wall_s: float, expiries: Expiries) -> dict[bytes, int]:
        """Return the previous root CAs that are still trusted, each with the Unix time at which that ends."""
        return {
            public: min(limits_s)
            for public in sorted(self._roots().keys() - {self.present.public})
            for limits_s in [self._limits_s(public)]
            if not any(expiries.has_passed(each, wall_s) for each in limits_s)
        }

    def until_s(self) -> tuple[float, ...]:
        """Return the sorted Unix times at which the previous root CAs stop being trusted."""
        return tuple(sorted(min(self._limits_s(public)) for public in self._roots() if public != self.present.public))

    @property
    def rotations(self) -> list[Rotation]:
        return [rotation for _, rotation in self._parents.values()]

    def rotation(self, public: bytes) -> Rotation | None:
        """Return the rotation that introduced the CA with this public key, or None for the first or an unknown CA."""
        found = self._parents.get(public)
        return None if found is None else found[1]

    def predecessor(self, public: bytes) -> bytes:
        """Return the public key of the CA that the given CA replaced, or empty bytes for the cluster's first CA."""
        found = self._parents.get(public)
        return b"" if found is None else found[0].signer

    def entitling_roots(self, node: NodeId) -> tuple[bytes, ...]:
        """Return the previous CAs whose private key entitles ``node`` to receive the current CA key, newest first.

        A node that was down during several rotations has an older key, which also counts. It does not count if a later
        previous CA was introduced by an urgent rotation, because the older key may then be stolen. A retired key
        counts only for the key holders that the retirement lists.
        """
        line = self._lineage(self.present.public)
        oldest = len(line) - 2
        while oldest > 0 and not self._parents[line[oldest]][1].is_urgent:
            oldest -= 1
        others = {public: self._lineage(public) for public in self._roots() if public != line[-1]}
        known = [public for public, other in others.items() if oldest >= 0 and line[oldest] in other]
        if self.pin is not None and node not in self.pin.key_holders:
            known = [public for public in known if self.may_sign(public)]
        return tuple(sorted(known, key=lambda public: (-len(others[public]), public)))

    @property
    def expulsions(self) -> Mapping[NodeId, Sequence[Expulsion]]:
        """The nodes that are banned from the cluster, each with all statements that expel it."""
        if self._expulsions is None:
            self._expulsions = {}
            for _, signed in sorted(self._by_id.items()):
                if isinstance(signed.statement, Expulsion):
                    self._expulsions.setdefault(signed.statement.node, []).append(signed.statement)
        return self._expulsions

    @property
    def operators(self) -> Mapping[bytes, Sequence[KeyGrant]]:
        """The admissions and grants of each key that are not revoked. They may have expired."""
        if self._operators is None:
            statements = [signed.statement for _, signed in sorted(self._by_id.items())]
            revoked = _revoked(self.stored.values())
            self._operators = {}
            for each in dict.fromkeys(statements):
                if isinstance(each, KeyGrant) and grant_id(each) not in revoked:
                    self._operators.setdefault(each.operator, []).append(each)
            self._operators = {key: grants for key, grants in self._operators.items() if key not in self.banned}
        return self._operators

    def receivers(self) -> dict[str, Receiver]:
        """Return the receivers of notifications that are not removed, by their ``grant_id`` in hex."""
        statements = (signed.statement for signed in self._by_id.values())
        found = {grant_id(each): each for each in statements if isinstance(each, Receiver)}
        return {id.hex(): found[id] for id in sorted(found.keys() - _revoked(self.stored.values()))} if found else {}

    def revocations_to_repeat(self) -> list[Revocation]:
        """Return the removed revocations that other nodes need, because they name a grant that is valid there."""
        if not self._removed_revocations:
            return []
        statements = (signed.statement for signed in self._by_id.values())
        valid = {grant_id(each) for each in statements if isinstance(each, Revocable)} | set(map(ban_id, self.banned))
        valid -= _revoked(self._by_id.values())
        needed = []
        for signed in self._removed_revocations.values():
            if isinstance(signed.statement, Revocation) and valid.intersection(signed.statement.grants):
                valid -= set(signed.statement.grants)
                needed.append(signed.statement)
        return needed

    def proof_of_expulsion(self, node: NodeId) -> list[bytes]:
        """Return the signed statements that prove to ``node`` that it was expelled, or none if it was not.

        The node may have missed CA rotations, so those that lead to the signing CA come first, in order. The expulsion
        is last.
        """
        candidates = [
            (self._lineage(signed.signer), signed.raw)
            for signed in self._by_id.values()
            if isinstance(signed.statement, Expulsion) and signed.statement.node == node
        ]
        if not candidates:
            return []
        line, raw = min(candidates, key=lambda candidate: (len(candidate[0]), candidate[1]))
        return [*(self._parents[public][0].raw for public in line[1:]), raw]

    def opponents(self, node: NodeId) -> tuple[NodeId, ...]:
        """Return the nodes that expelled ``node`` and were also expelled by it."""
        against = {statement.by for statement in self.expulsions.get(node, ())}
        return tuple(
            sorted(
                other
                for other, statements in self.expulsions.items()
                if other in against and any(statement.by == node for statement in statements)
            )
        )

    def knows(self, public: bytes) -> bool:
        """Whether ``public`` is the key of a current or previous root CA of this cluster."""
        return public == self.founding.public or public in self._parents

    def _roots(self) -> dict[bytes, Root]:
        return {self.founding.public: self.founding} | {new: named[1].root for new, named in self._parents.items()}

    def _lineage(self, public: bytes) -> list[bytes]:
        """Return the public keys of the chain of CAs from the cluster's first CA to ``public``."""
        line = [public]
        while line[-1] in self._parents:
            line.append(self._parents[line[-1]][0].signer)
        return line[::-1]

    def _limits_s(self, public: bytes) -> list[int]:
        """Return the Unix times of which each ends the trust in the previous root CA ``public``."""
        line, other = self._lineage(self.present.public), self._lineage(public)
        shared = sum(mine == theirs for mine, theirs in zip(line, other, strict=False))
        first, *later = (self._parents[new][1] for new in line[shared:])
        return [first.until_s, *(rotation.until_s for rotation in later if rotation.is_urgent)]


def _revoked(statements: Iterable[Signed]) -> set[bytes]:
    """Return the IDs of the grants that ``statements`` revoke."""
    return {id for signed in statements if isinstance(signed.statement, Revocation) for id in signed.statement.grants}
