"""Decode messages from other agents and dispatch each one to its handler."""

from __future__ import annotations

from crdt import CorruptReplica
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.messaging.messages import (
    Acceptance,
    Acquaintance,
    AddressClients,
    Behind,
    CallForVolunteers,
    Cancel,
    CertificateExchange,
    CompareLedger,
    ContactAnswer,
    ContactQuery,
    Dismissed,
    Entrust,
    Entrusted,
    Gone,
    GroupReport,
    GroupReports,
    Invitation,
    JournalEntries,
    JournalMarks,
    LedgerStatements,
    MalformedMessage,
    Message,
    More,
    Offer,
    OrphanQuery,
    Released,
    Request,
    Response,
    Snapshot,
    Sync,
    Without,
    decode,
)
from gary.core.messaging.rpc import PACED, RequestServer, arguments_of
from gary.core.node import Node
from gary.model.identity import WITNESS, DeploymentId, NodeId


class Inbox:
    """The dispatcher for messages from peers. Invalid messages are counted and never crash the agent (rule 8)."""

    def __init__(self, here: Node) -> None:
        self._here = here
        self._serving = RequestServer()

    def deliver(self, sender: NodeId, payload: bytes) -> None:
        try:
            message = decode(payload, self._here.settings.format)
            if message is None:
                self._here.counters["messages_unknown"] += 1
            elif not self._here.is_withheld(sender, message):
                self._received(sender, message)
        except MalformedMessage:
            self._here.counters["messages_malformed"] += 1

    def gone(self, node: NodeId) -> None:
        """Cancel the responses that are being streamed to ``node``, because it is down."""
        for responder in self._serving.gone(node):
            self._here.commands.cancel_responder(responder)

    def _received(self, sender: NodeId, message: Message) -> None:
        here, now = self._here, self._here.clock.now
        match message:
            case Request():
                self._received_request(sender, message)
            case Response():
                here.requests.response(sender, message)
            case More():
                self._serving.more(sender, message, lambda response: here.outbox.send(sender, response))
                here.requests.ask_for_more()
            case Cancel(id):
                known = self._serving.cancel(sender, id)
                if known is not None:
                    self._here.commands.cancel_responder(known)
            case CallForVolunteers(id, deployment):
                here.outbox.send(sender, Offer(id, deployment, here.advertising.room()))
            case ContactQuery(id, missing):
                heard = here.swim.last_heard(missing)
                age_s = -1.0 if heard is None else max(0.0, now - heard)
                here.outbox.send(sender, ContactAnswer(id, missing, age_s, missing not in here.cluster.alive))
            case ContactAnswer():
                for asking in list(here.deployments.values()):
                    asking.failover_delay.received_contact_answer(sender, message, now)
            case Invitation():
                self._received_invitation(sender, message)
            case CertificateExchange(body):
                here.trust.certificate_exchange(sender, body)
            case CompareLedger():
                here.trust.ledger_sync.compare_ledger(sender, message)
            case LedgerStatements(statements):
                for raw in statements:
                    here.trust.ledger_sync.heard(raw)
            case Entrust():
                here.trust.ca_rotation.entrust(sender, message)
            case Entrusted():
                here.trust.ca_rotation.entrusted(sender, message)
            case GroupReport():
                here.replicator.received(sender, message)
            case GroupReports(reports):
                for report in reports:
                    here.replicator.received(sender, report)
            case AddressClients():
                here.addresses.received(sender, message)
            case JournalEntries():
                here.journals.received_entries(sender, message)
            case JournalMarks():
                here.journals.received_marks(sender, message)
            case Sync(id) | Behind(id) | Snapshot(id) | Gone(id) | OrphanQuery(id) | Released(id) | Without(id):
                self._received_about_deployment(sender, id, message)
            case Offer(_, id) | Acceptance(_, id) | Acquaintance(id) | Dismissed(id):
                self._received_about_deployment(sender, id, message)

    def _received_about_deployment(self, sender: NodeId, id: DeploymentId, message: Message) -> None:
        deployment = self._here.deployments.get(id)
        if deployment is None:
            self._received_without_document(sender, id, message)
        else:
            self._received_for(deployment, sender, message)

    def _received_for(self, deployment: Deployment, sender: NodeId, message: Message) -> None:
        """Dispatch ``message`` to the matching handler of ``deployment``."""
        id, now = deployment.id, self._here.clock.now
        match message:
            case Sync():
                deployment.received_sync(sender, message, now)
            case Behind():
                deployment.received_behind(sender, message, now)
            case Snapshot():
                deployment.received_snapshot(sender, message, now)
            case Gone():
                deployment.received_gone(sender, message, now)
            case Acquaintance():
                deployment.unlisted.received_acquaintance(sender, message, now)
            case Dismissed():
                deployment.received_dismissed(sender, message, now)
            case Offer():
                if deployment.recruitment.received_offer(sender, message):
                    self._here.evaluate(id)
            case Acceptance():
                deployment.received_acceptance(sender, message, now)
            case OrphanQuery():
                if id in self._here.tombstones:
                    # The containers may belong to an earlier instance that the document does not list.
                    self._here.notify_removed(sender, id)
                deployment.inviter.received_orphans(sender, message, now)
            case Without():
                deployment.received_without(sender, message, now)
            case _:
                self._here.counters["messages_unexpected"] += 1

    def _received_without_document(self, sender: NodeId, id: DeploymentId, message: Message) -> None:
        """Handle a message about a deployment that this node does not have, or no longer has."""
        match message:
            case Sync() | Behind() | Snapshot() | OrphanQuery() if id in self._here.tombstones:
                self._here.notify_removed(sender, id)
            case Sync() | Behind() | Snapshot():
                self._here.outbox.send(sender, Without(id, has_left=id in self._here.left_deployments))
            case Gone(_, digests):
                self._here.orphans.gone(id, frozenset(digests))
            case Released():
                self._here.orphans.released(sender, message)

    def _received_invitation(self, sender: NodeId, invitation: Invitation) -> None:
        here, now, id = self._here, self._here.clock.now, invitation.deployment
        held = here.deployments.get(id)
        if held is not None:
            held.received_invitation(sender, invitation, now)
            return
        reason = _reason_to_decline(here, invitation)
        if reason:
            self._decline(sender, invitation, reason)
            return
        document = self._document_in(invitation, sender)
        if document is None:
            here.counters["invitations_malformed"] += 1
            return
        deployment = here.adopt(id, document)
        deployment.store.save()
        deployment.remove(here.tombstones.instances(id), here.tombstones.received(id), now)
        deployment.received_invitation(sender, invitation, now)

    def _document_in(self, invitation: Invitation, sender: NodeId) -> Document | None:
        """Load the deployment document that was sent with ``invitation``.

        Return None if it is corrupt, belongs to another deployment, or does not list both nodes as members.
        """
        try:
            document = self._here.open_document(invitation.snapshot)
        except CorruptReplica:
            return None
        is_this = self._here.enrolment.id_of(document.state.name) == invitation.deployment
        return document if is_this and {sender, self._here.node} <= set(document.state.holders) else None

    def _decline(self, sender: NodeId, invitation: Invitation, reason: str) -> None:
        # A response with no declined slots would mean that this node agrees to be a witness.
        slots = invitation.slots or (f"{WITNESS}/1",)
        declined = tuple((slot, reason) for slot in slots)
        self._here.outbox.send(sender, Acceptance(invitation.id, invitation.deployment, (), declined))

    def _received_request(self, sender: NodeId, request: Request) -> None:
        arguments = arguments_of(request)
        responder = self._serving.accept(sender, request, lambda response: self._here.outbox.send(sender, response))
        if responder is not None:
            responder.is_paced = arguments.get(PACED) is True
            self._here.counters["requests_served"] += 1
            self._here.commands.remote(sender, request.operation, arguments, responder)


def _reason_to_decline(here: Node, invitation: Invitation) -> str:
    """Return the reason why this node accepts no new work, or an empty string if it does accept work.

    A drained node still accepts documents, because its stateful replicas may need a shared network or a secret.
    """
    if here.advertising.is_leaving or (here.advertising.is_draining and invitation.slots):
        return "the node is draining"
    if here.is_purging(invitation.deployment):
        return "the node is still deleting the data of an earlier deploy"
    if here.write_queue.failure:
        return "the node cannot write to its disk"
    return "the node was expelled from the cluster" if here.is_expelled else ""
