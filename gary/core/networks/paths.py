"""Assess this host's tunnel paths from the network driver's probes, and publish the result.

The driver probes each live peer that shares a network, and reports only changes. A path gets worse at once, and better
only after a delay. A broken path is probed until it works, so a blocked host does not look healthy once its work has
left. ``docs/internals/networks.md`` has the reasons.

A path that breaks after its peer was declared dead is not published. When many hosts die, probes fail before gossip has
suspected them all. So with 16 peers, no newly broken path is published while a peer whose probes fail is suspected, and
for 3 s after its death. The dead peers that do not answer are pinged in one request.

A path that was down together with gossip is used again at once.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Final

from gary.core.batching import MANY_PEERS
from gary.core.clock import Clock
from gary.core.events import EventLog
from gary.core.host.conditions import Conditions
from gary.core.host.path_reports import NO_REPORT, PEERS_MAX, PathReport
from gary.core.io.io_requests import IoRequests, WatchPaths
from gary.core.networks.path_repairs import Reports, is_blocked
from gary.core.networks.silent_peers import SilentPeers
from gary.core.nodes.cluster import Cluster
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gossip.backoff import Backoff

RECOVERY: Final = Backoff(5.0, 80.0)
"""How long a path must be better before it is used. This doubles each time that it fails again within ``STABLE_S``."""
STABLE_S: Final = 300.0
LINGER_S: Final = 3.0
"""How long probes continue after a peer's agent has died, while this node finds out whether its host is up."""
BLAME_S: Final = 5.0
"""How long the reports must agree before ``TUNNEL_BLOCKED`` is set or cleared. Hosts probe at different moments."""


@lru_cache(1024)
def probe_address(node: NodeId) -> str:
    """Return the node's address for probes, from 241.0.0.0 to 254.255.255.255. These are reserved (RFC 1112)."""
    return str(IPv4Address("241.0.0.0") + int(node, 16) % (14 << 24))


@dataclass(slots=True)
class _Path:
    """The assessment of one path. ``size_bytes`` is the largest packet that it is trusted to carry."""

    size_bytes: int
    recovery_s: float = RECOVERY.first_s
    recovers_at: float = math.inf
    recovered_at: float = -math.inf

    def observe(self, size_bytes: int, now: float, *, was_peer_silent: bool = False) -> None:
        """A path that was down together with gossip has no fault of its own, so it is trusted again at once."""
        if was_peer_silent and not self.size_bytes:
            self.size_bytes = size_bytes
        if size_bytes < self.size_bytes:
            is_flapping = now < self.recovered_at + STABLE_S
            self.recovery_s = RECOVERY.after(self.recovery_s) if is_flapping else RECOVERY.first_s
        if size_bytes <= self.size_bytes:
            self.size_bytes, self.recovers_at = size_bytes, math.inf
        elif now >= self.recovers_at:
            self.size_bytes, self.recovers_at, self.recovered_at = size_bytes, math.inf, now
        else:
            self.recovers_at = min(self.recovers_at, now + self.recovery_s)


