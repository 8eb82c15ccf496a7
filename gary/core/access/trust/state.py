"""This node's trust state: its trust ledger, its TLS certificate, and the CA keys that it holds. No IO.

Methods change the state and return the disk writes that save the change. All of it is stored in the table ``trust``;
see ``gary.core.storage.stored_records``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import msgpack

from gary.core.access.trust.expiries import Expiries
from gary.core.access.trust.join_request import Approval
from gary.core.access.trust.keys import BadSeal, KeyPair, node_id_of
from gary.core.access.trust.ledger import Ledger
from gary.core.access.trust.ledger_entries import BadStatement, Root, Signed, Statement, read, root_name, sign
from gary.core.io.certificate_requests import CaCreated, CreateCa
from gary.core.storage.stored_records import (
    drop_root_secret,
    drop_statement,
    drop_trust_state,
    put_root,
    put_root_secret,
    put_statement,
    put_tls,
    read_final_expiries,
    read_root,
    read_root_secrets,
    read_statements,
    read_tls,
    unpack,
)
from gary.model.errors import GaryError
from gary.model.identity import NodeId
from gary.storage.base import Write
from gossip.transport import Credentials

UNNAMED_MAX = 8
"""How many keys of unannounced CAs are kept. Some of those CAs will never be announced."""


class InvalidTrustState(GaryError):
    """The certificates and keys on this node's disk are unreadable or inconsistent."""


@dataclass(frozen=True, slots=True)
class Tls:
    """This node's TLS certificate and private key, both in PEM.

    ``issuer`` is the public key of the signing CA. ``made_s`` is the creation time, as Unix time on this node.
    """

    key: str = field(repr=False)
    certificate: str
    issuer: bytes
    made_s: int


@dataclass(frozen=True, slots=True)
class RootSecret:
    """The private keys of a root CA. ``seed`` signs ledger statements, and ``tls_key`` (PEM) signs certificates."""

    seed: bytes = field(repr=False)
    tls_key: str = field(repr=False)

    @property
    def key(self) -> KeyPair:
        return KeyPair(self.seed)

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb([self.seed, self.tls_key])
        return packed

    @staticmethod
    def decode(data: bytes) -> RootSecret:
        """Decode a CA's private keys from the output of ``encode``. Raises ``ValueError``."""
        match unpack(data):
            case [bytes(seed), str(tls_key), *_] if len(seed) == 32:
                return RootSecret(seed, tls_key)
        raise ValueError("invalid CA key: expected a 32-byte seed and a TLS key")


def found(seed: bytes, node: NodeId) -> CreateCa:
    """Return the request that creates the root CA of a new single-node cluster. ``seed`` is 32 random bytes."""
    return CreateCa(root_name(KeyPair(seed).public), node)


def founding_writes(seed: bytes, founded: CaCreated, wall_s: float) -> list[Write]:
    """Return the disk writes that save a new cluster's CA and this node's certificate. ``wall_s`` is Unix time."""
    public = KeyPair(seed).public
    return [
        put_root(public, founded.root_certificate),
        put_tls(founded.tls_key, founded.certificate, public, int(wall_s)),
        put_root_secret(public, RootSecret(seed, founded.root_key).encode()),
    ]


