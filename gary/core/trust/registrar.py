"""The node that certifies others: guests who come with an invitation, and members that need a new certificate.

Whoever is approved gets a certificate for its TLS key and all statements of the cluster. If it is to vouch as well, it
also gets the root's secret half, sealed to its key.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from gary.core.certificate_requests import Certified, Certify
from gary.core.trust.invitations import ClusterInvitation
from gary.core.trust.join_request import Approval, Decision, JoinRequest, Rejection
from gary.core.trust.keys import seal
from gary.core.trust.node import TrustingNode
from gary.core.trust.rate_limit import RateLimit
from gary.identity import NodeId

TOLD_AGAIN_S = 60.0
"""A guest who comes again and again with the same bad invitation is an event only so often."""
ASKED_AGAIN_S = 1.0
"""A member that asks for certificates more often gets no answer."""
DOES_NOT_VOUCH = "the node there does not vouch for the cluster's present root"


class Registrar:
    """Each application is answered by one call of ``reply``, or not at all."""

    def __init__(self, here: TrustingNode) -> None:
        self._node = here
        self._told = RateLimit(TOLD_AGAIN_S)
        self._asked = RateLimit(ASKED_AGAIN_S)
        self._members_before: Collection[NodeId] | None = None

    def close_to_strangers(self, members: Collection[NodeId]) -> None:
        """The former root's secret was stolen. From now on only ``members`` get certificates without an invitation."""
        self._members_before = frozenset(members)

    def guest_application(self, id: str, application: JoinRequest, reply: Callable[[Decision], None]) -> None:
        """A guest who holds the invitation ``id`` applies."""
        here = self._node
        invitation = here.invitations.get(id)
        if invitation is None:
            here.counters["guests_rejected"] += 1
            reply(Rejection("the node there does not know the invitation; only the one that issued it does"))
            return
        reason = invitation.why_not(application.node, here.clock.wall_s()) or self._why_not(application)
        if reason:
            here.counters["guests_rejected"] += 1
            if self._told.allows((id, application.node, reason), here.clock.now):
                here.events.tell("invitation", f"{_called(application)} was not let in: {reason}")
            reply(Rejection(reason))
            return
        # The use is on the disk before the guest is let in: a restart does not forget it.
        uses = here.invitations.admit(invitation.id, application.node)
        here.persist(uses, lambda at: self._admit(invitation, application, reply))

    def _admit(
        self, invitation: ClusterInvitation, application: JoinRequest, reply: Callable[[Decision], None]
    ) -> None:
        """``invitation``: as it was before this use."""
        reason = self._why_not(application)
        if reason:  # Since it applied, the root was changed or the node was expelled.
            reply(Rejection(reason))
            return
        self._certify(application, reply, gives_secret=application.vouches and invitation.vouches)
        if application.node not in invitation.admitted:
            left = invitation.uses_max - len(invitation.admitted) - 1
            self._node.events.tell("invitation", f"{_called(application)} was let in; {left} more may come")

    def member_application(self, member: NodeId, application: JoinRequest, reply: Callable[[Decision], None]) -> None:
        """A member applies for a certificate of the present root."""
        here = self._node
        if not self._asked.allows(member, here.clock.now):
            here.counters["members_too_eager"] += 1
            return
        if not here.standing.vouches:
            here.counters["members_sent_on"] += 1
            reply(Rejection(DOES_NOT_VOUCH, others_may=True))
            return
        reason = self._why_not_member(member, application)
        if reason:
            here.counters["members_rejected"] += 1
            here.events.tell("trust", f"{here.cluster.display_name(member)} got no certificate: {reason}")
            reply(Rejection(reason))
            return
        had_vouched = application.has_vouched(here.standing.ledger.entitling_roots())
        self._certify(application, reply, gives_secret=application.vouches and had_vouched)

    def _why_not_member(self, member: NodeId, application: JoinRequest) -> str:
        """Why ``member`` gets no certificate; empty if it does."""
        if self._members_before is not None and member not in self._members_before:
            return "the root's secret was stolen, and this node was not a member before that was known"
        return "the applicant is another node" if application.node != member else self._why_not(application)

    def _why_not(self, application: JoinRequest) -> str:
        """Why nobody gets a certificate by this application; empty if somebody does."""
        here = self._node
        if not application.is_genuine:
            return "the applicant does not own the key that it names"
        if application.node in here.standing.ledger.expulsions:
            return "the node was expelled"
        if not here.standing.vouches:
            return DOES_NOT_VOUCH
        return ""

    def _certify(self, application: JoinRequest, reply: Callable[[Decision], None], *, gives_secret: bool) -> None:
        here, root = self._node, self._node.standing.ledger.present
        secret = here.standing.secret(root.public)
        assert secret is not None

        def certified(answer: Certified) -> None:
            standing = here.standing
            sealed = seal(application.public, secret.encode(), here.random_bytes) if gives_secret else b""
            approval = Approval(
                standing.ledger.cluster,
                here.enrolment.secret,
                standing.ledger.founding,
                tuple(standing.ledger.raws),
                root.public,
                standing.chain(root.public, answer.certificate),
                sealed,
            )
            reply(approval)

        def failed(reason: str) -> None:
            here.events.tell("trust", reason)
            reply(Rejection("the node there cannot make certificates: see its log"))

        certify = Certify(root.certificate, secret.tls_key, application.tls_public, application.node)
        here.questions.ask(certify, certified, failed)


def _called(application: JoinRequest) -> str:
    """What people know the applicant by."""
    return application.name or application.node[:8]
