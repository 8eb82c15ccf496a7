"""This node's standing in its cluster: its ledger, the certificate that it shows, and the roots' secrets that it has.

Pure: methods change it and return the writes that make the change durable. The table ``trust`` on disk has all of it;
see ``gary.core.records``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import msgpack

from gary.core.certificate_requests import CaCreated, CreateCa
from gary.core.records import (
    drop_root_secret,
    drop_standing,
    drop_statement,
    put_root,
    put_root_secret,
    put_statement,
    put_tls,
    read_root,
    read_root_secrets,
    read_statements,
    read_tls,
    unpack,
)
from gary.core.trust.join_request import Approval
from gary.core.trust.keys import BadSeal, KeyPair
from gary.core.trust.ledger import Ledger
from gary.core.trust.statements import BadStatement, Root, Signed, Statement, root_name, sign
from gary.errors import GaryError
from gary.identity import NodeId
from gary.storage.base import Write
from gossip.transport import Credentials

UNNAMED_MAX = 8
"""How many secrets are kept of roots that no statement has named yet: some never will be."""


class InvalidTrustState(GaryError):
    """The world failed: what the disk says of this node's standing cannot be read or does not fit together."""


@dataclass(frozen=True, slots=True)
class Tls:
    """The certificate that this node shows its peers, and its key; both PEM. ``issuer``: the public key of the root
    that signed it. ``made_s``: when, in seconds since 1970 by this node's clock.
    """

    key: str = field(repr=False)
    certificate: str
    issuer: bytes
    made_s: int


@dataclass(frozen=True, slots=True)
class RootSecret:
    """The secret half of a root. ``seed`` signs statements, ``tls_key`` (PEM) signs certificates."""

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
        """The inverse of ``encode``; raises ``ValueError``."""
        match unpack(data):
            case [bytes(seed), str(tls_key), *_] if len(seed) == 32:
                return RootSecret(seed, tls_key)
        raise ValueError("not a root's secret")


def found(seed: bytes, node: NodeId) -> CreateCa:
    """The question to the notary that makes ``node`` a cluster of one. ``seed``: 32 random bytes for its root."""
    return CreateCa(root_name(KeyPair(seed).public), node)


def founding_writes(seed: bytes, founded: CaCreated, wall_s: float) -> list[Write]:
    """What makes that cluster durable, at ``wall_s`` (seconds since 1970)."""
    public = KeyPair(seed).public
    return [
        put_root(public, founded.root_certificate),
        put_tls(founded.tls_key, founded.certificate, public, int(wall_s)),
        put_root_secret(public, RootSecret(seed, founded.root_key).encode()),
    ]


