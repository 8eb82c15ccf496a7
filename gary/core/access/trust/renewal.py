"""Renew this node's TLS certificate after the cluster's root CA is rotated.

Each node that held the old CA key gets the new one and issues its own certificate. Every other node requests one from a
node with the CA key. Until then it uses its old certificate, which peers trust until the overlap ends. The transport's
credentials are updated when the certificate changes, and when a previous CA expires.

Nodes do not announce that they have the new key, because thousands would broadcast at once. A node that asks a peer
without the key simply asks another. The key thus spreads by pull anti-entropy (Demers et al., 1987, 1.3), and the
number of nodes that have it doubles with each round.
"""

from __future__ import annotations

from gary.core.access.trust.callbacks import OnDone
from gary.core.access.trust.join_request import Approval, Decision, Rejection, create_join_request, encode
from gary.core.access.trust.ledger_entries import BadStatement
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.state import Tls
from gary.core.io.certificate_requests import Certified, Certify, Examine, Keys, MakeKeys
from gary.core.io.io_requests import InstallCredentials
from gary.core.messaging.messages import CertificateExchange
from gary.model.identity import NodeId
from gossip.backoff import Backoff
from gossip.transport import Credentials

RETRY_S = 2.0
ASK_NEXT = Backoff(0.5, 30.0, factor=1.1)
"""The backoff before asking another node. It grows, because no live node may have the CA key."""
FAILED_RETRY_S = 60.0
SPREAD_S = 0.05
"""Renewal reopens all of a node's connections, so renewals are spread over this much time per node in the cluster."""
SPREAD_MAX_S = 60.0
SPREAD_URGENT_MAX_S = 2.0
SAMPLED_NODES = 64
"""After a rotation, every node asks several times. So it looks for a node with the CA key among this many first."""
CHECK_S = 3600.0
NO_GUEST = bytes(31) + b"\1"
"""A placeholder seed for ``MakeKeys`` when no temporary join key is needed."""


