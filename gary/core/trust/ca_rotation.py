"""Replacing the cluster's root: this node makes a new one, others keep its secret as well, and then it is named.

Every node trusts a root within a second of the statement that names it, whatever becomes of the node that made it. If
that node's disk were the only one with the root's secret half, losing the disk would leave a cluster for which nobody
vouches. So other nodes that vouch get the secret first, and the root is named once one of them has it on its disk.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from gary.core.certificate_requests import CaRotated, RotateCa
from gary.core.messages import Entrust, Entrusted, LedgerStatements
from gary.core.trust.callbacks import OnDone, OnFailure
from gary.core.trust.keys import BadSeal, KeyPair, seal
from gary.core.trust.node import TrustingNode
from gary.core.trust.state import RootSecret
from gary.core.trust.statements import BadStatement, Root, Rotation, Signed, read, root_name, sign
from gary.identity import NodeId

URGENT_OVERLAP_S = 30.0
"""How long the old root is trusted if it is replaced urgently: enough for every live node to get a new certificate."""
KEEPERS = 3
"""How many nodes are asked to keep the secret. The first one that does is enough."""
KEPT_WITHIN_S = 5.0
NAMED_MAX = 5
MOVED = "this node went into another cluster meanwhile"


@dataclass(frozen=True, slots=True)
class _NewRoot:
    """A root that this node has made and nobody has heard of.

    ``rotation``: the statement that will name it, signed by the root ``old``, whose place it takes.
    ``unkept`` is called instead of ``done`` if the root cannot be named.
    """

    public: bytes
    secret: RootSecret
    old: bytes
    rotation: Signed
    is_urgent: bool
    done: OnDone
    unkept: OnFailure


class CaRotation:
    """``publish(signed, done)`` tells the cluster what a root has signed."""

    def __init__(self, here: TrustingNode, publish: Callable[[Signed, OnDone], None]) -> None:
        self._node = here
        self._publish = publish
        self._waiting: dict[bytes, tuple[_NewRoot, Sequence[NodeId]]] = {}
        """New roots by their public keys, each with the nodes that were asked to keep its secret."""

    # The node that makes the new root

    def rotate(self, overlap_s: float, done: OnDone, failed: OnFailure, unkept: OnFailure, *, is_urgent: bool) -> None:
        """Name a new root. The present one is trusted for ``overlap_s`` more.

        ``failed`` is called if no certificate can be made, ``unkept`` if no other node keeps the new root's secret;
        then nothing has changed. No other node is needed if this one is the only one that vouches, or if it is urgent.
        """
        here, ledger = self._node, self._node.standing.ledger
        old, old_secret = ledger.present, here.standing.present_secret
        assert old_secret is not None
        seed = here.random_bytes(32)
        public = KeyPair(seed).public

        def succeeded(answer: CaRotated) -> None:
            until_s = int(here.clock.wall_s() + (URGENT_OVERLAP_S if is_urgent else overlap_s))
            rotation = Rotation(Root(public, answer.root_certificate), answer.cross_certificate, until_s, is_urgent)
            signed = sign(rotation, old_secret.key, ledger.cluster)
            secret = RootSecret(seed, answer.root_key)
            new = _NewRoot(public, secret, old.public, signed, is_urgent, done, unkept)
            here.persist(here.standing.keep_secret(public, secret), lambda at: self._find_keepers(new))

        here.questions.ask(RotateCa(old.certificate, old_secret.tls_key, root_name(public)), succeeded, failed)

    def _find_keepers(self, new: _NewRoot) -> None:
        """Ask nodes that vouch to keep the secret of ``new``, and wait for the first that does."""
        here = self._node
        if not here.standing.ledger.knows(new.old):
            new.unkept(MOVED)
            return
        vouchers = here.cluster.vouchers()
        away = [here.cluster.display_name(node) for node in here.cluster.vouchers_away()]
        if not vouchers and (new.is_urgent or not away):
            self._name(new, ())
            return
        asked = here.rng.sample(vouchers, min(KEEPERS, len(vouchers)))
        for node in asked:
            profile = here.cluster.profile(node)
            assert profile is not None, "it has said that it vouches"
            sealed = seal(profile.key, new.secret.encode(), here.random_bytes)
            here.outbox.send(node, Entrust(new.rotation.raw, sealed))
        self._waiting[new.public] = new, asked
        here.clock.after(KEPT_WITHIN_S if asked else 0.0, lambda now: self._time_is_up(new, asked, away))

    def entrusted(self, sender: NodeId, message: Entrusted) -> None:
        """``sender`` keeps the secret of a new root. If it was asked to, the root can be named."""
        new, asked = self._waiting.get(message.root, (None, ()))
        if new is not None and sender in asked:
            del self._waiting[new.public]
            self._name(new, asked)

    def _time_is_up(self, new: _NewRoot, asked: Sequence[NodeId], away: Sequence[str]) -> None:
        """If nobody keeps the secret by now, only an urgent root is named all the same."""
        if self._waiting.pop(new.public, None) is None:
            return
        if new.is_urgent:
            self._name(new, asked)
            return
        names = sorted([*map(self._node.cluster.display_name, asked), *away])
        new.unkept(f"none of {', '.join(names[:NAMED_MAX])} could be reached to keep the new root's secret as well")

    def _name(self, new: _NewRoot, keepers: Sequence[NodeId]) -> None:
        """Publish the statement that names ``new``."""
        here = self._node
        if not here.standing.ledger.knows(new.old):
            new.unkept(MOVED)
            return

        def published() -> None:
            # The statement reaches everybody a moment later. Should this node end before that, the keepers have it.
            for node in keepers:
                here.outbox.send(node, LedgerStatements((new.rotation.raw,)))
            new.done()

        self._publish(new.rotation, published)

    # The nodes that keep its secret

    def entrust(self, sender: NodeId, message: Entrust) -> None:
        """``sender`` is about to name a root: keep its secret, so that it cannot be lost with one disk."""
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
        here.persist(standing.keep_secret(public, secret), lambda at: here.outbox.send(sender, Entrusted(public)))