class TrustState:
    """This node's trust ledger, certificate and CA keys, loaded from the table ``trust``.

    Raises ``InvalidTrustState`` if the records are unreadable.
    """

    def __init__(self, key: KeyPair, cluster: bytes, records: Mapping[str, bytes]) -> None:
        self.is_moving = False
        """Whether this node has left its cluster, or is joining one and has not saved that yet. Ledger sync pauses."""
        self._key = key
        try:
            founding, self.tls = Root(*read_root(records)), Tls(*read_tls(records))
            self._secrets = {root: RootSecret.decode(raw) for root, raw in read_root_secrets(records)}
        except ValueError as error:
            raise InvalidTrustState(f"cannot read the node's certificates and keys from disk: {error!r}") from error
        self.ledger = Ledger(cluster, founding)
        self.expiries = Expiries(read_final_expiries(records))
        self._unwritten: set[bytes] = set()
        self._unreadable: list[bytes] = []
        statements = []
        for id, raw in read_statements(records):
            try:
                statements.append(read(raw, cluster))
            except BadStatement:
                self._unreadable.append(id)
        self.ledger.merge(statements, self.tls.issuer)
        self._written = {signed.id for signed in statements}

    # Queries

    @property
    def vouches(self) -> bool:
        """Whether this node holds the current CA key, and so can admit nodes and sign ledger statements."""
        return self.ledger.present.public in self._secrets

    def secret(self, root: bytes) -> RootSecret | None:
        return self._secrets.get(root)

    @property
    def current_ca_key(self) -> RootSecret | None:
        return self._secrets.get(self.ledger.present.public)

    @property
    def previous_ca_key(self) -> RootSecret | None:
        """The key of a previous CA with which this node can prove that it is entitled to the current CA key, if any."""
        roots = self.ledger.entitling_roots(node_id_of(self._key.public))
        return next((self._secrets[root] for root in roots if root in self._secrets), None)

    @property
    def lacks_secret(self) -> bool:
        """Whether this node neither holds the CA key nor is entitled to it. Only a new invitation can change that."""
        return not self.vouches and self.previous_ca_key is None

    @property
    def is_certified(self) -> bool:
        """Whether this node's certificate was issued by the current root CA."""
        return self.tls.issuer == self.ledger.present.public

    def credentials(self, wall_s: float) -> Credentials:
        """Return this node's TLS certificate and key, with the CAs that are trusted at the Unix time ``wall_s``."""
        roots = tuple(root.certificate for root in self.ledger.trusted(wall_s, self.expiries))
        return Credentials(self.tls.certificate, self.tls.key, roots, ignores_dates=True)

    def overlaps_until_s(self, wall_s: float) -> list[int]:
        """Return the sorted Unix times after ``wall_s`` at which a previous CA that is still trusted ends."""
        return sorted(until_s for until_s in self.ledger.overlaps(wall_s, self.expiries).values() if until_s > wall_s)

    def chain(self, root: bytes, certificate: str) -> str:
        """Append cross-signed CA certificates to ``certificate``, for peers that know only CAs older than ``root``."""
        chain = [certificate]
        while (rotation := self.ledger.rotation(root)) is not None:
            chain.append(rotation.cross_certificate)
            root = self.ledger.predecessor(root)
        return "".join(chain)

    # Changes

    def drop_unreadable(self) -> list[Write]:
        """Return the disk writes that delete unreadable ledger statements. Other nodes will send them again."""
        unreadable, self._unreadable = self._unreadable, []
        return [drop_statement(id) for id in unreadable]

    def drop_invalid(self) -> list[Write]:
        """Return the disk writes that delete the statements that the ledger has removed."""
        invalid = self._written - self.ledger.stored.keys()
        self._written -= invalid
        return [drop_statement(id) for id in sorted(invalid)]

    def sign(self, statement: Statement) -> Signed:
        """Sign ``statement`` with the current CA key, which this node must hold."""
        secret = self.current_ca_key
        assert secret is not None, "signing a ledger statement requires the CA key"
        return sign(statement, secret.key, self.ledger.cluster)

    def news(self, raw: bytes) -> Signed | None:
        """Return the statement in ``raw``, unless it is in the ledger or being saved. Raises ``BadStatement``."""
        signed = self.ledger.news(raw)
        return None if signed is None or signed.id in self._unwritten else signed

    def save_statement(self, signed: Signed) -> Write:
        """Return the disk write that saves a ledger statement. Call ``take`` once it has completed."""
        self._unwritten.add(signed.id)
        return put_statement(signed.id, signed.raw)

    def take(self, signed: Signed, cluster: bytes) -> bool:
        """Add a saved statement to the ledger, unless this node has left ``cluster``. Return whether it was new."""
        self._unwritten.discard(signed.id)
        self._written.add(signed.id)
        return cluster == self.ledger.cluster and self.ledger.take(signed)

    def store_ca_key(self, root: bytes, secret: RootSecret) -> list[Write]:
        """Store the private key of the CA ``root``, and evict the oldest keys of CAs that were never announced."""
        self._secrets[root] = secret
        unnamed = [held for held in self._secrets if held != root and not self.ledger.knows(held)]
        gone = unnamed[:-UNNAMED_MAX]
        for held in gone:
            del self._secrets[held]
        return [put_root_secret(root, secret.encode()), *map(drop_root_secret, gone)]

    def set_tls(self, tls: Tls) -> Write:
        """Replace this node's TLS certificate, and return the disk write that saves it."""
        self.tls = tls
        return put_tls(tls.key, tls.certificate, tls.issuer, tls.made_s)

    def renew(self, tls_key: str, approval: Approval, wall_s: float) -> list[Write]:
        """Store the renewed certificate in ``approval``, and the CA key if it is included. Raises ``BadStatement``."""
        secret = self._decrypt_ca_key(approval)
        writes = [self.set_tls(Tls(tls_key, approval.certificate, approval.issuer, int(wall_s)))]
        return writes if secret is None else [*writes, *self.store_ca_key(approval.issuer, secret)]

    def join(self, tls_key: str, approval: Approval, wall_s: float) -> list[Write]:
        """Adopt the certificate and ledger of the cluster that admitted this node, which may be its current cluster.

        ``tls_key`` is the certified key. Returns the disk writes. If the approval is inconsistent, raises
        ``BadStatement`` and changes nothing. The retirement in ``approval`` wins over a rival that this node has.
        """
        ledger = Ledger(approval.cluster, approval.founding, approval.statements, approval.issuer)
        is_known = approval.issuer in {root.public for root in ledger.trusted(0.0)}
        secret = self._decrypt_ca_key(approval)
        if not is_known:
            raise BadStatement("the certificate was issued by a CA that the cluster does not trust")
        tls = Tls(tls_key, approval.certificate, approval.issuer, int(wall_s))
        is_same = (ledger.cluster, ledger.founding) == (self.ledger.cluster, self.ledger.founding)
        writes = [] if is_same else self._forget()
        ledger.merge(self.ledger.stored.values() if is_same else ())
        self.ledger, self.is_moving = ledger, True
        writes += [put_root(ledger.founding.public, ledger.founding.certificate), self.set_tls(tls)]
        writes += [*self.drop_invalid(), *(put_statement(id, signed.raw) for id, signed in ledger.stored.items())]
        self._written = set(ledger.stored)
        if secret is not None:
            writes += self.store_ca_key(approval.issuer, secret)
        return writes

    def joined(self) -> None:
        """Mark joining the cluster as complete, once the writes returned by ``join`` are on disk."""
        self.is_moving = False

    def leave(self) -> list[Write]:
        """Return the disk writes that delete the certificates and keys, so the next start creates a new cluster."""
        self.is_moving = True
        return [*self._forget(), *drop_trust_state()]

    def _decrypt_ca_key(self, approval: Approval) -> RootSecret | None:
        """Decrypt and return the CA key in ``approval``, or None if it has none."""
        if not approval.root_secret:
            return None
        try:
            secret = RootSecret.decode(self._key.open(approval.root_secret))
        except (BadSeal, ValueError) as error:
            raise BadStatement(f"cannot read the received CA key: {error}") from error
        if secret.key.public != approval.issuer:
            raise BadStatement("the received CA key does not belong to the CA that issued the certificate")
        return secret

    def _forget(self) -> list[Write]:
        """Forget all CA keys, and return the disk writes that delete them and the ledger's statements."""
        secrets, self._secrets = self._secrets, {}
        statements, self._written = sorted(self._written | self._unwritten), set()
        return [*map(drop_root_secret, sorted(secrets)), *map(drop_statement, statements)]
