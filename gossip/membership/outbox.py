"""Collect the output of the membership protocol: effects, outgoing frames and timers.

A timer is identified by its kind and key, and arming it again cancels the previous one. Only armed timers are stored.

Each frame uses the highest protocol version that both nodes are known to support. A peer that has not sent a frame yet
gets the lowest version that this node supports.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from gossip.membership.config import SwimConfig
from gossip.membership.dissemination import Broadcasts
from gossip.membership.effects import CancelTimer, Effect, Send, SetTimer, Timer, TimerKind
from gossip.membership.messages import Message, VersionRange, encode, frame, frame_head
from gossip.transport import Lane, Peer


class Outbox:
    """An ordered buffer for the effects of the current input, with the armed timers and the gossip broadcast queues.

    ``claim_about(node)`` and ``publication_of(node)`` return the encoded state and advertisement of a node.
    """

    def __init__(
        self,
        node: str,
        cluster: bytes,
        config: SwimConfig,
        counters: defaultdict[str, int],
        versions: VersionRange,
        *,
        claim_about: Callable[[str], bytes],
        publication_of: Callable[[str], bytes],
    ) -> None:
        self.has_news = False
        """Whether any update or application broadcast is queued for gossip."""
        self.has_view_news = False
        """Whether any membership or advertisement update is queued for gossip."""
        self.membership_news = Broadcasts(encoded=claim_about, changed=self._news_changed)
        self.advertisement_news = Broadcasts(encoded=publication_of, changed=self._news_changed)
        self.application_news = Broadcasts(config.gossip_news_max, changed=self._news_changed)
        self.now = float("-inf")
        """The time at which the input that is being handled arrived."""
        self.frames_sent = 0
        self.bytes_sent = 0
        self._node = node
        self._config = config
        self._counters = counters
        self._versions = versions
        self._higher: dict[str, int] = {}
        self._effects: list[Effect] = []
        self._armed: dict[tuple[TimerKind, str], Timer] = {}
        self._tokens = 0
        self._cluster = cluster
        self._head = frame_head(cluster, node, versions.lowest)
        self.resize(1)
        self._joining_head = frame_head(b"", node, versions.lowest)

    @property
    def cluster(self) -> bytes:
        """The cluster id that is written into outgoing frames."""
        return self._cluster

    @cluster.setter
    def cluster(self, cluster: bytes) -> None:
        self._cluster = cluster
        self._head = frame_head(cluster, self._node, self._versions.lowest)
        self.application_news.clear()  # These were meant for the previous cluster.

    def _news_changed(self) -> None:
        self.has_view_news = bool(len(self.membership_news) or len(self.advertisement_news))
        self.has_news = self.has_view_news or bool(len(self.application_news))

    def resize(self, members: int) -> None:
        """Recompute how often gossip updates are retransmitted, for a cluster of ``members`` nodes."""
        self.view_retransmit_limit = self._config.view_retransmit_limit(members)
        self._news_retransmit_limit = self._config.retransmit_limit(members)

    @property
    def sizes(self) -> Mapping[str, int]:
        """Gauges by name: the length of each gossip queue, and the number of armed timers."""
        return {
            "membership_news": len(self.membership_news),
            "advertisement_news": len(self.advertisement_news),
            "application_news": len(self.application_news),
            "timers": len(self._armed),
        }

    def drain(self) -> list[Effect]:
        """Return the effects collected since the last call, and clear the buffer."""
        effects, self._effects = self._effects, []
        return effects

    def emit(self, effect: Effect) -> None:
        """Append ``effect`` to the effects that are returned to the caller."""
        self._effects.append(effect)

    def arm(self, kind: TimerKind, delay_s: float, key: str = "") -> None:
        """Set a timer to fire in ``delay_s`` seconds, replacing any timer with the same kind and key."""
        place = kind, key
        armed = self._armed.get(place)
        if armed is not None:
            self._effects.append(CancelTimer(armed))
        self._tokens += 1
        delay_s = max(0.0, delay_s)
        timer = self._armed[place] = Timer(kind, key, self._tokens, self.now + delay_s)
        self._effects.append(SetTimer(timer, delay_s))

    def disarm(self, kind: TimerKind, key: str = "") -> None:
        """Cancel the timer with this kind and key, if it is armed."""
        place = kind, key
        armed = self._armed.get(place)
        if armed is not None:
            del self._armed[place]
            self._effects.append(CancelTimer(armed))

    def is_armed(self, kind: TimerKind, key: str = "") -> bool:
        """Whether a timer with this kind and key is pending."""
        return (kind, key) in self._armed

    def fired(self, timer: Timer) -> bool:
        """Mark ``timer`` as fired. Return False if it had been cancelled or replaced."""
        place = timer.kind, timer.key
        armed = self._armed.get(place)
        if armed is None or armed.token != timer.token:
            return False
        del self._armed[place]
        return True

    def set_peer_version(self, node: str, highest: int) -> None:
        """Record the highest protocol version that ``node`` supports."""
        common = min(highest, self._versions.highest)
        if common > self._versions.lowest:
            self._higher[node] = common
        else:
            self.forget(node)

    def forget(self, node: str) -> None:
        """Forget which protocol versions ``node`` supports."""
        if node in self._higher:
            del self._higher[node]

    def send(self, peer: Peer, lane: Lane, *messages: Message) -> None:
        """Send ``peer`` one frame with exactly these messages. An oversized frame is dropped and counted."""
        self._send(peer, lane, [encode(message) for message in messages])

    def frame_for_all(self, messages: Sequence[Message]) -> bytes:
        """Return a frame with ``messages`` in the lowest supported protocol version, so every member can read it."""
        return frame(self._head, [encode(message) for message in messages], self._versions.highest)

    def send_joining(self, peer: Peer, message: Message) -> None:
        """Send ``message`` in a frame with an empty cluster id, as a node does when it requests to join."""
        self._put(peer, Lane.PROBE, frame(self._joining_head, [encode(message)], self._versions.highest))

    def send_with_news(
        self, peer: Peer, messages: list[Message], *, view_news: bool = True, counts: bool = True
    ) -> None:
        """Send ``messages`` on the probe lane, and piggyback as many queued gossip updates as fit in the frame.

        An empty frame is not sent. ``view_news=False`` leaves out membership and advertisement updates. With
        ``counts=False``, this send does not count towards the retransmit limit.
        """
        config, limit = self._config, self.view_retransmit_limit
        parts = [encode(message) for message in messages]
        if view_news and self.has_view_news:
            parts += self.membership_news.take(config.gossip_membership_bytes, limit, counts=counts)
            parts += self.advertisement_news.take(config.gossip_advertisement_bytes, limit, counts=counts)
        if self.has_news:
            parts += self.application_news.take(config.gossip_news_bytes, self._news_retransmit_limit, counts=counts)
        if parts:
            self._send(peer, Lane.PROBE, parts)

    def _send(self, peer: Peer, lane: Lane, messages: list[bytes]) -> None:
        head = self._head
        if self._higher:
            version = self._higher.get(peer.node, self._versions.lowest)
            if version > self._versions.lowest:
                head = frame_head(self._cluster, self._node, version)
        self._put(peer, lane, frame(head, messages, self._versions.highest))

    def _put(self, peer: Peer, lane: Lane, data: bytes) -> None:
        if len(data) > self._config.frame_size_bytes_max:
            self._counters["drop_too_large_to_send"] += 1
            return
        self.frames_sent += 1
        self.bytes_sent += len(data)
        self._effects.append(Send(peer, lane, data))