class TrustState:
    """``records``: the table ``trust``. Raises ``InvalidTrustState``."""

    def __init__(self, key: KeyPair, cluster: bytes, records: Mapping[str, bytes]) -> None:
        self._key = key
        self._is_moving = False
        try:
            founding, self.tls = Root(*read_root(records)), Tls(*read_tls(records))
            self._secrets = {root: RootSecret.decode(raw) for root, raw in read_root_secrets(records)}
        except ValueError as error:
            raise InvalidTrustState(f"the node's standing on the disk cannot be read: {error!r}") from error
        self.ledger = Ledger(cluster, founding)
        self._unwritten: set[bytes] = set()
        self._unreadable: list[bytes] = []
        for id, raw in read_statements(records):
            try:
                self.ledger.hear(raw)
            except BadStatement:
                self._unreadable.append(id)

    # What it says

    @property
    def vouches(self) -> bool:
        """It has the present root's secret: it can let nodes in, and sign statements."""
        return self.ledger.present.public in self._secrets

    @property
    def is_moving(self) -> bool:
        """It has left its cluster, or joins one and that is not on the disk yet. It compares no ledgers now."""
        return self._is_moving

    def secret(self, root: bytes) -> RootSecret | None:
        return self._secrets.get(root)

    @property
    def present_secret(self) -> RootSecret | None:
        return self._secrets.get(self.ledger.present.public)

    @property
    def former_secret(self) -> RootSecret | None:
        """The secret of a former root by which this node can show that it is entitled to the present one's."""
        return next((self._secrets[root] for root in self.ledger.entitling_roots() if root in self._secrets), None)

    @property
    def lacks_secret(self) -> bool:
        """It does not vouch, and cannot show that it is entitled to. Only another invitation changes that."""
        return not self.vouches and self.former_secret is None

    @property
    def is_certified(self) -> bool:
        """Its certificate is of the present root."""
        return self.tls.issuer == self.ledger.present.public

    def credentials(self, wall_s: float) -> Credentials:
        """For the transport, at ``wall_s`` (seconds since 1970)."""
        roots = tuple(root.certificate for root in self.ledger.trusted(wall_s))
        return Credentials(self.tls.certificate, self.tls.key, roots)

    def chain(self, root: bytes, certificate: str) -> str:
        """``certificate``, signed by ``root``, with the cross-certificates for peers that know only former roots."""
        chain = [certificate]
        while (rotation := self.ledger.rotation(root)) is not None:
            chain.append(rotation.cross_certificate)
            root = self.ledger.predecessor(root)
        return "".join(chain)

    # What changes it

    def drop_unreadable(self) -> list[Write]:
        """Forget the statements on the disk that cannot be read. Other nodes have them, and send them again."""
        unreadable, self._unreadable = self._unreadable, []
        return [drop_statement(id) for id in unreadable]

    def sign(self, statement: Statement) -> Signed:
        """Sign ``statement`` with the present root's secret, which this node has to have."""
        secret = self.present_secret
        assert secret is not None, "only a voucher speaks for the cluster"
        return sign(statement, secret.key, self.ledger.cluster)

    def news(self, raw: bytes) -> Signed | None:
        """The statement in ``raw`` if it is neither in the ledger nor being written down. Raises ``BadStatement``."""
        signed = self.ledger.news(raw)
        return None if signed is None or signed.id in self._unwritten else signed

    def write_down(self, signed: Signed) -> Write:
        """What makes it durable. After that, ``take`` adds it to the ledger."""
        self._unwritten.add(signed.id)
        return put_statement(signed.id, signed.raw)

    def take(self, signed: Signed, cluster: bytes) -> bool:
        """Add it to the ledger, unless this node has left ``cluster`` meanwhile. Returns whether it was new."""
        self._unwritten.discard(signed.id)
        return cluster == self.ledger.cluster and self.ledger.take(signed)

    def keep_secret(self, root: bytes, secret: RootSecret) -> list[Write]:
        """Keep the secret of ``root``, and forget the oldest ones of roots that were never named."""
        self._secrets[root] = secret
        unnamed = [held for held in self._secrets if held != root and not self.ledger.knows(held)]
        gone = unnamed[:-UNNAMED_MAX]
        for held in gone:
            del self._secrets[held]
        return [put_root_secret(root, secret.encode()), *map(drop_root_secret, gone)]

    def set_tls(self, tls: Tls) -> Write:
        """From now on this node shows another certificate."""
        self.tls = tls
        return put_tls(tls.key, tls.certificate, tls.issuer, tls.made_s)

    def renew(self, tls_key: str, approval: Approval, wall_s: float) -> list[Write]:
        """Use a certificate of the present root for ``tls_key``. Raises ``BadStatement``."""
        secret = self._opened(approval)
        writes = [self.set_tls(Tls(tls_key, approval.certificate, approval.issuer, int(wall_s)))]
        return writes if secret is None else [*writes, *self.keep_secret(approval.issuer, secret)]

    def join(self, tls_key: str, approval: Approval, wall_s: float) -> list[Write]:
        """Belong to the cluster that has let this node in: another one, or the same again.

        ``tls_key``: the key that was certified. Raises ``BadStatement`` if the approval is not consistent; then nothing
        has changed.
        """
        ledger = Ledger(approval.cluster, approval.founding, approval.statements)
        is_known = approval.issuer in {root.public for root in ledger.trusted(0.0)}
        secret = self._opened(approval)
        if not is_known:
            raise BadStatement("the certificate is of a root that nobody has named")
        tls = Tls(tls_key, approval.certificate, approval.issuer, int(wall_s))
        is_same = (ledger.cluster, ledger.founding) == (self.ledger.cluster, self.ledger.founding)
        writes = [] if is_same else self._forget()
        for raw in self.ledger.raws if is_same else ():
            ledger.hear(raw)
        self.ledger, self._is_moving = ledger, True
        writes += [put_root(ledger.founding.public, ledger.founding.certificate), self.set_tls(tls)]
        writes += [put_statement(id, raw) for id, raw in ledger.items()]
        if secret is not None:
            writes += self.keep_secret(approval.issuer, secret)
        return writes

    def joined(self) -> None:
        """The writes of ``join`` are durable."""
        self._is_moving = False

    def leave(self) -> list[Write]:
        """Leave the cluster. After these writes the next start founds a cluster of one."""
        self._is_moving = True
        return [*self._forget(), *drop_standing()]

    def _opened(self, approval: Approval) -> RootSecret | None:
        """The root's secret in ``approval``, if there is one."""
        if not approval.root_secret:
            return None
        try:
            secret = RootSecret.decode(self._key.open(approval.root_secret))
        except (BadSeal, ValueError) as error:
            raise BadStatement(f"the root's secret cannot be read: {error}") from error
        if secret.key.public != approval.issuer:
            raise BadStatement("the secret is that of another root")
        return secret

    def _forget(self) -> list[Write]:
        """Forget all secrets, and what the disk has of this cluster."""
        secrets, self._secrets = self._secrets, {}
        statements = sorted({*self.ledger.ids, *self._unwritten})
        return [*map(drop_root_secret, sorted(secrets)), *map(drop_statement, statements)]
