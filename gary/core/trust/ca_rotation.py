"""Rotate the cluster's root CA: create a new one, copy its key to other nodes, and only then announce it.

Every node trusts a new CA within a second of the announcement, even if the node that created it fails. If only that
node had the CA key, losing its disk would leave the cluster unable to issue certificates. So the key is first sent to
other nodes that hold the current CA key, and the CA is announced once one of them has saved it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from gary.core.certificate_requests import CaRotated, RotateCa
from gary.core.messages import Entrust, Entrusted, LedgerStatements
from gary.core.trust.callbacks import OnDone, OnFailure
from gary.core.trust.keys import BadSeal, KeyPair, seal
from gary.core.trust.ledger_entries import BadStatement, Root, Rotation, Signed, read, root_name, sign
from gary.core.trust.node_interface import TrustNode
from gary.core.trust.state import RootSecret
from gary.identity import NodeId

URGENT_OVERLAP_S = 30.0
"""How long the old CA stays trusted in an urgent rotation: enough for every live node to get a new certificate."""
KEY_COPIES_REQUESTED = 3
"""How many nodes are asked to store the new CA key. The first confirmation is enough."""
KEY_COPY_TIMEOUT_S = 5.0
NAMED_MAX = 5
MOVED = "this node joined another cluster during the CA rotation"


@dataclass(frozen=True, slots=True)
class _NewRoot:
    """A root CA that this node has created but not yet announced.

    ``rotation`` is the statement that will announce it, signed by the CA ``old`` that it replaces. ``unkept`` is called
    instead of ``done`` if the CA cannot be announced.
    """

    public: bytes
    secret: RootSecret
    old: bytes
    rotation: Signed
    is_urgent: bool
    done: OnDone
    unkept: OnFailure


class CaRotation:
    """The rotation of the cluster's root CA. ``publish(signed, done)`` sends a signed statement to all nodes."""

    def __init__(self, here: TrustNode, publish: Callable[[Signed, OnDone], None]) -> None:
        self._node = here
        self._publish = publish
        self._waiting: dict[bytes, tuple[_NewRoot, Sequence[NodeId]]] = {}
        """The unannounced CAs by public key, each with the nodes that were asked to store its private key."""

    # On the node that creates the new CA

    def rotate(self, overlap_s: float, done: OnDone, failed: OnFailure, unkept: OnFailure, *, is_urgent: bool) -> None:
        """Replace the cluster's root CA. The current one stays trusted for another ``overlap_s``.

        ``failed`` is called if the certificate cannot be created, and ``unkept`` if no other node stores the new key.
        In both cases nothing has changed. No other node is needed if only this node holds the CA key, or if
        ``is_urgent``.
        """
        here, ledger = self._node, self._node.standing.ledger
        old, old_secret = ledger.present, here.standing.current_ca_key
        assert old_secret is not None
        seed = here.random_bytes(32)
        public = KeyPair(seed).public

        def succeeded(answer: CaRotated) -> None:
            until_s = int(here.clock.wall_s() + (URGENT_OVERLAP_S if is_urgent else overlap_s))
            rotation = Rotation(Root(public, answer.root_certificate), answer.cross_certificate, until_s, is_urgent)
            signed = sign(rotation, old_secret.key, ledger.cluster)
            secret = RootSecret(seed, answer.root_key)
            new = _NewRoot(public, secret, old.public, signed, is_urgent, done, unkept)
            here.persist(here.standing.store_ca_key(public, secret), lambda at: self._replicate_key(new))

        here.questions.ask(RotateCa(old.certificate, old_secret.tls_key, root_name(public)), succeeded, failed)

    def _replicate_key(self, new: _NewRoot) -> None:
        """Send the new CA key to other nodes that hold the current one, and wait for the first to confirm saving it."""
        here = self._node
        if not here.standing.ledger.knows(new.old):
            new.unkept(MOVED)
            return
        key_holders = here.cluster.ca_key_holders()
        unreachable = [here.cluster.display_name(node) for node in here.cluster.unreachable_ca_key_holders()]
        if not key_holders and (new.is_urgent or not unreachable):
            self._announce(new, ())
            return
        asked = here.rng.sample(key_holders, min(KEY_COPIES_REQUESTED, len(key_holders)))
        for node in asked:
            profile = here.cluster.profile(node)
            assert profile is not None, "a node that reports holding the CA key must have a profile"
            sealed = seal(profile.key, new.secret.encode(), here.random_bytes)
            here.outbox.send(node, Entrust(new.rotation.raw, sealed))
        self._waiting[new.public] = new, asked
        here.clock.after(KEY_COPY_TIMEOUT_S if asked else 0.0, lambda now: self._on_timeout(new, asked, unreachable))

    def entrusted(self, sender: NodeId, message: Entrusted) -> None:
        """Announce the new CA once a node that was asked to store its key confirms having done so."""
        new, asked = self._waiting.get(message.root, (None, ()))
        if new is not None and sender in asked:
            del self._waiting[new.public]
            self._announce(new, asked)

    def _on_timeout(self, new: _NewRoot, asked: Sequence[NodeId], unreachable: Sequence[str]) -> None:
        """Fail the CA rotation if no other node has saved the new key in time. An urgent rotation proceeds anyway."""
        if self._waiting.pop(new.public, None) is None:
            return
        if new.is_urgent:
            self._announce(new, asked)
            return
        names = sorted([*map(self._node.cluster.display_name, asked), *unreachable])
        new.unkept(
            f"cannot store a copy of the new CA key on another node: none of {', '.join(names[:NAMED_MAX])} could "
            "be reached"
        )

    def _announce(self, new: _NewRoot, key_holders: Sequence[NodeId]) -> None:
        """Publish the signed statement that makes ``new`` the cluster's root CA."""
        here = self._node
        if not here.standing.ledger.knows(new.old):
            new.unkept(MOVED)
            return

        def published() -> None:
            # Gossip takes a moment. If this node dies first, the nodes that store the key also have the statement.
            for node in key_holders:
                here.outbox.send(node, LedgerStatements((new.rotation.raw,)))
            new.done()

        self._publish(new.rotation, published)

    # On the nodes that store a copy of its key

    def entrust(self, sender: NodeId, message: Entrust) -> None:
        """Save a copy of the new CA key that ``sender`` is about to announce, so that it survives a disk failure."""
        here, standing = self._node, self._node.standing
        try:
            signed = read(message.rotation, standing.ledger.cluster)
            secret = RootSecret.decode(here.key.open(message.secret))
        except (BadStatement, BadSeal, ValueError):
            here.counters["entrusted_malformed"] += 1
            return
        public = secret.key.public
        is_its_secret = isinstance(signed.statement, Rotation) and signed.statement.root.public == public
        may_keep_it = here.settings.vouches and not standing.lacks_secret
        if not (is_its_secret and may_keep_it and standing.ledger.knows(signed.signer)):
            here.counters["entrusted_refused"] += 1
            return
        here.persist(standing.store_ca_key(public, secret), lambda at: here.outbox.send(sender, Entrusted(public)))
