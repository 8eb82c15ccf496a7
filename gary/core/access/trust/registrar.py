"""Issue certificates to nodes that join with an invitation, and to cluster nodes that need a new certificate.

An approved node gets a certificate for its TLS key, and the whole trust ledger. If it is to hold the CA key, it also
gets that key, encrypted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from gary.core.access.trust.ca_rotation import URGENT_OVERLAP_S
from gary.core.access.trust.invitations import ClusterInvitation
from gary.core.access.trust.join_request import Approval, Decision, JoinRequest, Rejection
from gary.core.access.trust.keys import seal
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.rate_limit import RateLimit
from gary.core.io.certificate_requests import Certified, Certify
from gary.model.identity import NodeId

LOG_INTERVAL_S = 60.0
"""Repeated join attempts with the same bad invitation are logged at most once in this interval."""
ASKED_AGAIN_S = 1.0
"""A node that requests certificates more often than this is ignored."""
NO_CA_KEY = "the contacted node does not hold the cluster's current CA key"


class Registrar:
    """The server side of join and certificate requests. ``reply`` is called at most once per request."""

    def __init__(self, here: TrustNode) -> None:
        self._node = here
        self._logged_refusals = RateLimit(LOG_INTERVAL_S)
        self._request_limit = RateLimit(ASKED_AGAIN_S)
        self._members_before: Collection[NodeId] = ()
        self._restricted_until = float("-inf")

    def restrict_to_members(self, members: Collection[NodeId], until_s: int) -> None:
        """Renew only the certificates of ``members``, because a stolen CA is trusted until the Unix time ``until_s``.

        The restriction lasts a little longer, until the connections that rely on that CA are closed.
        """
        clock, self._members_before = self._node.clock, frozenset(members)
        if not self._node.standing.expiries.has_passed(until_s, clock.wall_s() - URGENT_OVERLAP_S):
            self._restricted_until = clock.now + 2 * URGENT_OVERLAP_S

    def handle_join_request(self, id: str, request: JoinRequest, reply: Callable[[Decision], None]) -> None:
        """Handle a join request from a new node that holds the invitation ``id``."""
        here = self._node
        invitation = here.invitations.get(id)
        if invitation is None:
            here.counters["guests_rejected"] += 1
            reply(
                Rejection(
                    "the contacted node does not know this invitation; only the node that created it can accept it"
                )
            )
            return
        wall_s = here.standing.expiries.time_for(invitation.expires_s, here.clock.wall_s())
        reason = invitation.why_not(request.node, wall_s) or self._rejection_reason(request)
        if reason:
            here.counters["guests_rejected"] += 1
            if self._logged_refusals.allows((id, request.node, reason), here.clock.now):
                here.events.tell("invitation", f"refused the join request of {_display_name(request)}: {reason}")
            reply(Rejection(reason))
            return
        # Save the use before admitting the node, so that a restart cannot forget it.
        uses = here.invitations.admit(invitation.id, request.node)
        here.persist(uses, lambda at: self._admit(invitation, request, reply))

    def _admit(self, invitation: ClusterInvitation, request: JoinRequest, reply: Callable[[Decision], None]) -> None:
        """Issue the certificate to a joining node. ``invitation`` does not count this use yet."""
        reason = self._rejection_reason(request)
        if reason:  # The CA was rotated or the node was expelled since the request arrived.
            reply(Rejection(reason))
            return
        self._certify(request, reply, gives_secret=request.vouches and invitation.vouches)
        if request.node not in invitation.admitted:
            left = invitation.uses_max - len(invitation.admitted) - 1
            self._node.events.tell(
                "invitation", f"admitted {_display_name(request)} to the cluster; uses left on the invitation: {left}"
            )

    def handle_renewal_request(self, member: NodeId, request: JoinRequest, reply: Callable[[Decision], None]) -> None:
        """Handle a cluster node's request for a certificate from the current root CA."""
        here = self._node
        if not self._request_limit.allows(member, here.clock.now):
            here.counters["members_too_eager"] += 1
            return
        if not here.standing.vouches:
            here.counters["members_sent_on"] += 1
            reply(Rejection(NO_CA_KEY, others_may=True))
            return
        reason = self._member_rejection_reason(member, request)
        if reason:
            here.counters["members_rejected"] += 1
            here.events.tell(
                "trust", f"refused to issue a certificate to {here.cluster.display_name(member)}: {reason}"
            )
            reply(Rejection(reason))
            return
        had_vouched = request.holds_ca_key_of(here.standing.ledger.entitling_roots(member))
        self._certify(request, reply, gives_secret=request.vouches and had_vouched)

    def _member_rejection_reason(self, member: NodeId, request: JoinRequest) -> str:
        """Return why the cluster node ``member`` cannot get a new certificate, or an empty string if it can."""
        if self._node.clock.now < self._restricted_until and member not in self._members_before:
            return "the old CA key was reported stolen, and the requesting node was not in the cluster before then"
        return (
            "the certificate request names a different node than its sender"
            if request.node != member
            else self._rejection_reason(request)
        )

    def _rejection_reason(self, request: JoinRequest) -> str:
        """Return why the certificate request must be rejected, or an empty string if it is acceptable."""
        here = self._node
        if not request.is_signed_by_node:
            return "the certificate request is not signed with the requesting node's key"
        if request.node in here.standing.ledger.expulsions:
            return "the node was expelled from the cluster"
        if not here.standing.vouches:
            return NO_CA_KEY
        return ""

    def _certify(self, request: JoinRequest, reply: Callable[[Decision], None], *, gives_secret: bool) -> None:
        here, root = self._node, self._node.standing.ledger.present
        secret = here.standing.secret(root.public)
        assert secret is not None

        def certified(answer: Certified) -> None:
            standing = here.standing
            sealed = seal(request.public, secret.encode(), here.random_bytes) if gives_secret else b""
            approval = Approval(
                standing.ledger.cluster,
                here.enrolment.secret,
                standing.ledger.founding,
                tuple(signed.raw for signed in standing.ledger.statements),
                root.public,
                standing.chain(root.public, answer.certificate),
                sealed,
            )
            reply(approval)

        def failed(reason: str) -> None:
            here.events.tell("trust", reason)
            reply(Rejection("the contacted node cannot create certificates; check its agent's log"))

        certify = Certify(root.certificate, secret.tls_key, request.tls_public, request.node)
        here.questions.ask(certify, certified, failed)


def _display_name(request: JoinRequest) -> str:
    """Return the requesting node's name for messages, or the start of its id if it has no name."""
    return request.name or request.node[:8]
