"""What gossip tells this node of others, and what follows from it."""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.advertisements import decode_profile
from gary.core.cluster import NodeChange
from gary.core.effects import Alarm, SetAlarm
from gary.core.inbox import Inbox
from gary.core.node import Node
from gary.core.trust.keys import node_id_of
from gary.core.trust.rate_limit import RateLimit
from gary.identity import NodeId
from gossip import (
    AdvertisementChanged,
    CancelTimer,
    Deliver,
    Effect,
    EpochRaised,
    Forgotten,
    Heard,
    IdentityConflict,
    Joined,
    JoinFailed,
    MarkDiffers,
    Member,
    MemberChanged,
    Send,
    SetTimer,
    Status,
)

PEERS_S = 1.0
"""Changes of peers that come within this time of each other are written down once."""
REMIND_AGAIN_S = 60.0


class Gossip:
    """``have_peers_changed``: since they were last written down."""

    def __init__(self, here: Node) -> None:
        self.have_peers_changed = True
        self._here = here
        self._inbox = Inbox(here)
        self._are_peers_due = False
        self._reminded = RateLimit(REMIND_AGAIN_S)

    def remember_peers_soon(self) -> None:
        """Write them down in a while, if they have changed."""
        if self.have_peers_changed and not self._are_peers_due:
            self._are_peers_due = True
            self._here.emit([SetAlarm(Alarm("peers", "", 0), PEERS_S)])

    def remember_peers(self) -> None:
        """The alarm of ``remember_peers_soon`` went off."""
        self._are_peers_due = self.have_peers_changed = False
        self._here.remember_peers()

    def take(self, effects: Sequence[Effect]) -> None:
        """Do what ``gossip`` asks for, and what follows from its news, in the order in which they come."""
        here = self._here
        for effect in effects:
            if isinstance(effect, (Send, SetTimer, CancelTimer)):  # which nearly all are
                here.emit_one(effect)
                continue
            match effect:
                case Deliver(sender, payload):
                    self._inbox.deliver(sender, payload)
                case MemberChanged(member, before):
                    self._member_changed(member, before)
                case AdvertisementChanged(node):
                    self._advertisement_changed(node)
                case Joined():
                    self._joined()
                case JoinFailed(address, reason, detail):
                    here.commands.join_failed(address, reason, detail)
                case IdentityConflict(node, address):
                    words = f"node id {node} lives twice, here and at {address}: was a state directory copied?"
                    here.events.tell("conflict", words)
                case EpochRaised(epoch):
                    here.raise_epoch(epoch)
                case Heard(_, body):
                    here.trust.ledger_sync.heard(body)
                case MarkDiffers(node):
                    here.trust.ledger_sync.mark_differs(node)
                case Forgotten(node):
                    self.have_peers_changed = True
                    here.cluster.forget(node)
                    here.owner_tells(node, ())

    def _member_changed(self, member: Member, before: Status | None) -> None:
        here, node = self._here, member.node
        if node == here.node:
            return
        self.have_peers_changed = True
        self._recognise_former_self(node)
        # Others may still believe that this host's former node is alive. It is not: this node runs in its place.
        status = Status.DEAD if node in here.enrolment.former and member.status.live else member.status
        change = here.cluster.update(node, status, member.incarnation.epoch, here.clock.now)
        if node not in here.cluster.alive:
            here.requests.gone(node)
            self._inbox.gone(node)
        here.cluster.tell_of(node, member.status, before)
        if change is NodeChange.CAME:
            self._remind(node)
        if status is Status.DEAD and before is not Status.DEAD:
            here.absentees.consider(node)
        if change is not NodeChange.NONE:
            here.members_changed(node, change)

    def _recognise_former_self(self, node: NodeId) -> None:
        """A node at this node's own address was this host before its disk was lost: its containers are here."""
        here, member = self._here, self._here.swim.member(node)
        writes = here.enrolment.recognise(node) if member is not None and member.address == here.swim.address else []
        if writes:
            here.persist(writes)
            here.events.tell("member", f"this host was node {node[:8]} before; its containers are looked after")
            here.observe()

    def distinguish(self, node: NodeId) -> None:
        """It speaks, so it is another host, which had this one's address before."""
        here, member = self._here, self._here.swim.member(node)
        here.persist(here.enrolment.distinguish(node))
        here.observe()
        if member is not None:
            self._member_changed(member, None)

    def _advertisement_changed(self, node: NodeId) -> None:
        here = self._here
        if node == here.node:
            return
        advertisement = here.swim.advertisement(node)
        profile = None if advertisement is None else decode_profile(advertisement.body)
        if profile is None or profile.room.node != node or node_id_of(profile.key) != node:
            here.counters["advertisements_malformed"] += 1
        else:
            if here.cluster.introduced(node, profile):
                here.members_changed(node, NodeChange.OFFERS)
            if node in here.enrolment.peers and profile.name != here.enrolment.name_of(node):
                self.have_peers_changed = True
            here.owner_tells(node, profile.keeps)
            here.settle(profile.settled)
            self._remind(node)

    def _remind(self, node: NodeId) -> None:
        """Tell ``node`` if it says that it holds what was removed, as far as is known here: its disk may be an older
        copy, and all that it knows of may have forgotten. If it was deployed anew nothing comes of it.
        """
        here = self._here
        advertisement, epoch = here.swim.advertisement(node), here.cluster.alive.get(node)
        if advertisement is None or epoch is None:
            return
        for id in advertisement.names:
            is_removed = id in here.tombstones and id not in here.deployments
            if is_removed and self._reminded.allows((node, epoch, id), here.clock.now):
                here.tell_removed(node, id)

    def _joined(self) -> None:
        here = self._here
        here.advertising.publish_again()
        here.remember_peers()
        here.persist([], lambda at: here.commands.joined())