class Renewal:
    """The renewal of this node's certificate. ``checked()`` is called when the node may have got a CA key."""

    def __init__(self, here: TrustNode, checked: OnDone) -> None:
        self._node = here
        self._checked = checked
        self._installed: Credentials | None = None
        self._deadline = 0
        self._keys: Keys | None = None
        self._is_making_keys = False
        self._asked: NodeId = ""
        self._ask_next_s = ASK_NEXT.first_s

    # Scheduling

    def start(self) -> None:
        """Start certificate renewal. The transport already uses this node's stored credentials."""
        self.credentials_installed(self._node.standing.credentials(self._node.clock.wall_s()))

    def credentials_installed(self, credentials: Credentials) -> None:
        """Record that the transport now uses ``credentials``, and check at once whether their CA is still current."""
        self._installed = credentials
        self._schedule_check(0.0)

    def root_changed(self, *, is_urgent: bool) -> None:
        """Schedule a certificate renewal after a random delay, because the root CA was rotated."""
        self._ask_next_s = ASK_NEXT.first_s
        spread_s = min(SPREAD_URGENT_MAX_S if is_urgent else SPREAD_MAX_S, SPREAD_S * len(self._node.cluster.alive))
        self._schedule_check(self._node.rng.uniform(0.0, spread_s))

    def check_now(self) -> None:
        """Check the TLS credentials again, because the trust in previous CAs may have changed."""
        self._schedule_check(0.0)

    def _schedule_check(self, delay_s: float) -> None:
        self._node.clock.forget(self._deadline)
        self._deadline = self._node.clock.after(delay_s, lambda now: self._check())

    def _check(self) -> None:
        """Install the current TLS credentials if they changed, and renew the certificate if its CA was replaced."""
        here, standing = self._node, self._node.standing
        wall_s = here.clock.wall_s()
        credentials = standing.credentials(wall_s)
        if credentials != self._installed:
            self._installed = credentials
            here.questions.ask(
                InstallCredentials(credentials), lambda done: None, lambda reason: here.events.tell("trust", reason)
            )
        due = [until_s - wall_s for until_s in standing.overlaps_until_s(wall_s)]
        is_out_of_date = not standing.is_certified or self._lacks_secret
        self._schedule_check(RETRY_S if is_out_of_date else min([CHECK_S, *(delay_s + 0.1 for delay_s in due)]))
        if is_out_of_date:
            self._renew()
        self._checked()

    @property
    def _lacks_secret(self) -> bool:
        """Whether this node is entitled to the current CA key but does not have it yet."""
        standing = self._node.standing
        return self._node.settings.vouches and not standing.vouches and standing.previous_ca_key is not None

    # Getting a certificate

    def _renew(self) -> None:
        """Generate a TLS key, then sign its certificate locally if this node has the CA key, or else ask a peer."""
        here = self._node
        if self._keys is None:
            if not self._is_making_keys:
                self._is_making_keys = True
                here.questions.ask(MakeKeys(NO_GUEST), self._keys_made, self._failed)
            return
        root, secret = here.standing.ledger.present, here.standing.current_ca_key
        if secret is not None:
            certify = Certify(root.certificate, secret.tls_key, self._keys.tls_public, here.node)
            here.questions.ask(certify, lambda answer: self._certified(root.public, answer), self._failed)
            return
        alive = here.cluster.alive
        some = here.rng.sample(list(alive), SAMPLED_NODES) if len(alive) > SAMPLED_NODES else ()
        ca_key_holders = here.cluster.ca_key_holders(some) or here.cluster.ca_key_holders()
        if ca_key_holders:
            self._request_from(here.rng.choice(ca_key_holders), self._keys)

    def _keys_made(self, keys: Keys) -> None:
        self._is_making_keys, self._keys = False, keys
        self._schedule_check(0.0)

    def _failed(self, reason: str) -> None:
        self._is_making_keys = False
        self._node.events.tell("trust", reason)
        self._schedule_check(FAILED_RETRY_S)

    def _certified(self, root: bytes, answer: Certified) -> None:
        """Save the certificate that this node issued to itself, unless the CA ``root`` has been replaced meanwhile."""
        here, keys = self._node, self._keys
        if keys is None or root != here.standing.ledger.present.public:
            return
        self._keys = None
        chain, made_s = here.standing.chain(root, answer.certificate), int(here.clock.wall_s())
        tls = Tls(keys.tls_key, chain, root, made_s)
        here.persist([here.standing.set_tls(tls)], lambda at: self._schedule_check(0.0))

    # Requesting a certificate from a peer

    def _request_from(self, key_holder: NodeId, keys: Keys) -> None:
        here, former = self._node, self._node.standing.previous_ca_key
        request = create_join_request(
            here.key,
            keys.tls_public,
            here.settings.name,
            vouches=here.settings.vouches,
            vouched=None if former is None else former.key,
        )
        self._asked = key_holder
        here.outbox.send(key_holder, CertificateExchange(encode(request)))

    def decision(self, sender: NodeId, decision: Decision) -> None:
        """Handle the approval or rejection of this node's certificate request by ``sender``."""
        if sender != self._asked or self._keys is None:
            self._node.counters["admittances_unexpected"] += 1
            return
        self._asked = ""
        if isinstance(decision, Rejection):
            self._rejection(sender, decision)
        else:
            self._approval(decision, self._keys)

    def _rejection(self, sender: NodeId, rejection: Rejection) -> None:
        here = self._node
        if rejection.others_may:
            self._schedule_check(self._ask_next_s * here.rng.uniform(0.75, 1.25))
            self._ask_next_s = ASK_NEXT.after(self._ask_next_s)
        else:
            here.events.tell(
                "trust",
                f"{here.cluster.display_name(sender)} refused to renew this node's certificate: {rejection.reason}",
            )

    def _approval(self, approval: Approval, keys: Keys) -> None:
        """Have a certificate received from a peer verified before it is used."""
        here, ledger = self._node, self._node.standing.ledger
        given = (approval.cluster, approval.founding, approval.issuer)
        if given != (ledger.cluster, ledger.founding, ledger.present.public):
            here.counters["admittances_unexpected"] += 1
            return
        examine = Examine(ledger.present.certificate, approval.certificate, keys.tls_public, here.node)
        here.questions.ask(examine, lambda answer: self._on_verified(keys, approval), self._failed)

    def _on_verified(self, keys: Keys, approval: Approval) -> None:
        """Save and use a renewed certificate, now verified to match this node's key and the current CA."""
        here = self._node
        try:
            writes = here.standing.renew(keys.tls_key, approval, here.clock.wall_s())
        except BadStatement as error:
            here.events.tell("trust", f"cannot use the renewed certificate: {error}")
            return
        self._keys = None

        def durable(at: float) -> None:
            self._schedule_check(0.0)
            here.announce_trust_state()

        here.persist(writes, durable)
