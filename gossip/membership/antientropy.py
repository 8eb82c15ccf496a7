"""Anti-entropy: compare membership state with a peer to repair updates that gossip lost.

Every ping and ack carries a digest (one hash) of the sender's state, so an idle cluster checks itself with the probes
that it sends anyway. The digest is the XOR of one hash per record. The difference between two digests therefore shows
whether the peer only lacks this node's latest changes. If so, this node sends exactly those changes at once, which
means that gossip does not have to reach every node. If a difference stays unexplained for a while, the two nodes run a
full sync:

    initiator              peer
    Buckets           ->                 one hash per bucket of node ids, and in a large cluster per sub-bucket
                      <-   Versions      record versions in the buckets or sub-buckets that differ
    Records, Wanted   ->                 the initiator's newer records; a request for the peer's newer ones
                      <-   Records

Every step is stateless and limited in size, and its message may be lost. The next sync finds any records that did not
fit.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Final

from gossip.backoff import Backoff
from gossip.membership.config import SwimConfig
from gossip.membership.digest import BUCKETS, LATEST_MAX, SUB_BUCKETS, Digest, Fact, id_starts
from gossip.membership.directory import Directory, Publication
from gossip.membership.member import Claim, Incarnation, Member
from gossip.membership.member_table import Membership
from gossip.membership.messages import Buckets, Records, Version, Versions, Wanted
from gossip.membership.outbox import Outbox
from gossip.membership.rate_limit import RateLimit
from gossip.transport import Lane, Peer

_VERSIONS_MAX: Final = 1024
_WANTED_MAX: Final = 4096
# With fewer members, the hashes of the sub-buckets take more bytes than the versions that they save.
_DIVIDED_MEMBERS_MIN: Final = 4 * BUCKETS
# Encoded sizes, rounded up. They are used to split replies into several messages.
_CLAIM_SIZE_BYTES: Final = 128
_PUBLICATION_SIZE_BYTES: Final = 64
# A node receives about two digests per probe interval. Many of them differ while an update is spreading.
_SYNC_DELAY_INTERVALS: Final = 2
# Gossip reaches all nodes in far fewer probe intervals than this, so a difference that lasts this long needs a sync.
_LASTING_INTERVALS: Final = 10


def version_of(member: Member, published: Incarnation) -> Version:
    """Return the version of the record about ``member``. Accusers are left out, because gossip spreads them."""
    return Version(member.node, member.incarnation, member.status.rank, published)


class AntiEntropy:
    """The anti-entropy logic of one node: decides when to sync membership state with a peer, and answers each step."""

    def __init__(
        self,
        *,
        config: SwimConfig,
        membership: Membership,
        directory: Directory,
        digest: Digest,
        outbox: Outbox,
        counters: defaultdict[str, int],
        expelled: Container[str],
        claim_about: Callable[[str, float], Claim],
    ) -> None:
        self._config = config
        self._membership = membership
        self._directory = directory
        self._digest = digest
        self._outbox = outbox
        self._counters = counters
        self._expelled = expelled
        self._claim_about = claim_about
        self._backoff = Backoff(config.sync_interval_s, config.sync_interval_max_s)
        self._interval_s = config.sync_interval_s
        self._not_before = float("-inf")
        self._started_at = float("-inf")
        self._in_sync_at = float("-inf")
        self._difference = 0
        self._differs_since = float("-inf")
        self._repair_limit = RateLimit(1.0, each=config.sync_answers_per_member, all_=config.sync_answers_max)
        self._step_limits = {
            step: RateLimit(1.0, each=config.sync_answers_per_member, all_=config.sync_answers_max)
            for step in (Buckets, Versions, Wanted)
        }

    def lacking(self, peer: Peer, digest: int, now: float) -> list[Claim | Publication]:
        """Return the recent updates that ``peer`` is missing, based on the ``digest`` in its ping or ack.

        The list is empty if the digests match, recent changes do not explain the difference, or the rate limit is
        reached.
        """
        if not self._config.tell_lacking or digest == self._digest.total:
            return []
        lacking = self._digest.lacking(digest)
        if not lacking or not self._repair_limit.allows(peer.node, now):
            return []
        self._in_sync_at, self._difference = now, 0
        latest = {(type(known), known.node): self._current_record(known, now) for known in lacking}
        updates = self._limit_to_one_frame(fact for fact in latest.values() if fact is not None)
        self._counters["told_lacking"] += len(updates)
        return updates

    def refute(self, peer: Peer, nodes: Iterable[str], now: float) -> None:
        """Send ``peer`` the current state of ``nodes``, which it reported as suspect or down although they have refuted
        that.

        Otherwise the peer would soon declare them dead, and its digest would then not show which update it is missing.
        """
        if self._repair_limit.allows(peer.node, now):
            claims = self._limit_to_one_frame(self._claim_about(node, now) for node in dict.fromkeys(nodes))
            self._counters["told_refuted"] += len(claims)
            self._outbox.send(peer, Lane.PROBE, *claims)

    def _limit_to_one_frame(self, facts: Iterable[Claim | Publication]) -> list[Claim | Publication]:
        left_bytes = self._config.gossip_membership_bytes + self._config.gossip_advertisement_bytes
        chosen: list[Claim | Publication] = []
        for fact in facts:
            if left_bytes > 0:
                chosen.append(fact)
                left_bytes -= _size_bytes(fact)
        return chosen

    def heard(self, peer: Peer, digest: int, now: float) -> None:
        """Handle the digest in a ping or ack from ``peer``, and start a full sync if it shows a lasting difference.

        A difference is lasting if no peer has been in sync with this node for a while. After a partition, the nodes on
        each side agree with each other and all differ from the other side in the same way, so a difference that does
        not change also counts as lasting.
        """
        if digest == self._digest.total:
            self._interval_s = self._config.sync_interval_s
            self._in_sync_at = now
            return
        if digest ^ self._digest.total != self._difference:
            self._difference, self._differs_since = digest ^ self._digest.total, now
        lasts_from = min(
            self._in_sync_at + self._config.probe_interval_s * _SYNC_DELAY_INTERVALS,
            self._differs_since + self._config.probe_interval_s * _LASTING_INTERVALS,
        )
        if now < max(self._not_before, lasts_from):
            return
        if self._outbox.has_view_news and now < self._started_at + self._config.sync_interval_max_s:
            return
        # During a burst of updates, a sync would fetch what gossip is about to bring.
        is_burst = len(self._outbox.membership_news) + len(self._outbox.advertisement_news) > LATEST_MAX
        if is_burst and now < self._in_sync_at + self._config.sync_interval_max_s:
            return
        self._started_at = now
        self._not_before = now + self._interval_s
        self._interval_s = self._backoff.after(self._interval_s)
        self._counters["syncs_started"] += 1
        short_hashes = self._digest.short_hashes if len(self._membership) >= _DIVIDED_MEMBERS_MIN else b""
        self._outbox.send(peer, Lane.BULK, Buckets(self._digest.buckets, short_hashes))

    def reset_backoff(self) -> None:
        """Reset the sync backoff, because the last sync changed the local membership state."""
        self._interval_s = self._config.sync_interval_s
        self._not_before = min(self._not_before, self._started_at + self._interval_s)

    def buckets(self, peer: Peer, message: Buckets, now: float) -> None:
        """Handle sync step 1 (the peer's bucket hashes): reply with the record versions in the buckets that differ."""
        if len(message.hashes) != BUCKETS or not self._may_answer(peer, message, now):
            self._counters["drop_sync"] += 1
            return
        chosen: list[int] = []
        versions: list[Version] = []
        for bucket, nodes in self._nodes_in(self._digest.differing(message.hashes, message.short_hashes)).items():
            if versions and len(versions) + len(nodes) > _VERSIONS_MAX:
                break
            chosen.append(bucket)
            versions += [self._version(node) for node in nodes[:_VERSIONS_MAX]]
        if chosen:
            self._outbox.send(peer, Lane.BULK, Versions(tuple(chosen), tuple(versions)))

    def versions(self, peer: Peer, message: Versions, now: float) -> None:
        """Handle sync step 2 (the peer's record versions): send the newer local records and request the peer's newer
        ones.
        """
        if not self._may_answer(peer, message, now):
            self._counters["drop_sync"] += 1
            return
        theirs = {version.node: version for version in message.versions}
        wanted = [version.node for version in message.versions if self._is_newer(version)]
        chosen = [bucket for bucket in dict.fromkeys(message.buckets) if bucket < BUCKETS + SUB_BUCKETS]
        newer = [
            node
            for nodes in self._nodes_in(chosen).values()
            for node in nodes
            if node not in theirs or _has_newer_data(self._version(node), theirs[node])
        ]
        self.send_records(peer, newer, now)
        if wanted:
            self._outbox.send(peer, Lane.BULK, Wanted(tuple(wanted[:_WANTED_MAX])))

    def wanted(self, peer: Peer, message: Wanted, now: float) -> None:
        """Handle sync step 3 (a request for records): send the requested membership records."""
        if not self._may_answer(peer, message, now):
            self._counters["drop_sync"] += 1
            return
        nodes = [node for node in dict.fromkeys(message.nodes) if self._membership.get(node) is not None]
        self.send_records(peer, nodes, now)

    def send_records(self, peer: Peer, nodes: Iterable[str], now: float) -> None:
        """Send the membership records of ``nodes`` to ``peer``, in at most ``sync_pieces_max`` messages."""
        for count, piece in enumerate(self.pieces(nodes, now)):
            if count == self._config.sync_pieces_max:
                self._counters["drop_sync_piece"] += 1
                return
            self._outbox.send(peer, Lane.BULK, piece)

    def pieces(self, nodes: Iterable[str], now: float) -> Iterator[Records]:
        """Yield the state and advertisements of ``nodes``, split into messages of about ``sync_piece_bytes``."""
        claims: list[Claim] = []
        publications: list[Publication] = []
        size_bytes = 0
        for node in nodes:
            if size_bytes >= self._config.sync_piece_bytes:
                yield Records(tuple(claims), tuple(publications))
                claims, publications, size_bytes = [], [], 0
            claims.append(self._claim_about(node, now))
            size_bytes += _size_bytes(claims[-1])
            publication = self._directory.publication(node)
            if publication is not None:
                publications.append(publication)
                size_bytes += _size_bytes(publication)
        if claims:
            yield Records(tuple(claims), tuple(publications))

    def _current_record(self, known: Fact, now: float) -> Claim | Publication | None:
        """Return the current version of the record ``known``, or None if its node has been forgotten."""
        if isinstance(known, Publication):
            return self._directory.publication(known.node)
        return self._claim_about(known.node, now) if self._membership.get(known.node) is not None else None

    def _may_answer(self, peer: Peer, message: Buckets | Versions | Wanted, now: float) -> bool:
        return self._step_limits[type(message)].allows(peer.node, now)

    def _nodes_in(self, buckets: Iterable[int]) -> dict[int, list[str]]:
        """Return the member ids in each bucket or sub-bucket. Scanning all members is cheaper than an index."""
        found: dict[int, list[str]] = {bucket: [] for bucket in buckets}
        starts = {start: nodes for bucket, nodes in found.items() for start in id_starts(bucket)}
        for length in sorted({*map(len, starts)}):
            for node in [node for node in self._membership.nodes() if node[:length] in starts]:
                starts[node[:length]].append(node)
        return found

    def _version(self, node: str) -> Version:
        member = self._membership.get(node)
        assert member is not None, "only known members have a version"
        return version_of(member, self._directory.version(node))

    def _is_newer(self, theirs: Version) -> bool:
        if theirs.node in self._expelled:
            return False
        if self._membership.get(theirs.node) is None:
            return True
        return _has_newer_data(theirs, self._version(theirs.node))


def _size_bytes(fact: Claim | Publication) -> int:
    if isinstance(fact, Claim):
        return _CLAIM_SIZE_BYTES
    return _PUBLICATION_SIZE_BYTES + fact.advertisement.size_bytes


def _has_newer_data(first: Version, second: Version) -> bool:
    """Whether ``first`` has a newer member state or advertisement than ``second``. It can hold both ways."""
    return (first.incarnation, first.rank) > (second.incarnation, second.rank) or first.published > second.published
