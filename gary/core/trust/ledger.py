"""The trust ledger: all CA rotations, node expulsions and operator grants that the cluster's root CAs have signed.

It is a grow-only set, so ledgers merge in any order. Nodes with the same statements trust the same CAs, refuse the same
expelled nodes and accept the same operators:

- Root CAs form a tree: each one except the first was announced by another. The *current* CA is the deepest one. Among
  several at the same depth the lowest key wins, so concurrent rotations merge without coordination.
- Every other CA stays trusted for a limited time. The limit is set by the rotation at which the path from the first CA
  to the current one leaves the path to that CA. By then, nodes have certificates from the current CA.
- An expulsion is final, regardless of other statements and of its author. Two nodes that expel each other are both out.
- A revocation is final for the grants that it names.
- A statement that only a newer Gary can read is stored and forwarded, but has no effect.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence

from gary.core.trust.ledger_entries import (
    BadStatement,
    ClusterGrant,
    Expulsion,
    OperatorAdmission,
    Revocation,
    Root,
    Rotation,
    Signed,
    grant_id,
    read,
)
from gary.identity import NodeId

STATEMENTS_MAX = 4096
UNSUPPORTED_MAX = 64
"""How many statements from unknown CAs may wait for the rotation that announces the CA. Anyone can forge these."""
DIGEST_SIZE_BYTES = 8


class Ledger:
    """The signed statements that define which CAs, nodes and operators a cluster trusts.

    ``cluster`` is the cluster id, ``founding`` its first root CA, and ``known`` the encoded statements to start with.
    """

    def __init__(self, cluster: bytes, founding: Root, known: Iterable[bytes] = ()) -> None:
        self.cluster = cluster
        self.founding = founding
        self._by_id: dict[bytes, Signed] = {}
        self._parents: dict[bytes, tuple[Signed, Rotation]] = {}
        self._held_back: dict[bytes, Signed] = {}
        self._digest: int | None = 0
        self._expulsions: dict[NodeId, list[Expulsion]] | None = None
        self._operators: dict[bytes, list[OperatorAdmission | ClusterGrant]] | None = None
        for raw in known:
            self.hear(raw)

    # Adding statements

    def news(self, raw: bytes) -> Signed | None:
        """Verify and return the statement in ``raw``, or None if it is already in the ledger or its CA is unknown.

        The caller must save it to disk before ``take`` adds it. A statement from an unknown CA is held back until that
        CA is announced. Raises ``BadStatement`` if it is invalid or the ledger is full.
        """
        signed = read(raw, self.cluster)
        if signed.id in self._by_id:
            return None
        if len(self._by_id) >= STATEMENTS_MAX:
            raise BadStatement(f"the cluster's trust ledger is full: it has {STATEMENTS_MAX} entries")
        if self.knows(signed.signer):
            return signed
        self._held_back[signed.id] = signed
        if len(self._held_back) > UNSUPPORTED_MAX:
            del self._held_back[next(iter(self._held_back))]
        return None

    def take(self, signed: Signed) -> bool:
        """Add a verified statement to the ledger, and return whether it was new."""
        is_new = signed.id not in self._by_id
        self._by_id[signed.id] = signed
        if is_new and isinstance(signed.statement, Rotation):
            new = signed.statement.root.public
            if not self.knows(new):
                self._parents[new] = (signed, signed.statement)
        self._digest = self._expulsions = self._operators = None
        return is_new

    def ready(self) -> list[bytes]:
        """Remove and return the held-back statements whose signing CA has since become known."""
        ready = [signed for signed in self._held_back.values() if self.knows(signed.signer)]
        for signed in ready:
            del self._held_back[signed.id]
        return [signed.raw for signed in ready]

    def hear(self, raw: bytes) -> None:
        """Verify and add a statement, and any that were held back until it arrived. Raises ``BadStatement``."""
        pending = [raw]
        while pending:
            signed = self.news(pending.pop())
            if signed is not None:
                self.take(signed)
                pending += self.ready()

    # Comparing

    @property
    def digest(self) -> int:
        """A hash of all statements, for checking whether two nodes have the same ledger. It is 0 for a new, empty
        ledger.
        """
        if self._digest is None:
            hashed = hashlib.sha256(b"".join(sorted(self._by_id))).digest()
            self._digest = int.from_bytes(hashed[:DIGEST_SIZE_BYTES], "big")
        return self._digest

    @property
    def ids(self) -> tuple[bytes, ...]:
        return tuple(sorted(self._by_id))

    def without(self, ids: Iterable[bytes]) -> list[bytes]:
        """Return all encoded statements except those whose id is in ``ids``."""
        known = set(ids)
        return [signed.raw for id, signed in sorted(self._by_id.items()) if id not in known]

    @property
    def raws(self) -> list[bytes]:
        return self.without(())

    def items(self) -> list[tuple[bytes, bytes]]:
        """Return the id and the encoded bytes of every statement."""
        return [(id, signed.raw) for id, signed in sorted(self._by_id.items())]

    # Queries

    @property
    def present(self) -> Root:
        """The current root CA, which signs new certificates and statements."""
        return self._roots()[min(self._roots(), key=lambda public: (-len(self._lineage(public)), public))]

    def trusted(self, wall_s: float) -> tuple[Root, ...]:
        """Return the root CAs that are trusted at the Unix time ``wall_s``, with the current one first."""
        present = self.present
        others = sorted(public for public in self._roots() if public != present.public)
        return (present, *(self._roots()[public] for public in others if wall_s < self._until_s(public)))

    def until_s(self) -> tuple[float, ...]:
        """Return the sorted Unix times at which the previous root CAs stop being trusted."""
        return tuple(sorted(self._until_s(public) for public in self._roots() if public != self.present.public))

    def rotation(self, public: bytes) -> Rotation | None:
        """Return the rotation that introduced the CA with this public key, or None for the first or an unknown CA."""
        found = self._parents.get(public)
        return None if found is None else found[1]

    def predecessor(self, public: bytes) -> bytes:
        """Return the public key of the CA that the given CA replaced, or empty bytes for the cluster's first CA."""
        found = self._parents.get(public)
        return b"" if found is None else found[0].signer

    def entitling_roots(self) -> tuple[bytes, ...]:
        """Return the previous CAs whose private key entitles a node to receive the current CA key, newest first.

        A node that was down during several rotations has an older key, which also counts. It does not count if a later
        previous CA was introduced by an urgent rotation, because the older key may then be stolen.
        """
        line = self._lineage(self.present.public)
        oldest = len(line) - 2
        while oldest > 0 and not self._parents[line[oldest]][1].is_urgent:
            oldest -= 1
        others = {public: self._lineage(public) for public in self._roots() if public != line[-1]}
        known = [public for public, other in others.items() if oldest >= 0 and line[oldest] in other]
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
    def operators(self) -> Mapping[bytes, Sequence[OperatorAdmission | ClusterGrant]]:
        """The admissions and grants of each key that are not revoked. They may have expired."""
        if self._operators is None:
            statements = [signed.statement for _, signed in sorted(self._by_id.items())]
            revoked = {id for each in statements if isinstance(each, Revocation) for id in each.grants}
            self._operators = {}
            for each in dict.fromkeys(statements):
                if isinstance(each, OperatorAdmission | ClusterGrant) and grant_id(each) not in revoked:
                    self._operators.setdefault(each.operator, []).append(each)
        return self._operators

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

    def _until_s(self, public: bytes) -> float:
        """Return the Unix time until which the previous root CA ``public`` is trusted."""
        line, other = self._lineage(self.present.public), self._lineage(public)
        shared = sum(mine == theirs for mine, theirs in zip(line, other, strict=False))
        rotation = self._parents[line[shared]][1]
        return rotation.until_s
