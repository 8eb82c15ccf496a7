"""Join simulated hosts to the cluster during a run: request an invitation token, join with it, and retry."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

from gary.core.access.trust.ledger_entries import root_name
from gary.core.io.effects import Reply
from gary.model.errors import StorageFailed
from gary.storage.base import Table
from simulations.checkers.membership import active_hosts, expelled
from simulations.cluster import Cluster
from simulations.host import Host

AGAIN_S: Final = 5.0
EXPIRES_S: Final = 24 * 3600
"""The lifetime of an invitation token, longer than any simulated clock jump or fault."""


@dataclass(slots=True)
class _Attempt:
    """One host's attempt to join the cluster.

    ``asked`` and ``number`` identify the host and the command whose reply is pending. ``again_s`` is when to start
    over.
    """

    host: Host
    again_s: float
    asked: Host | None = None
    number: int = 0
    has_token: bool = False


class Joins:
    """Joins hosts that should be in the cluster but have no record of its members on disk."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._attempts: dict[str, _Attempt] = {}

    def start(self, host: Host) -> None:
        """Start the host's agent and join it if necessary. If the disk fails, retry as a service manager would."""
        if host.agent is not None:
            return
        try:
            self._cluster.start(host)
        except StorageFailed:
            self._cluster.counters["starts_failed"] += 1
            self._cluster.clock.after(AGAIN_S, self.start, host)
        else:
            self.join_if_needed(host)

    def join_if_needed(self, host: Host) -> None:
        """Start joining ``host`` if it is alone in its cluster, has no peers on disk, or has lost the CA key."""
        if host.agent is None:
            return
        if self._is_alone_in_cluster(host) or not host.storage.load().records[Table.PEER] or _lacks_ca_key(host):
            self._attempts.setdefault(host.name, _Attempt(host, self._cluster.clock.now))
            host.is_joining = len(self._cluster.hosts) > 1

    def invite_outdated(self) -> None:
        """Start joining the hosts that missed a rotation of the CA until its overlap had ended."""
        hosts = active_hosts(self._cluster)
        outdated = set(filter(self._is_outdated, {_issuer(host) for host in hosts}))
        for host in hosts:
            if _issuer(host) in outdated:
                self._attempts.setdefault(host.name, _Attempt(host, self._cluster.clock.now))

    def _is_outdated(self, issuer: bytes) -> bool:
        name = root_name(issuer)
        knowing = (other for other in self._cluster.hosts if other.agent and other.agent.standing.ledger.knows(issuer))
        return any(all(name not in root for root in other.credentials.roots) for other in knowing)

    def look(self) -> None:
        """Advance all pending join attempts, and restart those that have timed out."""
        for name, attempt in list(self._attempts.items()):
            agent = attempt.host.agent
            if agent is None:
                continue  # Keep the attempt: after a restart the host may consider itself a cluster of its own.
            if (
                len(agent.alive) > 1
                and not _lacks_ca_key(attempt.host)
                and not self._is_outdated(_issuer(attempt.host))
            ):
                del self._attempts[name]
                attempt.host.is_joining = False
            elif attempt.asked is not None:
                self._advance(attempt)
            if name in self._attempts and self._cluster.clock.now >= attempt.again_s:
                self._begin(attempt)

    def _is_alone_in_cluster(self, host: Host) -> bool:
        assert host.agent is not None
        others = (other.agent for other in self._cluster.hosts if other.agent is not None and other is not host)
        return all(agent.swim.cluster != host.agent.swim.cluster for agent in others)

    def _begin(self, attempt: _Attempt) -> None:
        out = expelled(self._cluster)
        able = [h for h in self._cluster.live() if h is not attempt.host and _can_invite(h)]
        # A lone host counts as a cluster too, unless it is trying to join another one.
        alone = [h for h in able if h.name not in self._attempts and h.node not in out]
        if all(h.agent and (h.is_joining or h.node in out) for h in self._cluster.hosts):  # They all join the first.
            alone = [h for h in sorted(able, key=_rank) if _rank(h) < _rank(attempt.host) and h.node not in out][:1]
        others = [h for h in able if h.agent is not None and len(h.agent.alive) > 1] or alone
        attempt.again_s = self._cluster.clock.now + AGAIN_S
        attempt.has_token, attempt.asked = False, None
        if others and attempt.host.node not in out:  # An expelled node is never invited.
            attempt.asked = self._rng.choice(others)
            arguments = {"uses": 1, "expires_s": EXPIRES_S}
            attempt.number = self._cluster.post(attempt.asked, "invite", arguments)

    def _advance(self, attempt: _Attempt) -> None:
        assert attempt.asked is not None
        replies = attempt.asked.replies.get(attempt.number, [])
        last: Reply | None = next((reply for reply in replies if reply.last), None)
        if last is None:
            return
        del attempt.asked.replies[attempt.number]
        token = last.item.get("token")
        if last.error is None and not attempt.has_token and isinstance(token, str):
            attempt.has_token, attempt.asked = True, attempt.host
            attempt.number = self._cluster.post(attempt.host, "join", {"token": token})
        else:
            attempt.asked = None


def _rank(host: Host) -> tuple[bool, str]:
    """Hosts with deployments come first, because they cannot join another cluster."""
    return host.agent is None or not host.agent.deployments, host.name


def _issuer(host: Host) -> bytes:
    assert host.agent is not None
    return host.agent.standing.tls.issuer


def _lacks_ca_key(host: Host) -> bool:
    """Whether the host should hold the CA key but lacks it. Only joining again restores the key."""
    return host.vouches and host.agent is not None and host.agent.standing.lacks_secret


def _can_invite(host: Host) -> bool:
    """Whether the host can issue invitations: its agent is running, is not paused, and holds the CA key."""
    agent = host.agent
    return agent is not None and agent.standing.vouches and not host.is_paused
