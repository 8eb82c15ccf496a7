"""Handle events from the gossip membership protocol, such as peers that join, fail or change their advertisement."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.access.trust.rate_limit import RateLimit
from gary.core.clock import DelayedCall
from gary.core.inbox import Inbox
from gary.core.node import Node
from gary.core.nodes.cluster import NodeChange
from gary.core.nodes.node_profile import decode_profile
from gary.model.identity import NodeId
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
from gossip.membership.swim import PEERS_MAX

PEERS_S = 1.0
"""Changes to the peer list within this interval are written to disk together."""
REMOVAL_NOTICE_INTERVAL_S = 60.0


class Gossip:
    """The handler for effects of ``gossip.Swim``. ``have_peers_changed``: the peer list on disk is out of date."""

    def __init__(self, here: Node, found_duplicate: Callable[[], None]) -> None:
        self.have_peers_changed = True
        self._here = here
        self._found_duplicate = found_duplicate
        self.inbox = Inbox(here)
        self._peers_write = DelayedCall(here.clock, PEERS_S, self._remember_peers)
        self._removal_notices = RateLimit(REMOVAL_NOTICE_INTERVAL_S)

    def remember_peers_soon(self) -> None:
        """Schedule writing the peer list to disk, if it has changed."""
        if self.have_peers_changed:
            self._peers_write.schedule()

    def _remember_peers(self) -> None:
        self.have_peers_changed = False
        self._here.remember_peers()

    def take(self, effects: Sequence[Effect]) -> None:
        """Handle the effects of the membership protocol in order: pass on sends and timers, and react to its events."""
        here = self._here
        for effect in effects:
            if isinstance(effect, (Send, SetTimer, CancelTimer)):  # The most common case.
                here.emit([effect])
                continue
            match effect:
                case Deliver(sender, payload):
                    self.inbox.deliver(sender, payload)
                case MemberChanged(member, before):
                    self._member_changed(member, before)
                case AdvertisementChanged(node):
                    self._advertisement_changed(node)
                case Joined():
                    self._joined()
                case JoinFailed():
                    here.join_ended(effect)
                case IdentityConflict(node, address):
                    message = (
                        f"duplicate node id {node}: the node at {address} uses it too, so one of the two hosts is "
                        "a clone; run 'gary doctor' there"
                    )
                    here.events.tell("conflict", message)
                    self._found_duplicate()
                case EpochRaised(epoch):
                    here.raise_epoch(epoch)
                case Heard(_, body):
                    here.trust.ledger_sync.heard(body)
                case MarkDiffers(node):
                    here.trust.ledger_sync.mark_differs(node)
                case Forgotten(node):
                    self.have_peers_changed = True
                    here.losses.node_forgotten(node)
                    here.cluster.forget(node)
                    del here.invited_slots[node]
                    here.record_peer_data(node, ())

    def _member_changed(self, member: Member, before: Status | None) -> None:
        here, node = self._here, member.node
        if node == here.node:
            return
        if self._affects_stored_peers(member):
            self.have_peers_changed = True
        self._detect_previous_id(node)
        # Peers may still believe that this host's previous node id is alive, but this node has replaced it.
        status = Status.DEAD if node in here.enrolment.former and member.status.live else member.status
        change = here.cluster.update(node, status, member.incarnation.epoch, here.clock.now)
        if node not in here.cluster.alive:
            here.requests.gone(node, here.cluster.display_name(node))
            self.inbox.gone(node)
        here.cluster.log_status_change(node, member.status, before)
        if status is Status.LEFT:
            here.losses.node_left(node)
        if change is NodeChange.CAME:
            here.losses.node_came(node)
            here.trust.hold.end_soon_if_accepted()
            self._notify_of_removals(node)
        if change is NodeChange.CAME or status is Status.LEFT:
            here.advance_purges()
        if status is Status.DEAD and before is not Status.DEAD:
            here.restart_grace.consider(node)
        if change is not NodeChange.NONE:
            here.members_changed(node, change)
            if (profile := here.cluster.profile(node)) is not None and profile.keeps:
                here.record_peer_data(node, profile.keeps)

    def _affects_stored_peers(self, member: Member) -> bool:
        """A large cluster stores only some of its live nodes. They serve until one goes down or changes its address."""
        stored = self._here.enrolment.peers
        if len(stored) < PEERS_MAX or len(self._here.cluster.alive) <= PEERS_MAX + 1:
            return True
        return member.node in stored and not (member.status.live and member.address == stored[member.node])

    def _detect_previous_id(self, node: NodeId) -> None:
        """Take over the containers of ``node`` if it has this node's address.

        Such a node is this same host, under the id that it had before its state directory was lost.
        """
        here, member = self._here, self._here.swim.member(node)
        writes = (
            here.enrolment.add_previous_id(node) if member is not None and member.address == here.swim.address else []
        )
        if writes:
            here.persist(writes)
            here.events.tell(
                "member", f"this host previously had the node id {node[:8]}; taking over that node's containers"
            )
            here.observe()

    def remove_previous_id(self, node: NodeId) -> None:
        """Stop treating ``node`` as a previous id of this host.

        The node has sent a message, so it is a different host that once had this host's address.
        """
        here, member = self._here, self._here.swim.member(node)
        here.persist(here.enrolment.remove_previous_id(node))
        here.observe()
        if member is not None:
            self._member_changed(member, None)

    def _advertisement_changed(self, node: NodeId) -> None:
        here = self._here
        if node == here.node:
            return
        advertisement = here.swim.advertisement(node)
        profile = None if advertisement is None else decode_profile(advertisement.body)
        if advertisement is None or profile is None or profile.node != node:
            here.counters["advertisements_malformed"] += 1
        else:
            was_refused, change = node in here.cluster.refused, here.cluster.update_profile(node, profile)
            if was_refused and node not in here.cluster.refused and node in here.cluster.alive:
                change = NodeChange.CAME  # The syncs at its real return were dropped.
            if change is not NodeChange.NONE:
                here.members_changed(node, change)
            if node in here.enrolment.peers and profile.name != here.enrolment.name_of(node):
                self.have_peers_changed = True
            here.losses.advertised(node, advertisement.names)
            here.peer_advertised(node, advertisement.names)
            here.record_peer_data(node, profile.keeps)
            self._notify_of_removals(node)

    def _notify_of_removals(self, node: NodeId) -> None:
        """Notify ``node`` if it advertises a deployment that this node knows to be removed.

        Its disk may have been restored from a backup, and the peers that it knows may have forgotten the removal. The
        message has no effect if the application was deployed again.
        """
        here = self._here
        advertisement, epoch = here.swim.advertisement(node), here.cluster.alive.get(node)
        if advertisement is None or epoch is None:
            return
        for id in advertisement.names:
            is_removed = id in here.tombstones and id not in here.deployments and not here.awaits_purge(id, node)
            if is_removed and self._removal_notices.allows((node, epoch, id), here.clock.now):
                here.notify_removed(node, id)

    def _joined(self) -> None:
        here = self._here
        here.advertising.publish_again()
        here.remember_peers()
        here.persist([], lambda at: here.join_ended(None))
