"""Rotate the cluster's root CA: create a new one, copy its key to other nodes, and only then announce it.

Every node trusts a new CA within a second of the announcement, even if the node that created it fails. If only that
node had the CA key, losing its disk would leave the cluster unable to issue certificates. So the key is first sent to
other nodes that hold the current CA key, and the CA is announced once one of them has saved it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.certificate_requests import RotateCa
from gary.core.messages import Entrust, Entrusted, LedgerStatements
from gary.core.tasks import Future, TimedOut, wait_for
from gary.core.trust.callbacks import OnDone
from gary.core.trust.keys import BadSeal, KeyPair, seal
from gary.core.trust.ledger_entries import BadStatement, Root, Rotation, Signed, read, root_name, sign
from gary.core.trust.node_interface import TrustNode
from gary.core.trust.state import RootSecret
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId

URGENT_OVERLAP_S = 30.0
"""How long the old CA stays trusted in an urgent rotation: enough for every live node to get a new certificate."""
KEY_COPIES_REQUESTED = 3
"""How many nodes are asked to store the new CA key. The first confirmation is enough."""
KEY_COPY_TIMEOUT_S = 5.0
NAMED_MAX = 5
_HINT = (
    "nothing was changed; try again when another node with the CA key is reachable, or run 'gary expel' for those "
    "that are permanently lost"
)


class CaRotation:
    """The rotation of the cluster's root CA. ``publish(signed, done)`` sends a signed statement to all nodes."""

    def __init__(self, here: TrustNode, publish: Callable[[Signed, OnDone], None]) -> None:
        self._node = here
        self._publish = publish
        self._waiting: dict[bytes, tuple[Future[None], Sequence[NodeId]]] = {}
        """The unannounced CAs by public key, with the confirmation of a copy, and the nodes that may give it."""

    # On the node that creates the new CA

    async def rotate(self, overlap_s: float, *, is_urgent: bool) -> None:
        """Replace the cluster's root CA. The current one stays trusted for another ``overlap_s``.

        Raises ``TaskFailed`` if the certificate cannot be created, and another ``CommandError`` if no other node stores
        the new key. Nothing has changed then. No copy is needed if only this node has the key, or if ``is_urgent``.
        """
        here, ledger = self._node, self._node.standing.ledger
        old, old_secret, seed = ledger.present, here.standing.current_ca_key, here.random_bytes(32)
        assert old_secret is not None
        public = KeyPair(seed).public
        made = await here.tasks.io(RotateCa(old.certificate, old_secret.tls_key, root_name(public)))
        until_s = int(here.clock.wall_s() + (URGENT_OVERLAP_S if is_urgent else overlap_s))
        rotation = Rotation(Root(public, made.root_certificate), made.cross_certificate, until_s, is_urgent)
        signed, secret = sign(rotation, old_secret.key, ledger.cluster), RootSecret(seed, made.root_key)
        await wait_for(here.persist, here.standing.store_ca_key(public, secret))
        self._check_same_cluster(old)
        key_holders = await self._copy_key(signed, secret, is_urgent=is_urgent)
        self._check_same_cluster(old)
        await wait_for(self._publish, signed)
        # Gossip takes a moment. If this node dies first, the nodes that store the key also have the statement.
        for node in key_holders:
            here.outbox.send(node, LedgerStatements((signed.raw,)))

    def _check_same_cluster(self, old: Root) -> None:
        if not self._node.standing.ledger.knows(old.public):
            raise CommandError(ErrorCode.UNAVAILABLE, "this node joined another cluster during the CA rotation", _HINT)

    async def _copy_key(self, rotation: Signed, secret: RootSecret, *, is_urgent: bool) -> Sequence[NodeId]:
        """Send the new key to nodes that hold the current one, and return them once the first has saved it."""
        here, key_holders, confirmed = self._node, self._node.cluster.ca_key_holders(), Future[None]()
        unreachable = [here.cluster.display_name(node) for node in here.cluster.unreachable_ca_key_holders()]
        if not key_holders and (is_urgent or not unreachable):
            return ()
        asked = here.rng.sample(key_holders, min(KEY_COPIES_REQUESTED, len(key_holders)))
        for node in asked:
            profile = here.cluster.profile(node)
            assert profile is not None, "a node that reports holding the CA key must have a profile"
            here.outbox.send(node, Entrust(rotation.raw, seal(profile.key, secret.encode(), here.random_bytes)))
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

    def entrusted(self, sender: NodeId, message: Entrusted) -> None:
        confirmed, asked = self._waiting.get(message.root, (None, ()))
        if confirmed is not None and sender in asked:
            confirmed.set()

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
