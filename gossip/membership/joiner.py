"""Join a cluster, and rejoin it after a restart or a long partition, with retries and timeouts.

An operator or the configuration starts a join, which ends in ``Joined`` or ``JoinFailed``. A restarted node rejoins
through the peers that it remembers (seeds). It sends join requests until it has a live peer, and then keeps pinging the
seeds that are not in its member list yet. Without that, nodes could form two separate clusters for good after a full
outage.

The same could happen in a partition that lasts until each side has forgotten the other. A node therefore also pings the
dead members that it has forgotten, as long as the live members do not outnumber the missing ones. That is true on at
least one side, which is enough. If most members are alive, the missing ones are considered gone.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from gossip.backoff import Backoff
from gossip.membership.config import SwimConfig
from gossip.membership.effects import Forgotten, JoinFailed, JoinFailure, TimerKind
from gossip.membership.member_table import Membership
from gossip.membership.messages import Join
from gossip.membership.outbox import Outbox
from gossip.transport import NOT_GARY_PREFIXES, NOT_TRUSTED, TIMED_OUT, Peer

_REJOIN_PEERS: Final = 3
_REJOIN_GROWTH: Final = 1.5
_REJOIN_INTERVAL_MAX_S: Final = 2.0
_SEEK_INTERVAL_S: Final = 30.0
_SOUGHT_MAX: Final = 256
_FAILURE_OF_REFUSAL: Final = {"version": JoinFailure.VERSION, "self": JoinFailure.SELF}


@dataclass(frozen=True, slots=True)
class Attempt:
    """A join request in progress. ``number`` is a random id that matches replies to this request."""

    address: str
    number: int
    deadline: float


class Joiner:
    """Sends and retries one node's requests to join or rejoin a cluster. ``ping(peer, now)`` announces this node to a
    peer.
    """

    def __init__(
        self,
        *,
        config: SwimConfig,
        rng: random.Random,
        membership: Membership,
        outbox: Outbox,
        ping: Callable[[Peer, float], None],
    ) -> None:
        self._config = config
        self._rng = rng
        self._membership = membership
        self._outbox = outbox
        self._ping = ping
        self._attempts: dict[str, Attempt] = {}
        self._seeds: tuple[Peer, ...] = ()
        self._seeks_until = 0.0
        self._is_rejoining = False
        self._rejoin_number = rng.getrandbits(62)
        self._backoff = Backoff(config.join_retry_s, _REJOIN_INTERVAL_MAX_S, _REJOIN_GROWTH)
        self._rejoin_interval_s = config.join_retry_s

    def begin(self, address: str, now: float) -> None:
        """Start joining the cluster of the node at ``address``. Does nothing if that join is already in progress."""
        if address == self._membership.myself.address:
            self._outbox.emit(JoinFailed(address, JoinFailure.SELF, "the address belongs to this node"))
            return
        if address in self._attempts:
            return
        self._attempts[address] = Attempt(address, self._rng.getrandbits(62), now + self._config.join_timeout_s)
        self.retry(address, now)

    def retry(self, address: str, now: float) -> None:
        """Send the join request to ``address`` again, or fail the join if it has timed out."""
        attempt = self._attempts.get(address)
        if attempt is None:
            return
        if now >= attempt.deadline:
            self.fail(attempt, JoinFailure.TIMEOUT, f"no answer within {self._config.join_timeout_s:g} s")
            return
        self._send_join(address, attempt.number)
        self._outbox.arm(TimerKind.JOIN, min(self._config.join_retry_s, attempt.deadline - now), address)

    def unreachable(self, address: str, reason: str) -> None:
        """Fail the join at ``address`` after the transport could not deliver the request.

        A connection timeout is ignored, so that a slow host gets the full join timeout.
        """
        attempt = self._attempts.get(address)
        if attempt is not None and not reason.startswith(TIMED_OUT):
            self.fail(attempt, _failure(reason), reason)

    def attempt(self, number: int) -> Attempt | None:
        """Return the join in progress that has the request id ``number``, or None."""
        return next((attempt for attempt in self._attempts.values() if attempt.number == number), None)

    def is_rejoin(self, number: int) -> bool:
        """Whether ``number`` is the request id of the rejoin (after a restart) that is in progress."""
        return self._is_rejoining and number == self._rejoin_number

    def refused(self, number: int, reason: str, detail: str) -> None:
        """Fail the join with the request id ``number``, because the peer refused it."""
        attempt = self.attempt(number)
        if attempt is not None:
            self.fail(attempt, _FAILURE_OF_REFUSAL.get(reason, JoinFailure.REFUSED), detail or reason)

    def unsupported_version(self, version: int) -> None:
        """Fail all joins in progress, because a reply in an unsupported protocol version cannot be matched to its
        request.
        """
        for attempt in list(self._attempts.values()):
            self.fail(attempt, JoinFailure.VERSION, f"the peer uses unsupported gossip protocol version {version}")

    def fail(self, attempt: Attempt, reason: JoinFailure, detail: str) -> None:
        """End the join ``attempt`` and emit ``JoinFailed``."""
        self.end(attempt)
        self._outbox.emit(JoinFailed(attempt.address, reason, detail))

    def end(self, attempt: Attempt) -> None:
        """Remove the join ``attempt`` and cancel its retry timer."""
        del self._attempts[attempt.address]
        self._outbox.disarm(TimerKind.JOIN, attempt.address)

    def rejoin(self, seeds: Sequence[Peer]) -> None:
        """Start rejoining the cluster through ``seeds``, the peers known before a restart, and then look for all of
        them.
        """
        own = self._membership.myself.address
        self._seeds = tuple(seed for seed in seeds if seed.address != own)
        self._seeks_until = self._outbox.now + self._config.forget_after_s
        self._is_rejoining = bool(self._seeds)
        self._rejoin_interval_s = self._config.join_retry_s
        self.contact_seeds()

    @property
    def sought(self) -> tuple[Peer, ...]:
        """The remembered peers (seeds) that are not in the member list, and whose address no live member uses."""
        members = self._membership
        return tuple(
            seed for seed in self._seeds if members.get(seed.node) is None and members.at(seed.address) is None
        )

    def lost(self, peers: Sequence[Peer]) -> None:
        """Keep pinging ``peers``, which were dead long enough to be forgotten, unless most members are alive."""
        if not peers:
            return
        before = self._seeds
        self._seeds = (*before, *peers)[-_SOUGHT_MAX:]
        if self._should_stop_searching:
            self._seeds = before
        elif not self._outbox.is_armed(TimerKind.REJOIN):
            self._outbox.arm(TimerKind.REJOIN, _SEEK_INTERVAL_S * self._rng.uniform(0.75, 1.25))

    @property
    def _should_stop_searching(self) -> bool:
        """Whether to give up on the missing peers, because most members are alive.

        Never true while the list of missing peers is full, because more may be missing than it can hold.
        """
        if self._is_rejoining or self._outbox.now < self._seeks_until or len(self._seeds) >= _SOUGHT_MAX:
            return False
        return self._membership.size > len(self._seeds) + len(self._membership.dead)

    def contact_seeds(self) -> None:
        """Contact a few remembered peers (seeds): with a join request, or a ping once this node has a live peer."""
        if len(self._membership.live_others):
            self._is_rejoining = False
        if not self._is_rejoining:
            self._seeds = self.sought
        if self._should_stop_searching:
            for seed in self._seeds:
                self._outbox.emit(Forgotten(seed.node))
            self._seeds = ()
        if not self._seeds:
            return
        for seed in self._rng.sample(self._seeds, min(_REJOIN_PEERS, len(self._seeds))):
            if self._is_rejoining:
                self._send_join(seed.address, self._rejoin_number)
            else:
                # Accept any node id, because hosts may have swapped addresses during an outage.
                self._ping(Peer("", seed.address), self._outbox.now)
        interval_s = self._rejoin_interval_s if self._is_rejoining else _SEEK_INTERVAL_S
        self._outbox.arm(TimerKind.REJOIN, interval_s * self._rng.uniform(0.75, 1.25))
        self._rejoin_interval_s = self._backoff.after(self._rejoin_interval_s)

    def disregard(self, node: str) -> None:
        """Remove ``node`` from the peers that this node tries to rejoin through."""
        self._seeds = tuple(seed for seed in self._seeds if seed.node != node)

    def rejoined(self) -> None:
        """Stop sending rejoin requests, because a peer has accepted this node."""
        self._is_rejoining = False

    def stop(self) -> None:
        """Stop looking for remembered peers, because this node is leaving or has joined another cluster."""
        self._is_rejoining, self._seeds = False, ()
        self._outbox.disarm(TimerKind.REJOIN)

    def _send_join(self, address: str, number: int) -> None:
        myself = self._membership.myself
        self._outbox.send_joining(Peer("", address), Join(number, myself.address, myself.incarnation))


def _failure(reason: str) -> JoinFailure:
    """Map the transport's ``reason`` for an unreachable peer to a ``JoinFailure``."""
    if reason.startswith(NOT_TRUSTED):
        return JoinFailure.NOT_TRUSTED
    return JoinFailure.NOT_GARY if reason.lower().startswith(NOT_GARY_PREFIXES) else JoinFailure.UNREACHABLE