class Paths:
    """The paths from ``node`` to its peers.

    ``probed``: the peers that the driver must probe. ``reports``: the non-empty reports, including this node's.
    """

    def __init__(
        self,
        node: NodeId,
        mtu: int,
        clock: Clock,
        cluster: Cluster,
        conditions: Conditions,
        questions: IoRequests,
        events: EventLog,
        silent: SilentPeers,
    ) -> None:
        self.probed: Collection[NodeId] = ()
        self.reports: Reports = {}
        self._node = node
        self._mtu = mtu
        self._clock = clock
        self._cluster = cluster
        self._conditions = conditions
        self._questions = questions
        self._events = events
        self._silent = silent
        self._assessed: tuple[Reports, object] | None = cluster.paths, silent.revision
        """The cluster's reports and revision at the last assessment, or None if another one is due."""
        self._sizes: Mapping[str, int] | None = None
        """The driver's last measurements, or None if it does not probe."""
        self._paths: dict[NodeId, _Path] = {}
        self._has_failed_probe = False
        self._are_hosts_dying = False
        self._is_blocked = False
        self._taken_ports: tuple[tuple[str, int], ...] = ()
        self._blame_changes_at = math.inf
        self._alarm_at = math.inf
        self._published: tuple[PathReport, Collection[NodeId], bool] = NO_REPORT, frozenset(), False

    def watch(self) -> None:
        """Start receiving the driver's measurements."""
        self._questions.ask(WatchPaths(self._sizes), self._on_sizes)

    def _on_sizes(self, sizes: Mapping[str, int] | None) -> None:
        if sizes is not None:
            self._sizes, self._assessed, self._has_failed_probe = sizes, None, 0 in sizes.values()
            self.watch()

    @property
    def is_due(self) -> bool:
        """Whether ``assess`` must be called, even if the networks have not changed."""
        if self._assessed is None:
            return True
        reports, revision = self._assessed
        is_any_bad = bool(reports) or self._has_failed_probe
        return reports is not self._cluster.paths or (is_any_bad and revision != self._silent.revision)

    def assess(self, sharing: Collection[NodeId]) -> bool:
        """Update ``probed`` and ``reports``, and return whether another path has broken.

        ``sharing``: the nodes that share a network with this one.
        """
        self._assessed = self._cluster.paths, self._silent.revision
        if self._sizes is None:
            return False
        others = {node: report for node, report in self._cluster.paths.items() if self._answers_probes(node)}
        asking = [node for node, report in others.items() if self._node in (*report.broken, *report.witnesses)]
        before = self.reports.get(self._node, NO_REPORT)
        peers = set(filter(self._answers_probes, (*sharing, *before.broken)))
        # A host with a single peer needs a third host to learn which of the two is blocked.
        is_alone = len(peers) == 1 and not peers.isdisjoint(before.broken)
        witnesses = sorted(filter(self._answers_probes, set(self._cluster.alive) - peers))[:1] if is_alone else []
        self.probed = {*peers, *witnesses, *sorted(asking)[:PEERS_MAX]}
        self._paths = {node: path for node, path in self._paths.items() if node in self.probed}
        failing = (node for node in self.probed if self._measured(node) == 0 and node not in self._cluster.awaited)
        self._are_hosts_dying = len(self.probed) >= MANY_PEERS and any(map(self._silent.is_silent, failing))
        sizes = {node: self._assess_path(node, others.get(node, NO_REPORT)) for node in sorted(self.probed)}
        broken = tuple(node for node, size in sizes.items() if size == 0)
        own = PathReport(
            broken[:PEERS_MAX],
            tuple(node for node, size in sizes.items() if size is None and self._measured(node) == 0)[:PEERS_MAX],
            tuple((node, size) for node, size in sizes.items() if size and size < self._mtu)[:PEERS_MAX],
            tuple(witnesses),
            bool(broken) and any(sizes.values()),
        )
        self.reports = others if own == NO_REPORT else {**others, self._node: own}
        self._assess_host()
        self._set_alarm()
        return not set(own.broken) <= set(before.broken)

    def _answers_probes(self, node: NodeId) -> bool:
        cluster = self._cluster
        if node == self._node or self._probed_until(node) <= self._clock.now:
            return False
        profile = cluster.profile(node)
        return profile is not None and profile.tunnel_port > 0 and node not in cluster.refused

    def _probed_until(self, node: NodeId) -> float:
        if node in self._cluster.alive or node in self._cluster.awaited:
            return math.inf
        return self._cluster.missing_since(node) + LINGER_S if node in self.probed else -math.inf

    def _measured(self, node: NodeId) -> int | None:
        return (self._sizes or {}).get(probe_address(node))

    def _assess_path(self, node: NodeId, theirs: PathReport) -> int | None:
        """Return the largest packet that the path to ``node`` is trusted to carry, or None if that is unknown."""
        size = self._measured(node)
        if size is None:
            return 0 if self._node in theirs.broken else None  # A restarted agent continues from its peers' reports.
        if not size and node not in self._paths and self._node not in (*theirs.broken, *theirs.silent):
            return None
        path = self._paths.setdefault(node, _Path(self._mtu))
        before = path.size_bytes
        if not size and self._is_left_to_gossip(node):
            size = before
        path.observe(size, self._clock.now, was_peer_silent=self._silent.was_silent(node))
        if path.size_bytes != before:
            self._events.tell("network", f"the tunnel to {self._cluster.display_name(node)} {self._describe(size)}")
        return path.size_bytes

    def _is_left_to_gossip(self, node: NodeId) -> bool:
        """Whether a path has probably broken because its host has died. All its peers would publish that.

        When a large cluster loses many hosts, probes fail before gossip has suspected all of them. So no path is
        published there until gossip has finished with the suspects whose probes fail.
        """
        return self._are_hosts_dying if node in self._cluster.alive else node not in self._cluster.awaited

    def _describe(self, size_bytes: int) -> str:
        if size_bytes >= self._mtu:
            return "works again"
        return f"loses large packets; its MTU is now {size_bytes}" if size_bytes else "carries no packets"

    def _assess_host(self) -> None:
        # The reports lag behind a recovery, and that must not move any work.
        is_failing = self._is_blocked or all(self._measured(node) == 0 for node in self.probed)
        if (is_failing and is_blocked(self._node, self.reports)) == self._is_blocked:
            self._blame_changes_at = math.inf
        elif self._clock.now >= self._blame_changes_at:
            self._is_blocked, self._blame_changes_at = not self._is_blocked, math.inf
        else:
            self._blame_changes_at = min(self._blame_changes_at, self._clock.now + BLAME_S)

    def _set_alarm(self) -> None:
        recoveries = (path.recovers_at for path in self._paths.values())
        at = min([self._blame_changes_at, *recoveries, *map(self._probed_until, self.probed)])
        if self._clock.now < at < self._alarm_at:
            self._alarm_at = at
            self._clock.after(at - self._clock.now, self._on_alarm)

    def _on_alarm(self, now: float) -> None:
        self._alarm_at, self._assessed = math.inf, None

    def is_lost(self, node: NodeId) -> bool:
        """Whether to refuse connections to ``node``: no probe passes, and one end is known to be blocked."""
        return self._measured(node) == 0 and any(is_blocked(end, self.reports) for end in (node, self._node))

    def publish(self, direct: Collection[NodeId]) -> None:
        """Publish the assessment. ``direct``: the peers with a subnet that no relay leads to."""
        own = self.reports.get(self._node, NO_REPORT)
        result = own, frozenset(node for node in own.broken if node in direct), self._is_blocked
        if result != self._published:
            self._published = result
            self._clock.after(0.0, self._report)  # This input has already reconciled the deployments.

    def publish_ports(self, taken: Sequence[tuple[str, int]]) -> None:
        if (ports := tuple(taken[:PEERS_MAX])) != self._taken_ports:
            self._taken_ports = ports
            self._clock.after(0.0, self._report)

    def _report(self, now: float) -> None:
        own, unreachable, has_fault = self._published
        self._conditions.report_paths(replace(own, taken_ports=self._taken_ports))
        self._conditions.report_unreachable(unreachable)
        self._conditions.report(HostFault.TUNNEL_BLOCKED, "no peer answers through the tunnel" if has_fault else "")
