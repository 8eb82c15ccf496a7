"""The entry point for cluster security: inviting, admitting, joining and expelling nodes, and rotating the CA.

It creates the components of this package, dispatches messages to them, and reacts to new ledger statements.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from gary.core.access.trust.ca_rotation import CaRotation
from gary.core.access.trust.callbacks import OnDone, OnFailure
from gary.core.access.trust.expiry_watch import ExpiryWatch
from gary.core.access.trust.hold import Hold
from gary.core.access.trust.invitations import ClusterInvitation
from gary.core.access.trust.join_request import (
    Approval,
    Decision,
    InvalidJoinRequest,
    JoinRequest,
    addressee,
    decode,
    open_answer,
    seal_answer,
)
from gary.core.access.trust.ledger import Pin
from gary.core.access.trust.ledger_entries import (
    ClusterGrant,
    Expulsion,
    OperatorAdmission,
    PatternGrant,
    Receiver,
    Revocation,
    Rotation,
    Signed,
    is_ban,
)
from gary.core.access.trust.ledger_sync import LedgerSync
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.rate_limit import RateLimit
from gary.core.access.trust.registrar import Registrar
from gary.core.access.trust.renewal import Renewal
from gary.core.access.trust.state import RootSecret
from gary.core.io.certificate_requests import CertifyGuest
from gary.core.io.io_requests import InstallCredentials
from gary.core.messaging.messages import CertificateExchange, LedgerStatements
from gary.core.storage.stored_records import put_peer
from gary.core.tasks import wait_for
from gary.model.identity import NodeId
from gossip.transport import GUEST, NOT_TRUSTED, Peer

if TYPE_CHECKING:
    from gary.core.access.trust.tokens import Token

FAREWELL_S = 0.5
"""How long an expelled node's connections stay open, so that it can be notified."""
INVITATION_ID_SIZE_BYTES = 16
TELL_AGAIN_S = 600.0
REFUSED_S = 60.0
"""How long a peer's rejection of this node's certificate counts. Retries come sooner, so a lasting one is renewed."""
REINVITE = "To rejoin, run 'gary invite' on another node, then 'gary join --token-file FILE' here."


