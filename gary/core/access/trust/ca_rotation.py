"""Rotate the cluster's root CA: create a new one, copy its key to other nodes, and only then announce it.

Every node trusts a new CA within a second of the announcement, even if the node that created it fails. If only that
node had the CA key, losing its disk would leave the cluster unable to issue certificates. So the key is first sent to
other nodes that hold the current CA key, and the CA is announced once one of them has saved it.

Any node can claim to hold the CA key. So the copies are encrypted for that key, and a confirmation is signed with the
new one.

An urgent rotation also retires all earlier CAs; see ``gary.core.access.trust.ledger``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.access.trust.callbacks import OnDone
from gary.core.access.trust.keys import PUBLIC_SIZE_BYTES, BadSeal, KeyPair, is_key, is_signed, seal
from gary.core.access.trust.ledger_entries import (
    BadStatement,
    Root,
    Rotation,
    Signed,
    read,
    retirement,
    root_name,
    sign,
)
from gary.core.access.trust.ledger_sync import require_room
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.state import RootSecret
from gary.core.io.certificate_requests import RotateCa
from gary.core.messaging.messages import Entrust, Entrusted, LedgerStatements
from gary.core.tasks import Future, TimedOut, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId

OVERLAP_S_MIN = 60.0
URGENT_OVERLAP_S = 30.0
"""How long the old CA stays trusted in an urgent rotation: enough for every live node to get a new certificate."""
KEY_COPIES_REQUESTED = 3
"""How many nodes are asked to store the new CA key. The first confirmation is enough."""
KEY_COPY_TIMEOUT_S = 5.0
EARLIER_KEYS_MAX = 4
"""How many earlier CA keys can decrypt a copy of the new one. The receiver may not have the latest rotations yet."""
NAMED_MAX = 5
_STORED = b"gary stored CA key 1\0"
_HINT = (
    "nothing was changed; try again when another node with the CA key is reachable, or run 'gary expel NODE' for those "
    "that are permanently lost"
)


class CaRotation:
    """The rotation of the cluster's root CA. ``publish(statements, done)`` sends statements to all nodes."""

    def __init__(self, here: TrustNode, publish: Callable[[Sequence[Signed], OnDone], None]) -> None:
        self._node = here
        self._publish = publish
        self._waiting: dict[bytes, tuple[Future[None], Sequence[NodeId]]] = {}
        """The unannounced CAs by public key, with the confirmation of a copy, and the nodes that may give it."""

    # On the node that creates the new CA

    async def rotate(self, overlap_s: float, *, is_urgent: bool) -> None:
        """Replace the cluster's root CA. The current one stays trusted for another ``overlap_s``.

        Raises ``TaskFailed`` if the certificate cannot be created, and another ``CommandError`` if no other node stores
        the new key. Nothing has changed then. No copy is needed if only this node has the key, or if ``is_urgent``.
        An urgent rotation keeps what this node knows when it is called, whatever the old key signs while it runs.
        """
        here, ledger = self._node, self._node.standing.ledger
        old, old_secret, seed = ledger.present, here.standing.current_ca_key, here.random_bytes(32)
        assert old_secret is not None
        public, kept = KeyPair(seed).public, ledger.ids
        key_holders = sorted({here.node, *here.cluster.ca_key_holders(), *here.cluster.unreachable_ca_key_holders()})
        members = sorted({*here.known_members(), *key_holders})
        made = await here.tasks.io(RotateCa(old.certificate, old_secret.tls_key, root_name(public)))
        until_s = int(here.clock.wall_s() + (URGENT_OVERLAP_S if is_urgent else overlap_s))
        rotation = Rotation(Root(public, made.root_certificate), made.cross_certificate, until_s, is_urgent)
        signed, secret = sign(rotation, old_secret.key, ledger.cluster), RootSecret(seed, made.root_key)
        parts = retirement([*kept, signed.id], members, key_holders) if is_urgent else []
        statements = [signed, *(sign(part, secret.key, ledger.cluster) for part in parts)]
        require_room(here.standing.ledger, rotation, len(statements))
        await wait_for(here.persist, here.standing.store_ca_key(public, secret))
        self._check_may_sign(old)
        asked = await self._copy_key(signed, secret, is_urgent=is_urgent)
        self._check_may_sign(old)
        await wait_for(self._publish, statements)
        # Gossip takes a moment. If this node dies first, the nodes that store the key also have the statements.
        for node in asked:
            here.outbox.send(node, LedgerStatements(tuple(each.raw for each in statements)))

    def _check_may_sign(self, old: Root) -> None:
        ledger = self._node.standing.ledger
        if not ledger.knows(old.public):
            raise CommandError(ErrorCode.UNAVAILABLE, "this node joined another cluster during the CA rotation", _HINT)
        if not ledger.may_sign(old.public):
            message = "cannot rotate the CA: another 'gary rotate --no-overlap' has just retired it"
            hint = "if none of your operators ran it, somebody else controls the cluster: disconnect its hosts"
            raise CommandError(ErrorCode.CONFLICT, message, hint)

    async def _copy_key(self, rotation: Signed, secret: RootSecret, *, is_urgent: bool) -> Sequence[NodeId]:
        """Send the new key to nodes that hold the current one, and return them once the first has saved it."""
        here, key_holders, confirmed = self._node, self._node.cluster.ca_key_holders(), Future[None]()
        unreachable = [here.cluster.display_name(node) for node in here.cluster.unreachable_ca_key_holders()]
        if not key_holders and (is_urgent or not unreachable):
            return ()
        asked = here.rng.sample(key_holders, min(KEY_COPIES_REQUESTED, len(key_holders)))
        for node in asked:
            here.outbox.send(node, Entrust(rotation.raw, self._copies(node, rotation.signer, secret)))
        self._waiting[secret.key.public] = confirmed, asked
        try:
            await here.tasks.timeout(confirmed, KEY_COPY_TIMEOUT_S if asked else 0.0)
        except TimedOut as error:
            if not is_urgent:
                names = ", ".join(sorted([*map(here.cluster.display_name, asked), *unreachable])[:NAMED_MAX])
                message = f"cannot store a copy of the new CA key on another node: none of {names} could be reached"
                raise CommandError(ErrorCode.UNAVAILABLE, message, _HINT) from error
        finally:
            del self._waiting[secret.key.public]
        return asked

    def _copies(self, node: NodeId, old: bytes, secret: RootSecret) -> tuple[bytes, ...]:
        """Encrypt ``secret`` so that only ``node`` can read it, and only with a CA key that entitles it to one."""
        here, profile = self._node, self._node.cluster.profile(node)
        assert profile is not None, "a node that reports holding the CA key must have a profile"
        roots = [old, *filter(is_key, here.standing.ledger.entitling_roots(node))][:EARLIER_KEYS_MAX]
        inner = {root: seal(root, secret.encode(), here.random_bytes) for root in roots}
        return tuple(root + seal(profile.key, sealed, here.random_bytes) for root, sealed in inner.items())

    def entrusted(self, sender: NodeId, message: Entrusted) -> None:
        confirmed, asked = self._waiting.get(message.root, (None, ()))
        if (
            confirmed is not None
            and sender in asked
            and is_signed(message.root, _STORED + sender.encode(), message.proof)
        ):
            confirmed.set()

    # On the nodes that store a copy of its key

    def entrust(self, sender: NodeId, message: Entrust) -> None:
        """Save a copy of the new CA key that ``sender`` is about to announce, so that it survives a disk failure."""
        here, standing = self._node, self._node.standing
        try:
            signed = read(message.rotation, standing.ledger.cluster)
            secret = RootSecret.decode(self._decrypt(message))
        except (BadStatement, BadSeal, ValueError):
            here.counters["entrusted_malformed"] += 1
            return
        public = secret.key.public
        is_its_secret = isinstance(signed.statement, Rotation) and signed.statement.root.public == public
        may_keep_it = here.settings.vouches and not standing.lacks_secret
        if not (is_its_secret and may_keep_it and standing.ledger.may_sign(signed.signer)):
            here.counters["entrusted_refused"] += 1
            return
        confirmation = Entrusted(public, secret.key.sign(_STORED + here.node.encode()))
        here.persist(standing.store_ca_key(public, secret), lambda at: here.outbox.send(sender, confirmation))

    def _decrypt(self, message: Entrust) -> bytes:
        """Return the encoded CA key in ``message``. Raises ``BadSeal`` if this node lacks the keys to read it."""
        here = self._node
        for copy in message.copies:
            if (earlier := here.standing.secret(copy[:PUBLIC_SIZE_BYTES])) is not None:
                return earlier.key.open(here.key.open(copy[PUBLIC_SIZE_BYTES:]))
        raise BadSeal("no copy is encrypted for a CA key of this node")
