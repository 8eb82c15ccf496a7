"""This node's part in who belongs to the cluster: inviting, admitting, joining, expelling, replacing the root.

It holds the parts together, gives each message to its part, and says what follows from a new statement.
"""

from __future__ import annotations

from collections.abc import Callable

from gary.core.certificate_requests import BACKDATED_DAYS, CertifyGuest, GuestCertified
from gary.core.io_requests import InstallCredentials
from gary.core.messages import CertificateExchange, CompareLedger, Entrust, Entrusted, LedgerStatements
from gary.core.records import put_peer
from gary.core.trust.ca_rotation import CaRotation
from gary.core.trust.callbacks import OnDone, OnFailure
from gary.core.trust.invitations import ClusterInvitation
from gary.core.trust.join_client import JoinClient
from gary.core.trust.join_request import (
    Approval,
    Decision,
    InvalidJoinRequest,
    JoinRequest,
    addressee,
    decode,
    open_answer,
    seal_answer,
)
from gary.core.trust.ledger_sync import LedgerSync
from gary.core.trust.node import TrustingNode
from gary.core.trust.rate_limit import RateLimit
from gary.core.trust.registrar import Registrar
from gary.core.trust.renewal import Renewal
from gary.core.trust.statements import Expulsion, OperatorAdmission, Rotation, Signed
from gary.core.trust.tokens import Token
from gary.identity import NodeId
from gossip.transport import GUEST, NOT_TRUSTED, Peer

FAREWELL_S = 0.5
"""How long an expelled node's connections stay open, so that it can hear that it is expelled."""
INVITATION_ID_SIZE_BYTES = 16
TELL_AGAIN_S = 600.0
REFUSED_S = 60.0
"""How long a peer's refusal counts. Peers are tried more often than that, so a refusal that lasts is renewed."""
CLOCK_AGAIN_S = 2.0
"""How often a clock that is behind is looked at."""
DAY_S = 86_400
SET_CLOCK = "set it, and the node rejoins by itself: timedatectl set-ntp true"
REINVITE = "An invitation helps: 'gary invite' on one of them, then 'gary join --token-file FILE' here."


