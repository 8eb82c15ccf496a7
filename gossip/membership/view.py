"""This node's view of the cluster, and the rules for merging membership updates (claims) into it.

A claim is applied if it overrides the stored state (``gossip.membership.member``), and is then gossiped. Claims about
this node are never applied: the node replies to them, and refutes them with a higher incarnation.

Nodes trust each other's claims, but no single node can make a responsive member appear dead. A report that another
member is down, has left, or has lost its address only makes that member a suspect, with time to refute
(``gossip.membership.suspicion``). Only a member's claims about itself apply immediately.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

from gossip.membership.config import SwimConfig
from gossip.membership.digest import Digest
from gossip.membership.directory import NEVER, Advertisement, Directory, Publication
from gossip.membership.effects import (
    AdvertisementChanged,
    EpochRaised,
    Forgotten,
    IdentityConflict,
    MemberChanged,
    TimerKind,
)
from gossip.membership.local_health import LocalHealth
from gossip.membership.member import DOWN_FOR_S_MAX, Claim, Incarnation, Member, Status
from gossip.membership.member_table import Membership
from gossip.membership.messages import encode
from gossip.membership.outbox import Outbox
from gossip.membership.roll import Roll
from gossip.membership.round_trips import RoundTrips
from gossip.membership.suspicion import Evidence, Suspicions
from gossip.transport import Lane, Peer

# Ignore an unknown down member after this share of ``forget_after_s``, so that a peer that forgets it slightly later
# does not add it back.
_TOO_OLD: Final = 0.98
_CONFLICT_INTERVAL_S: Final = 10.0
# A boot epoch reported by a third node is accepted only up to ``_EPOCH_CREDIBLE``, which no real start count reaches,
# or ``_EPOCH_STEP`` above the stored epoch. A member therefore cannot be pushed to the highest incarnation, where it
# could no longer refute.
_EPOCH_CREDIBLE: Final = 2**32
_EPOCH_STEP: Final = 2**16
# A larger advertisement is encoded again for each broadcast, so that it does not take twice its size in memory.
_KEPT_ENCODING_BYTES_MAX: Final = 512
# Timers may fire slightly early. A deadline this close counts as reached.
_EARLY_S: Final = 0.001


class View:
    """One node's view of the cluster: the members, their advertisements (metadata) and the active suspicions.

    ``doubted(node)`` is called when another node suspects a member, ``gone(node)`` when a member is down, and
    ``moved(former, now)`` when a member is reported at a new address.
    """

    def __init__(
        self,
        *,
        myself: Member,
        config: SwimConfig,
        health: LocalHealth,
        round_trips: RoundTrips,
        outbox: Outbox,
        counters: defaultdict[str, int],
        expelled: Collection[str],
        doubted: Callable[[str], None],
        gone: Callable[[str], None],
        moved: Callable[[Peer, float], None],
    ) -> None:
        self.node = myself.node
        self.membership = Membership(myself)
        self.directory = Directory(config.orphans_max)
        self.digest = Digest([myself])
        self.suspicions = Suspicions(config)
        self.recently_dead: dict[str, float] = {}
        self.expelled = set(expelled) - {self.node}
        self._config = config
        self._health = health
        self._round_trips = round_trips
        self._outbox = outbox
        self._counters = counters
        self._evidence_of_death: dict[str, Evidence] = {}
        self._doubted = doubted
        self._gone = gone
        self._moved = moved
        self._confirmations_wanted = 0
        self._suspicions_at = float("inf")
        self._reap_at = float("inf")
        self._conflict_at = float("-inf")
        self._answered_at: dict[str, float] = {}
        self._refuted_at = float("-inf")
        self._refuted_to: set[str] = set()

    @property
    def has_left(self) -> bool:
        """Whether this node has announced that it leaves the cluster."""
        return self.membership.myself.status is Status.LEFT

    @property
    def has_room(self) -> bool:
        """Whether the member table can take another member, if necessary by evicting a dead one."""
        return len(self.membership) < self._config.members_max or bool(len(self.membership.dead))

    def claim_about(self, node: str, now: float) -> Claim:
        """Return the membership update (claim) that describes the current state of the known member ``node``."""
        member = self.membership.get(node)
        assert member is not None
        if member.status.live:
            return Claim(member, self.suspicions.accusers(node))
        down_for_s = int(now - self.membership.down_since(node))
        return Claim(member, down_for_s=min(max(0, down_for_s), DOWN_FOR_S_MAX))

    def encoded_claim(self, node: str) -> bytes:
        """Return the encoded membership update (claim) that describes the current state of ``node``."""
        return encode(self.claim_about(node, self._outbox.now))

    def encoded_publication(self, node: str) -> bytes:
        """Return the encoded advertisement (metadata) of ``node``, which must have one."""
        publication = self.directory.publication(node)
        assert publication is not None
        encoded = publication.encoded or encode(publication)
        if len(encoded) <= _KEPT_ENCODING_BYTES_MAX:
            publication.encoded = encoded
        return encoded

    def evidence(self, node: str) -> Evidence | None:
        """Return which nodes reported the suspect or dead ``node`` as failed and since when, or None."""
        return self.suspicions.evidence(node) or self._evidence_of_death.get(node)

    # Claims

    def merge_claim(self, claim: Claim, sender: str, now: float, *, record: bool = False, quiet: bool = False) -> None:
        """Apply the membership update ``claim`` from ``sender`` if it overrides the stored state.

        ``record`` marks a claim from a state sync, which may be old, so other nodes still have to confirm a death.
        ``quiet`` marks a claim that the other nodes already have, so it is not gossiped.
        """
        member = claim.member
        held = self.membership.get(member.node)
        if self._is_dropped(member.node, sender, member.incarnation, held.incarnation if held else NEVER):
            return
        if member.node == self.node:
            self._handle_claim_about_self(claim, sender, now)
            return
        if claim.accusers and self.expelled:
            accusers = tuple([node for node in claim.accusers if node not in self.expelled])
            claim = Claim(member, accusers, claim.down_for_s)
        if held is None:
            if not self._admit_member(claim):
                return
        elif held.status.live and not member.status.live and not self._is_trusted(sender, member, record):
            if member.precedence > held.precedence:
                confirmed = not record or member.status is Status.LEFT
                self._suspect_because_of(sender, member, now, confirmed=confirmed, quiet=quiet)
            return
        self._merge(claim, held, sender, now, quiet)

    def is_refuted(self, claim: Claim) -> bool:
        """Whether ``claim`` reports another member as suspect or down although that member has since proved to be
        alive.
        """
        if claim.member.status is Status.ALIVE or claim.member.node == self.node:
            return False
        held = self.membership.get(claim.member.node)
        return held is not None and held.status is Status.ALIVE and held.incarnation > claim.member.incarnation

    def accuse(self, node: str, now: float) -> None:
        """Mark ``node`` as suspect, because this node's own probe of it failed."""
        held = self.membership.get(node)
        if held is None or not held.status.live:
            return
        self._merge(Claim(held.with_status(Status.SUSPECT), (self.node,)), held, self.node, now, quiet=False)

    def expire_suspicions(self, now: float) -> None:
        """Declare the suspects whose timeout has expired dead (or left), unless their deadline has been extended."""
        self._suspicions_at = float("inf")
        for node in self.suspicions.take_due(now + _EARLY_S):
            held = self.membership.get(node)
            if held is None or not self.suspicions.is_suspect(node):
                continue
            deadline = self._deadline(node)
            if deadline > now + _EARLY_S:
                self.suspicions.time(node, deadline)
                continue
            outcome = self.suspicions.outcome(node)
            self._counters["deaths_declared"] += outcome is Status.DEAD
            self._apply(Claim(held.with_status(outcome)), now, quiet=False)
        self._arm_suspicion_timer(now)

    def reschedule_suspicions(self, now: float) -> None:
        """Recompute the deadlines of all suspicions. They never expire on a node that has left, as it gets no
        refutations.
        """
        for node in self.suspicions.nodes():
            self.suspicions.time(node, self._deadline(node))
        self._arm_suspicion_timer(now)

    def extend_suspicions(self, duration_s: float, now: float) -> None:
        """Extend all suspicion timeouts by ``duration_s``, the time for which this process was stalled."""
        self.suspicions.postpone(duration_s, now)
        self.reschedule_suspicions(now)

    def become(self, status: Status, incarnation: Incarnation, now: float) -> None:
        """Set this node's own status and incarnation, and gossip the change."""
        before = self.membership.myself
        self._put(Member(self.node, before.address, incarnation, status), now)
        self.spread_myself()
        if incarnation.epoch != before.incarnation.epoch:
            self._outbox.emit(EpochRaised(incarnation.epoch))
        if status is not before.status:
            self.reschedule_suspicions(now)
            self._outbox.emit(MemberChanged(self.membership.myself, before.status))

    def spread_myself(self) -> None:
        """Queue this node's own state and advertisement for gossip again."""
        self._spread(self.node)
        self._spread_publication(self.node)

    def contradict(self, held: Member, address: str, now: float) -> None:
        """Notify two processes that use the same node id and incarnation at different addresses of each other."""
        if not self.may_answer(held.node, now):
            return
        self._counters["identity_contradictions"] += 1
        other = Member(held.node, address, held.incarnation, Status.ALIVE)
        self._outbox.send(Peer(held.node, held.address), Lane.PROBE, Claim(other))
        self._outbox.send(Peer(held.node, address), Lane.PROBE, Claim(held.with_status(Status.ALIVE)))

    def conflict(self, address: str, now: float) -> bool:
        """Report that another process at ``address`` uses this node's id. Return False if a report was emitted
        recently.
        """
        if now < self._conflict_at + _CONFLICT_INTERVAL_S:
            return False
        self._conflict_at = now
        self._counters["identity_conflicts"] += 1
        self._outbox.emit(IdentityConflict(self.node, address))
        return True

    def may_answer(self, node: str, now: float) -> bool:
        """Whether the rate limit allows sending ``node`` its recorded status again. If so, the send is counted."""
        member = self.membership.get(node)
        if member is None:
            return False
        answered_at = self._answered_at.get(node)
        if answered_at is not None and now < answered_at + self._config.answer_interval_s:
            return False
        self._answered_at[member.node] = now
        return True

    # Advertisements

    def publish(self, advertisement: Advertisement) -> None:
        """Publish ``advertisement`` as this node's metadata, with a version higher than any that a peer may have
        stored.
        """
        version = self.directory.version(self.node).above(Incarnation(self.membership.myself.incarnation.epoch, 0))
        self._store_publication(Publication(self.node, version, advertisement), self.directory.publication(self.node))
        self._spread_publication(self.node)

    def merge_publication(self, publication: Publication, sender: str, *, quiet: bool = False) -> None:
        """Store another node's advertisement (metadata) if it is newer. Buffer it if that node is still unknown."""
        node = publication.node
        held = self.directory.publication(node)
        if publication is held:
            return
        version = held.version if held else NEVER
        if publication.advertisement.size_bytes > self._config.advertisement_bytes_max:
            self._counters["drop_advertisement_too_large"] += 1
            return
        if self._is_dropped(node, sender, publication.version, version):
            return
        if node == self.node:
            self._handle_own_publication(publication)
            return
        if self.membership.get(node) is None:
            self.directory.set_aside(publication)
            return
        if publication.version <= version:
            return
        if not self._evict_for(publication, held):
            self._counters["drop_directory_full"] += 1
            return
        self._store_publication(publication, held)
        if not quiet:
            self._outbox.advertisement_news.put(node)
        self._outbox.emit(AdvertisementChanged(node))

    # Bulk loading and removal of members

    def adopt(self, roll: Roll, now: float) -> None:
        """Replace the view with the members and advertisements of ``roll``, without gossiping them."""
        if roll.members.get(self.node) != self.membership.myself:
            raise ValueError(
                f"invalid member list: it must contain this node in its current state: {self.membership.myself}"
            )
        self.membership.adopt(roll, now)
        self.directory.adopt(roll.directory)
        self.digest.copy_from(roll.digest)
        self._outbox.resize(self.membership.size)

    def reap(self, now: float) -> list[Peer]:
        """Remove the members that have been down for ``forget_after_s``. Return those that died rather than left."""
        dead: list[Peer] = []
        self._reap_at = float("inf")
        for node, down_since in self.membership.down():
            if node == self.node:
                continue
            if down_since + self._config.forget_after_s <= now + _EARLY_S:
                held = self.membership.get(node)
                if held is not None and held.status is Status.DEAD:
                    dead.append(Peer(node, held.address))
                self.forget(node)
            else:
                self._reap_at = min(self._reap_at, down_since + self._config.forget_after_s)
        if self._reap_at < float("inf"):
            self._outbox.arm(TimerKind.REAP, self._reap_at - now)
        return dead

    def forget(self, node: str) -> None:
        """Remove all state about the member ``node`` and emit ``Forgotten``."""
        self.digest.change(node, self.membership.get(node), None)
        self.digest.change(node, self.directory.publication(node), None)
        self.membership.remove(node)
        self.directory.forget(node)
        self._answered_at.pop(node, None)
        self.suspicions.end(node)
        self.recently_dead.pop(node, None)
        self._evidence_of_death.pop(node, None)
        self._outbox.forget(node)
        self._outbox.resize(self.membership.size)
        self._outbox.membership_news.drop(node)
        self._outbox.advertisement_news.drop(node)
        self._gone(node)
        self._outbox.emit(Forgotten(node))

    def expel(self, node: str, now: float) -> None:
        """Remove ``node`` permanently, discard its suspicions of others, and ignore future updates from it and about
        it.
        """
        self.expelled.add(node)
        self.directory.claim_orphan(node)
        for accused in self.suspicions.disregard(node):
            self._spread(accused)
        held = self.membership.get(node)
        if held is not None:
            if held.status is not Status.LEFT:
                self._outbox.emit(MemberChanged(held.with_status(Status.LEFT), held.status))
            self.forget(node)
        self.reschedule_suspicions(now)

    def forget_all(self) -> None:
        """Remove all other members, because this node is joining another cluster."""
        for member in self.membership.members():
            if member.node != self.node:
                self.forget(member.node)

    # How a claim is merged

    def _is_dropped(self, node: str, sender: str, claimed: Incarnation, held: Incarnation) -> bool:
        """Whether to ignore an update about ``node``: the node is expelled, or a third node reports an implausible boot
        epoch.
        """
        if node in self.expelled:
            self._counters["drop_expelled"] += 1
            return True
        if sender != node and claimed.epoch > max(_EPOCH_CREDIBLE, held.epoch + _EPOCH_STEP):
            self._counters["drop_incredible"] += 1
            return True
        return False

    def _is_trusted(self, sender: str, member: Member, record: bool) -> bool:
        """Whether to accept immediately that ``member`` is down: it reports that itself, or ``deaths_on_trust``
        applies.
        """
        return sender == member.node or (self._config.deaths_on_trust and not record)

    def _admit_member(self, claim: Claim) -> bool:
        """Whether to add the unknown member in ``claim`` to the table. If the table is full, a dead member is evicted
        for it.
        """
        if not claim.member.status.live and claim.down_for_s >= self._config.forget_after_s * _TOO_OLD:
            return False
        if len(self.membership) >= self._config.members_max:
            if not claim.member.status.live or not self.has_room:
                self._counters["drop_members_full"] += 1
                return False
            self.forget(self.membership.dead.first())
        return True

    def _evict_for(self, publication: Publication, held: Publication | None) -> bool:
        """Whether ``publication`` fits in the directory's size limit. For a live member, dead members are evicted until
        it fits.
        """
        growth_bytes = publication.advertisement.size_bytes - (held.advertisement.size_bytes if held else 0)
        while self.directory.size_bytes + growth_bytes > self._config.directory_bytes_max:
            if publication.node not in self.membership.live_others or not len(self.membership.dead):
                return False
            self.forget(self.membership.dead.first())
        return True

    def _merge(self, claim: Claim, held: Member | None, sender: str, now: float, quiet: bool) -> None:
        member = claim.member
        if held is None or member.precedence > held.precedence:
            if member.status.live and member.address == self.membership.myself.address:
                # This node has the address now, so the member that was recorded there must be gone.
                self._suspect_because_of(self.node, member, now, confirmed=True, quiet=quiet)
            else:
                self._apply(claim, now, quiet=quiet)
        elif member.precedence == held.precedence and member.status is Status.SUSPECT:
            self._confirm(claim, sender, now)
        elif _has_address_conflict(held, member):
            self.contradict(held, member.address, now)
        elif member == held:
            self._count_duplicate(member.node, sender)

    def _suspect_because_of(self, accuser: str, member: Member, now: float, *, confirmed: bool, quiet: bool) -> None:
        """Mark ``member`` as suspect because ``accuser`` reports it as down, which gives it time to refute the report.

        ``confirmed`` selects the minimum timeout, because other nodes have already confirmed the failure.
        """
        node = member.node
        held = self.membership.get(node)
        suspect = Claim(member.with_status(Status.SUSPECT), (accuser,))
        if held is None or suspect.member.precedence > held.precedence:
            self._apply(suspect, now, quiet=quiet)
        elif held.status is Status.SUSPECT:
            self._confirm(suspect, accuser, now)
        if confirmed:
            self.suspicions.mark_reported_down(node, member.status)
            self._time_suspicion(node, now)

    def _apply(self, claim: Claim, now: float, *, quiet: bool) -> None:
        member = claim.member
        node = member.node
        held = self.membership.get(node)
        moved = held is None or not held.status.live or held.address != member.address
        former = self.membership.at(member.address) if moved and member.status.live else None
        self._put(member, now, claim.down_for_s)
        if member.status is Status.SUSPECT:
            self._suspect(claim, now)
        elif held is not None and held.status is Status.SUSPECT:
            evidence = self.suspicions.evidence(node)
            if member.status is Status.DEAD and evidence is not None:
                self._evidence_of_death[node] = evidence
            self.suspicions.end(node)
            self._arm_suspicion_timer(now)
        if not member.status.live:
            self._down(member, now)
        else:
            self.recently_dead.pop(node, None)
            self._evidence_of_death.pop(node, None)
        if held is not None and moved and held.status.live and member.status.live:
            self._moved(Peer(node, held.address), now)
        if not quiet:
            self._spread(node)
        if held is None or _is_event(held, member):
            self._outbox.emit(MemberChanged(member, held.status if held else None))
        if held is None:
            self._adopt_orphan(node)
        if former is not None and former != node:
            self._replaced(former, node, now)
        self._review_suspicions(now)

    def _suspect(self, claim: Claim, now: float) -> None:
        node = claim.member.node
        self._counters["suspicions"] += 1
        self.suspicions.start(node, claim.accusers, now)
        self._undo_health_penalty(claim)
        self._time_suspicion(node, now)
        if self.node not in claim.accusers:
            self._doubted(node)

    def _confirm(self, claim: Claim, sender: str, now: float) -> None:
        node = claim.member.node
        if self.suspicions.accuse(node, claim.accusers):
            self._undo_health_penalty(claim)
            self._time_suspicion(node, now)
            if self.node in claim.accusers:
                self._spread(node)
            else:
                # Do not restart the retransmissions: once one member has enough confirmations, it gossips the death
                # instead.
                self._outbox.membership_news.amend(node, self._outbox.view_retransmit_limit)
        else:
            self._count_duplicate(node, sender)

    def _undo_health_penalty(self, claim: Claim) -> None:
        if self._health.has_silences and any(accuser != self.node for accuser in claim.accusers):
            self._health.explained(claim.member.node)

    def _down(self, member: Member, now: float) -> None:
        self._gone(member.node)
        if member.status is Status.DEAD:
            self.recently_dead[member.node] = now
        forget_at = self.membership.down_since(member.node) + self._config.forget_after_s
        if forget_at < self._reap_at:
            self._reap_at = forget_at
            self._outbox.arm(TimerKind.REAP, forget_at - now)

    def _replaced(self, former: str, successor: str, now: float) -> None:
        """Suspect ``former``, because the node ``successor`` now has its address. If that is wrong or outdated,
        ``former`` refutes.
        """
        held = self.membership.get(former)
        if held is not None and held.status.live:
            self._counters["members_replaced"] += 1
            self._suspect_because_of(successor, held, now, confirmed=True, quiet=False)

    def _adopt_orphan(self, node: str) -> None:
        orphan = self.directory.claim_orphan(node)
        if orphan is not None:
            self.merge_publication(orphan, node)

    # How suspicions are timed

    def _deadline(self, node: str) -> float:
        stretch = self._round_trips.stretch(node)
        deadline = self.suspicions.deadline(node, self.membership.able_to_confirm, self.membership.size, stretch)
        return max(deadline, self._health.caught_up_at)

    def _time_suspicion(self, node: str, now: float) -> None:
        self.suspicions.time(node, self._deadline(node))
        self._arm_suspicion_timer(now)

    def _arm_suspicion_timer(self, now: float) -> None:
        """Arm the single timer that serves all suspicions for the earliest deadline.

        The timer is not moved to a later time, because an early wake-up costs less than rearming it for each suspicion.
        """
        ends = float("inf") if self.has_left else self.suspicions.next_end
        if ends == float("inf"):
            self._suspicions_at = ends
            self._outbox.disarm(TimerKind.SUSPICION)
        elif ends < self._suspicions_at:
            self._suspicions_at = ends
            self._outbox.arm(TimerKind.SUSPICION, ends - now)

    def _review_suspicions(self, now: float) -> None:
        """Recompute all suspicion deadlines if the number of confirmations that can be expected has changed."""
        wanted = self.suspicions.wanted(self.membership.able_to_confirm)
        if wanted != self._confirmations_wanted:
            self._confirmations_wanted = wanted
            self.reschedule_suspicions(now)

    # Claims about this node

    def _handle_claim_about_self(self, claim: Claim, sender: str, now: float) -> None:
        mine, claimed = self.membership.myself, claim.member
        reporter = self.membership.get(sender)
        if self.has_left:
            # A peer that only suspects this node accepts its departure immediately if it comes from this node.
            if claimed.status is Status.SUSPECT and reporter is not None:
                self._send_refutation(reporter, now)
            return
        elsewhere = claimed.address != mine.address and claimed.incarnation.epoch == mine.incarnation.epoch
        doubted = claimed.status is not Status.ALIVE
        if elsewhere and claimed.status.live and claimed.incarnation >= mine.incarnation:
            # A copy of this node would refute too, so refuting each other immediately would never end. A process that
            # tries to take over the id gets this node suspected, and that is always refuted.
            is_news = self.conflict(claimed.address, now)
            doubted = doubted or is_news
            if not doubted:
                return
        if claimed.incarnation > mine.incarnation or (doubted and claimed.incarnation == mine.incarnation):
            self._counters["refutations"] += 1
            if doubted:
                self._health.worse()
            self.become(Status.ALIVE, mine.incarnation.above(claimed.incarnation), now)
        elif not doubted:
            return
        if reporter is not None:
            self._send_refutation(reporter, now)

    def _send_refutation(self, reporter: Member, now: float) -> None:
        """Send this node's current state to ``reporter``, which has an outdated one. At most once per timestamp."""
        if now != self._refuted_at:
            self._refuted_at = now
            self._refuted_to.clear()
        if reporter.node not in self._refuted_to:
            self._refuted_to.add(reporter.node)
            self._outbox.send(Peer(reporter.node, reporter.address), Lane.PROBE, self.claim_about(self.node, now))

    def _handle_own_publication(self, publication: Publication) -> None:
        """Handle a version of this node's own advertisement that peers kept from before a restart or a disk restore.

        If this node has not published since, it adopts that version. Otherwise it republishes its current advertisement
        with a higher version.
        """
        own = self.directory.publication(self.node)
        if publication.version < self.directory.version(self.node) or publication == own:
            return
        self._store_publication(publication, own)
        if own is not None:
            self.publish(own.advertisement)

    # Updating the tables

    def _put(self, member: Member, now: float, down_for_s: float = 0.0) -> None:
        """Store ``member`` in the member table, and update the digest and the retransmit limits."""
        held = self.membership.get(member.node)
        self.digest.change(member.node, held, member)
        self.membership.put(member, now, down_for_s)
        if member.status.live or (held is not None and held.status.live):
            self._answered_at.pop(member.node, None)
        if held is None or held.status.live is not member.status.live:
            self._outbox.resize(self.membership.size)

    def _store_publication(self, publication: Publication, held: Publication | None) -> None:
        """Store a member's advertisement and update the digest, if it is newer than the stored one, ``held``."""
        if self.directory.publish(publication):
            self.digest.change(publication.node, held, publication)

    def _spread(self, node: str) -> None:
        self._outbox.membership_news.put(node)

    def _count_duplicate(self, node: str, sender: str) -> None:
        """Count a duplicate update about ``node`` as one transmission, since ``sender`` gossips it too, unless it is
        about ``sender``.
        """
        if self._config.tell_lacking and sender != node:
            self._outbox.membership_news.heard(node, self._outbox.view_retransmit_limit)

    def _spread_publication(self, node: str) -> None:
        if self.directory.publication(node) is not None:
            self._outbox.advertisement_news.put(node)


def _is_event(before: Member, after: Member) -> bool:
    """Whether to report a member's change to the application: a new status, a restart or a new address.

    A higher incarnation counter alone is not reported.
    """
    return (before.status, before.incarnation.epoch, before.address) != (
        after.status,
        after.incarnation.epoch,
        after.address,
    )


def _has_address_conflict(held: Member, claimed: Member) -> bool:
    """Whether two records show the same incarnation of a live member at different addresses."""
    both_live = held.status.live and claimed.status.live
    return both_live and held.incarnation == claimed.incarnation and held.address != claimed.address