class Trust:
    def __init__(self, here: TrustNode, present_at_s: int = 0) -> None:
        self._node = here
        self.hold = Hold(here, present_at_s)
        self.registrar = Registrar(here)
        self.ledger_sync = LedgerSync(here, self._accepted)
        self.renewal = Renewal(here, self.ledger_sync.repeat_revocations)
        self.expiry_watch = ExpiryWatch(here, self.renewal.check_now)
        self.ca_rotation = CaRotation(here, self.ledger_sync.publish)
        self._warnings = RateLimit(TELL_AGAIN_S)
        self._refused_at = float("-inf")
        self._pin: Pin | None = None

    def start(self) -> None:
        here = self._node
        for node in here.standing.ledger.expulsions:
            here.disconnect(node)
        unreadable = here.standing.drop_unreadable()
        if unreadable:
            here.persist(unreadable)
            message = (
                f"cannot read {len(unreadable)} of the trust ledger's entries from disk; other nodes will send "
                "them again"
            )
            here.events.tell("storage", message)
        self.ledger_sync.erase()
        self._follow_pin()
        self.renewal.start()
        self.expiry_watch.start()

    # Messages

    def handle_join_frame(self, guest: str, frame: bytes, reply: Callable[[bytes], None]) -> None:
        """Handle a join request from a node that holds an invitation but is not in the cluster yet."""
        request = self._decode_request(frame)
        if request is not None:
            invitation = guest.removeprefix(GUEST).partition(":")[0]
            self.registrar.handle_join_request(invitation, request, self._sealing(request, reply))

    def certificate_exchange(self, sender: NodeId, body: bytes) -> None:
        """Handle a peer's certificate request, or its response to this node's request."""
        if body.startswith(addressee(self._node.node)):
            self._answer(sender, body)
            return
        request = self._decode_request(body)
        if request is not None:
            reply = self._sealing(request, lambda answer: self._node.outbox.send(sender, CertificateExchange(answer)))
            self.registrar.handle_renewal_request(sender, request, reply)

    def _answer(self, sender: NodeId, sealed: bytes) -> None:
        try:
            answer = open_answer(sealed, self._node.key)
        except InvalidJoinRequest:
            self._node.counters["entries_malformed"] += 1
            return
        if not isinstance(answer, JoinRequest):
            self.renewal.decision(sender, answer)

    def _decode_request(self, frame: bytes) -> JoinRequest | None:
        try:
            message = decode(frame)
        except InvalidJoinRequest:
            message = None
        if isinstance(message, JoinRequest):
            return message
        self._node.counters["entries_malformed"] += 1
        return None

    def _sealing(self, request: JoinRequest, reply: Callable[[bytes], None]) -> Callable[[Decision], None]:
        """Wrap ``reply`` so that the response to a join request is encrypted for the requesting node."""
        return lambda decision: reply(seal_answer(decision, request.public, self._node.random_bytes))

    # When peers reject this node's certificate

    def unreachable(self, address: str, reason: str) -> None:
        """Diagnose a failed connection to the peer at ``address``, and log an event if certificates are the cause.

        If no peer is reachable and one rejects this node's certificate, the CA was probably rotated while this node was
        down.
        """
        here = self._node
        if not (reason.startswith(NOT_TRUSTED) and address in here.enrolment.addresses):
            return
        self.hold.rejected_by(address)
        if not here.cluster.is_isolated:
            return
        self._refused_at = here.clock.now
        if self._warnings.allows("refused", here.clock.now):
            message = (
                "other nodes reject this node's certificate, probably because the cluster's CA was rotated while "
                "it was down."
            )
            here.events.tell("trust", f"{message} {REINVITE}")

    @property
    def is_left_behind(self) -> bool:
        """Whether this node is cut off from the cluster because its peers reject its certificate."""
        here = self._node
        return here.cluster.is_isolated and here.clock.now < self._refused_at + REFUSED_S

    # Operator commands. All except ``revoke`` and ``import_ca_key`` require the CA key.

    async def invite(self, uses_max: int, expires_s: int, *, vouches: bool) -> Token:
        """Create an invitation to join the cluster. Raises ``TooManyInvitations`` or ``TaskFailed``."""
        here = self._node
        root, secret = here.standing.ledger.present, here.standing.current_ca_key
        assert secret is not None
        id = here.random_bytes(INVITATION_ID_SIZE_BYTES).hex()
        writes = here.invitations.issue(ClusterInvitation(id, uses_max, expires_s, vouches), here.clock.wall_s())
        guest = await here.tasks.io(CertifyGuest(root.certificate, secret.tls_key, GUEST + id))
        certificate, cluster = here.standing.chain(root.public, guest.certificate), here.standing.ledger.cluster
        await wait_for(here.persist, writes)
        from gary.core.access.trust.tokens import Token

        return Token(
            cluster, here.node, (here.swim.address,), id, expires_s, root.certificate, certificate, guest.number
        )

    def revoke(self, invitation: str, done: OnDone) -> None:
        self._node.persist(self._node.invitations.revoke(invitation), lambda at: done())

    def expel(self, node: NodeId, operator: bytes, done: OnDone) -> None:
        here = self._node
        name = here.cluster.display_name(node)
        self.ledger_sync.state(Expulsion(node, name, here.node, operator, int(here.clock.wall_s())), done)

    async def import_ca_key(self, secret: RootSecret) -> None:
        """Save the key of the current CA, and tell the other nodes that this node holds it."""
        here = self._node
        await wait_for(here.persist, here.standing.store_ca_key(secret.key.public, secret))
        here.announce_trust_state()

    # Joining

    async def enter(self, token: Token, addresses: Sequence[str]) -> str:
        """See ``join_client.enter``. Most agents never load that module, because they have joined long ago."""
        from gary.core.access.trust.join_client import enter

        return await enter(self._node, token, addresses)

    def complete_join(
        self, issuer: Peer, tls_key: str, approval: Approval, entered: OnDone, refused: OnFailure
    ) -> None:
        """Save and install the credentials of the cluster to which ``issuer`` has admitted this node.

        This may be the node's current cluster. Raises ``BadStatement``.
        """
        here = self._node
        is_another = approval.cluster != here.standing.ledger.cluster
        writes = here.standing.join(tls_key, approval, here.clock.wall_s())
        writes += here.invitations.forget_all() if is_another else []
        writes += here.enrolment.joined(approval.cluster, approval.secret)
        writes.append(put_peer(issuer.node, issuer.address))

        def durable(at: float) -> None:
            here.standing.joined()
            self.expiry_watch.start()
            self._follow_pin()
            here.announce_trust_state()
            for node in here.standing.ledger.expulsions:
                here.remove_expelled(node)
                here.disconnect(node)
            credentials = here.standing.credentials(here.clock.wall_s())
            self.renewal.credentials_installed(credentials)
            here.questions.ask(InstallCredentials(credentials), lambda done: entered(), refused)

        here.persist(writes, durable)

    # Reacting to new ledger statements

    def _accepted(self, signed: Signed) -> None:
        self._follow_pin()
        self.ledger_sync.repeat_revocations()
        tell = partial(self._node.events.tell, is_common=True)
        match signed.statement:
            case Expulsion() as expulsion:
                self._expulsion(signed, expulsion)
            case Rotation() as rotation:
                self._rotation(rotation)
            case OperatorAdmission(operator):
                tell("trust", f"the operator with the key {operator.hex()[:8]} may now run cluster-wide commands")
            case ClusterGrant(operator, role=role):
                tell("trust", f"the key {operator.hex()} now has the role {role} for the cluster")
            case PatternGrant(operator, pattern=pattern):
                tell("trust", f"the key {operator.hex()} may now create the applications {pattern}")
            case Receiver(name):
                tell("notify", f"the receiver {name} was added")
            case Revocation(b""):
                tell("notify", "a receiver was removed")
            case Revocation(operator) if is_ban(signed.statement):
                tell("trust", f"the key {operator.hex()} was revoked everywhere")
            case Revocation(operator):
                tell("trust", f"the cluster grant of the key {operator.hex()} was revoked")
        self._node.check_access()

    def _follow_pin(self) -> None:
        """Act on a retirement that is new to this agent. It may have removed the current CA, grants and expulsions."""
        here, ledger = self._node, self._node.standing.ledger
        if ledger.pin is None or ledger.pin == self._pin:
            return
        self._pin = ledger.pin
        if (rotation := ledger.rotation(ledger.pin.root)) is not None:
            self.registrar.restrict_to_members(ledger.pin.members, rotation.until_s)
        self.renewal.root_changed(is_urgent=True)
        if blocked := sorted(map(here.cluster.display_name, here.cluster.expelled - ledger.expulsions.keys())):
            message = (
                f"the expulsion of {', '.join(blocked)} no longer counts, because a retired CA key signed it; expel "
                "again if you meant it, or restart this node's agent to reconnect"
            )
            here.events.tell("trust", message)

    def _rotation(self, rotation: Rotation) -> None:
        self.expiry_watch.rotated(rotation)
        if rotation.is_urgent:
            self.registrar.restrict_to_members(self._node.known_members(), rotation.until_s)
        self._node.events.tell("trust", "the cluster's root CA was rotated", is_common=True)
        self.renewal.root_changed(is_urgent=rotation.is_urgent)

    def _expulsion(self, signed: Signed, expulsion: Expulsion) -> None:
        here, ledger = self._node, self._node.standing.ledger
        node, by = expulsion.node, here.cluster.display_name(expulsion.by)
        is_first = len(ledger.expulsions[node]) == 1
        if node == here.node:
            message = f"{by} expelled this node from the cluster, so it starts no more containers; "
            message += "run 'gary leave' to stop its containers and make it a single-node cluster"
            here.events.tell("expelled", message)
            here.check_access()
            return
        for opponent in ledger.opponents(node):
            names = f"{here.cluster.display_name(opponent)} and {expulsion.name}"
            here.events.tell("expelled", f"{names} have expelled each other, so both are banned from the cluster")
        if not is_first:
            return
        here.events.tell("expelled", f"node {expulsion.name} was expelled from the cluster by {by}", is_common=True)
        here.outbox.send(node, LedgerStatements((signed.raw,)))
        here.remove_expelled(node)
        here.clock.after(FAREWELL_S, lambda now: here.disconnect(node))
