"""Keeping this node's certificate up to date: it has to be of the cluster's present root.

When a rotation has named a new root, each node that vouched gets the root's secret half and certifies itself. Every
other node applies to one that vouches. Until a node has its new certificate it shows the old one, which peers trust
until the overlap ends. What is shown to the transport changes with the certificate, and when a former root is no longer
trusted.

A node does not announce that it has the new secret: thousands would do so at once, and each would hear of all others.
A node that has applied to one without the secret applies to another. So the secret spreads by pulling (anti-entropy;
Demers and others, 1987, 1.3): the number of nodes that have it doubles with every round.
"""

from __future__ import annotations

from gary.core.certificate_requests import Certified, Certify, Examine, Keys, MakeKeys
from gary.core.io_requests import InstallCredentials
from gary.core.messages import CertificateExchange
from gary.core.trust.join_request import Approval, Decision, Rejection, apply, encode
from gary.core.trust.node import TrustingNode
from gary.core.trust.state import Tls
from gary.core.trust.statements import BadStatement
from gary.identity import NodeId
from gossip.transport import Credentials

RETRY_S = 2.0
ASK_NEXT_S = 0.5
ASK_NEXT_GROWTH = 1.1
ASK_NEXT_MAX_S = 30.0
"""After so much time it applies to another node; longer each time, for it may be that nobody alive has the secret."""
FAILED_RETRY_S = 60.0
SPREAD_S = 0.05
"""A renewal makes all connections of its node anew. Those of a cluster are spread over so much time for each node."""
SPREAD_MAX_S = 60.0
SPREAD_URGENT_MAX_S = 2.0
CHECK_S = 3600.0
NO_GUEST = bytes(31) + b"\1"
"""The number from which the notary makes a guest's key, where none is needed."""


class Renewal:
    def __init__(self, here: TrustingNode) -> None:
        self._node = here
        self._shown: Credentials | None = None
        self._deadline = 0
        self._keys: Keys | None = None
        self._is_making_keys = False
        self._asked: NodeId = ""
        self._ask_next_s = ASK_NEXT_S

    # When to check

    def start(self) -> None:
        """The transport was started with the credentials of this node's standing."""
        self.credentials_shown(self._node.standing.credentials(self._node.clock.wall_s()))

    def credentials_shown(self, credentials: Credentials) -> None:
        """The transport shows ``credentials`` from now on. Their root may have been replaced already."""
        self._shown = credentials
        self._check_in(0.0)

    def root_changed(self, *, is_urgent: bool) -> None:
        """There is another present root."""
        self._ask_next_s = ASK_NEXT_S
        spread_s = min(SPREAD_URGENT_MAX_S if is_urgent else SPREAD_MAX_S, SPREAD_S * len(self._node.cluster.alive))
        self._check_in(self._node.rng.uniform(0.0, spread_s))

    def clock_was_set(self) -> None:
        """Which former roots are trusted depends on the date."""
        self._check_in(0.0)

    def _check_in(self, delay_s: float) -> None:
        self._node.clock.forget(self._deadline)
        self._deadline = self._node.clock.after(delay_s, lambda now: self._check())

    def _check(self) -> None:
        """Show the credentials of this moment, and get a certificate if the present one is out of date."""
        here, standing = self._node, self._node.standing
        wall_s = here.clock.wall_s()
        credentials = standing.credentials(wall_s)
        if credentials != self._shown:
            self._shown = credentials
            here.questions.ask(
                InstallCredentials(credentials), lambda done: None, lambda reason: here.events.tell("trust", reason)
            )
        due = [until_s - wall_s for until_s in standing.ledger.until_s() if until_s > wall_s]
        is_out_of_date = not standing.is_certified or self._lacks_secret
        self._check_in(RETRY_S if is_out_of_date else min([CHECK_S, *(delay_s + 0.1 for delay_s in due)]))
        if is_out_of_date:
            self._renew()

    @property
    def _lacks_secret(self) -> bool:
        """It is entitled to the present root's secret and does not have it yet."""
        standing = self._node.standing
        return self._node.settings.vouches and not standing.vouches and standing.former_secret is not None

    # How to get a certificate

    def _renew(self) -> None:
        """Make a key, then certify it here if this node has the root's secret, else apply to a node that vouches."""
        here = self._node
        if self._keys is None:
            if not self._is_making_keys:
                self._is_making_keys = True
                here.questions.ask(MakeKeys(NO_GUEST), self._keys_made, self._failed)
            return
        root, secret = here.standing.ledger.present, here.standing.present_secret
        if secret is not None:
            certify = Certify(root.certificate, secret.tls_key, self._keys.tls_public, here.node)
            here.questions.ask(certify, lambda answer: self._certified(root.public, answer), self._failed)
            return
        vouchers = here.cluster.vouchers()
        if vouchers:
            self._apply_to(here.rng.choice(vouchers), self._keys)

    def _keys_made(self, keys: Keys) -> None:
        self._is_making_keys, self._keys = False, keys
        self._check_in(0.0)

    def _failed(self, reason: str) -> None:
        self._is_making_keys = False
        self._node.events.tell("trust", reason)
        self._check_in(FAILED_RETRY_S)

    def _certified(self, root: bytes, answer: Certified) -> None:
        """This node has certified itself with the secret of ``root``."""
        here, keys = self._node, self._keys
        if keys is None or root != here.standing.ledger.present.public:
            return
        self._keys = None
        chain, made_s = here.standing.chain(root, answer.certificate), int(here.clock.wall_s())
        tls = Tls(keys.tls_key, chain, root, made_s)
        here.persist([here.standing.set_tls(tls)], lambda at: self._check_in(0.0))

    # Applying to another node

    def _apply_to(self, voucher: NodeId, keys: Keys) -> None:
        here, former = self._node, self._node.standing.former_secret
        application = apply(
            here.key,
            keys.tls_public,
            here.settings.name,
            vouches=here.settings.vouches,
            vouched=None if former is None else former.key,
        )
        self._asked = voucher
        here.outbox.send(voucher, CertificateExchange(encode(application)))

    def decision(self, sender: NodeId, decision: Decision) -> None:
        """``sender`` has decided about an application of this node."""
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
            self._check_in(self._ask_next_s * here.rng.uniform(0.75, 1.25))
            self._ask_next_s = min(self._ask_next_s * ASK_NEXT_GROWTH, ASK_NEXT_MAX_S)
        else:
            here.events.tell("trust", f"{here.cluster.display_name(sender)} gave no certificate: {rejection.reason}")

    def _approval(self, approval: Approval, keys: Keys) -> None:
        """The notary examines the certificate before it is used."""
        here, ledger = self._node, self._node.standing.ledger
        given = (approval.cluster, approval.founding, approval.issuer)
        if given != (ledger.cluster, ledger.founding, ledger.present.public):
            here.counters["admittances_unexpected"] += 1
            return
        examine = Examine(ledger.present.certificate, approval.certificate, keys.tls_public, here.node)
        here.questions.ask(examine, lambda answer: self._examined(keys, approval), self._failed)

    def _examined(self, keys: Keys, approval: Approval) -> None:
        """The certificate is for this node's key and signed by the present root."""
        here = self._node
        try:
            writes = here.standing.renew(keys.tls_key, approval, here.clock.wall_s())
        except BadStatement as error:
            here.events.tell("trust", f"a certificate cannot be used: {error}")
            return
        self._keys = None

        def durable(at: float) -> None:
            self._check_in(0.0)
            here.standing_changed()

        here.persist(writes, durable)