class Trust:
    def __init__(self, here: TrustingNode) -> None:
        self._node = here
        self.registrar = Registrar(here)
        self.applicant = JoinClient(here)
        self.renewal = Renewal(here)
        self.ledger_sync = LedgerSync(here, self._accepted)
        self.succession = CaRotation(here, self.ledger_sync.publish)
        self._told = RateLimit(TELL_AGAIN_S)
        self._refused_at = float("-inf")
        self._is_watching_clock = False

    def start(self) -> None:
        here = self._node
        for node in here.standing.ledger.expulsions:
            here.cut(node)
        unreadable = here.standing.drop_unreadable()
        if unreadable:
            here.persist(unreadable)
            said = f"{len(unreadable)} of the cluster's statements on the disk could not be read: others tell them anew"
            here.events.tell("storage", said)
        self.renewal.start()

    # Messages

    def guest_frame(self, guest: str, frame: bytes, reply: Callable[[bytes], None]) -> None:
        """A frame of a guest, who is no node yet and has an invitation."""
        application = self._application(frame)
        if application is not None:
            invitation = guest.removeprefix(GUEST).partition(":")[0]
            self.registrar.guest_application(invitation, application, self._sealing(application, reply))

    def deliver(
        self,
        sender: NodeId,
        message: CertificateExchange | CompareLedger | LedgerStatements | Entrust | Entrusted,
    ) -> None:
        match message:
            case CertificateExchange(body):
                self._certificate_exchange(sender, body)
            case CompareLedger():
                self.ledger_sync.compare_ledger(sender, message)
            case LedgerStatements():
                self.ledger_sync.ledger_statements(message)
            case Entrust():
                self.succession.entrust(sender, message)
            case Entrusted():
                self.succession.entrusted(sender, message)

    def _certificate_exchange(self, sender: NodeId, body: bytes) -> None:
        """A member's application, or its answer to one of this node's."""
        if body.startswith(addressee(self._node.node)):
            self._answer(sender, body)
            return
        application = self._application(body)
        if application is not None:
            reply = self._sealing(
                application, lambda answer: self._node.outbox.send(sender, CertificateExchange(answer))
            )
            self.registrar.member_application(sender, application, reply)

    def _answer(self, sender: NodeId, sealed: bytes) -> None:
        try:
            answer = open_answer(sealed, self._node.key)
        except InvalidJoinRequest:
            self._node.counters["entries_malformed"] += 1
            return
        if not isinstance(answer, JoinRequest):
            self.renewal.decision(sender, answer)

    def _application(self, frame: bytes) -> JoinRequest | None:
        try:
            message = decode(frame)
        except InvalidJoinRequest:
            message = None
        if isinstance(message, JoinRequest):
            return message
        self._node.counters["entries_malformed"] += 1
        return None

    def _sealing(self, application: JoinRequest, reply: Callable[[bytes], None]) -> Callable[[Decision], None]:
        """A ``reply`` that seals each decision, so that only the applicant can read it."""
        return lambda decision: reply(seal_answer(decision, application.public, self._node.random_bytes))

    # Being refused by peers

    def unreachable(self, address: str, reason: str) -> None:
        """The node at ``address`` cannot be reached.

        If no peer can be reached and one of them refuses this node's certificate, the cluster has probably changed its
        root while this node was away. A clock by which certificates have not begun yet looks the same to a transport.
        """
        here = self._node
        if not (reason.startswith(NOT_TRUSTED) and address in here.enrolment.addresses and here.cluster.is_isolated):
            return
        if self.clock_behind_s:
            self._blame_clock()
            return
        self._refused_at = here.clock.now
        if self._told.allows("refused", here.clock.now):
            words = "the peers of this node refuse its certificate: was the cluster's root changed while it was away?"
            here.events.tell("trust", f"{words} {REINVITE} A clock that is days off, here or there, does the same.")

    @property
    def clock_behind_s(self) -> float:
        """By how much this host's clock is behind at least, if that keeps this node from its peers; else 0."""
        here = self._node
        behind_s = here.standing.tls.made_s - here.clock.wall_s()
        return behind_s if behind_s > BACKDATED_DAYS * DAY_S and here.cluster.is_isolated else 0.0

    def _blame_clock(self) -> None:
        here = self._node
        if self._told.allows("clock", here.clock.now):
            words = f"this host's clock is at least {self.clock_behind_s / DAY_S:.0f} days behind"
            here.events.tell("clock", f"{words}, so the cluster's certificates are not valid yet here; {SET_CLOCK}")
        if not self._is_watching_clock:
            self._watch_clock()

    def _watch_clock(self) -> None:
        self._is_watching_clock = bool(self.clock_behind_s)
        if self._is_watching_clock:
            self._node.clock.after(CLOCK_AGAIN_S, lambda now: self._watch_clock())
        else:
            self._node.events.tell("clock", "this host's clock no longer keeps the node from its peers")
            self.renewal.clock_was_set()

    @property
    def is_left_behind(self) -> bool:
        """This node is all alone, because its peers refuse its certificate."""
        here = self._node
        return here.cluster.is_isolated and here.clock.now < self._refused_at + REFUSED_S

    # What operators order; this node has to vouch for all but ``revoke``

    def invite(
        self, uses_max: int, expires_s: int, done: Callable[[Token], None], failed: OnFailure, *, vouches: bool
    ) -> None:
        """Issue an invitation. Raises ``TooManyInvitations``."""
        here = self._node
        root, secret = here.standing.ledger.present, here.standing.present_secret
        assert secret is not None
        id = here.random_bytes(INVITATION_ID_SIZE_BYTES).hex()
        writes = here.invitations.issue(ClusterInvitation(id, uses_max, expires_s, vouches), here.clock.wall_s())

        def certified(answer: GuestCertified) -> None:
            certificate = here.standing.chain(root.public, answer.certificate)
            cluster = here.standing.ledger.cluster
            token = Token(
                cluster, here.node, (here.swim.address,), id, expires_s, root.certificate, certificate, answer.number
            )
            here.persist(writes, lambda at: done(token))

        here.questions.ask(CertifyGuest(root.certificate, secret.tls_key, GUEST + id), certified, failed)

    def revoke(self, invitation: str, done: OnDone) -> None:
        self._node.persist(self._node.invitations.revoke(invitation), lambda at: done())

    def expel(self, node: NodeId, operator: bytes, done: OnDone) -> None:
        here = self._node
        name = here.cluster.display_name(node)
        self.ledger_sync.state(Expulsion(node, name, here.node, operator, int(here.clock.wall_s())), done)

    def admit(self, operator: bytes, done: OnDone) -> None:
        """Let the operator with this public key command the cluster, through any node."""
        here = self._node
        self.ledger_sync.state(OperatorAdmission(operator, here.node, int(here.clock.wall_s())), done)

    # Joining

    def take_over(self, issuer: Peer, tls_key: str, approval: Approval, entered: OnDone, refused: OnFailure) -> None:
        """Belong to the cluster into which ``issuer`` has let this node: another one, or the same again.

        Raises ``BadStatement``.
        """
        here = self._node
        is_another = approval.cluster != here.standing.ledger.cluster
        writes = here.standing.join(tls_key, approval, here.clock.wall_s())
        writes += here.invitations.forget_all() if is_another else []
        writes += here.enrolment.joined(approval.cluster, approval.secret)
        writes.append(put_peer(issuer.node, issuer.address))

        def durable(at: float) -> None:
            here.standing.joined()
            here.standing_changed()
            for node in here.standing.ledger.expulsions:
                here.cast_out(node)
                here.cut(node)
            credentials = here.standing.credentials(here.clock.wall_s())
            self.renewal.credentials_shown(credentials)
            here.questions.ask(InstallCredentials(credentials), lambda done: entered(), refused)

        here.persist(writes, durable)

    # What follows from a new statement

    def _accepted(self, signed: Signed) -> None:
        match signed.statement:
            case Expulsion() as expulsion:
                self._expulsion(signed, expulsion)
            case Rotation() as rotation:
                self._rotation(rotation)
            case OperatorAdmission(operator):
                self._node.events.tell("trust", f"the operator {operator.hex()[:8]} may command the cluster")

    def _rotation(self, rotation: Rotation) -> None:
        if rotation.is_urgent:
            self.registrar.close_to_strangers(self._node.known_members())
        self._node.events.tell("trust", "the cluster's root was changed")
        self.renewal.root_changed(is_urgent=rotation.is_urgent)

    def _expulsion(self, signed: Signed, expulsion: Expulsion) -> None:
        here, ledger = self._node, self._node.standing.ledger
        node, by = expulsion.node, here.cluster.display_name(expulsion.by)
        is_first = len(ledger.expulsions[node]) == 1
        if node == here.node:
            words = f"{by} expelled this node: it starts nothing any more; "
            words += "'gary leave' stops its containers and makes it a cluster of its own"
            here.events.tell("expelled", words)
            return
        for opponent in ledger.opponents(node):
            names = f"{here.cluster.display_name(opponent)} and {expulsion.name}"
            here.events.tell("expelled", f"{names} have expelled each other: both are out")
        if not is_first:
            return
        here.events.tell("expelled", f"{expulsion.name} was expelled by {by}")
        here.outbox.send(node, LedgerStatements((signed.raw,)))
        here.cast_out(node)
        here.clock.after(FAREWELL_S, lambda now: here.cut(node))
