"""``gary doctor`` checks of the connection to peers: clock skew, reachability, health, and duplicate node names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from gary.core.commands.doctor.facts import ClockFacts, DialFacts, HostFacts, PeerFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_duration, severity_of
from gary.core.commands.node_names import listed
from gary.model.host_faults import HostFault

CLOCK_WARNING_S = 1.0
CLOCK_PROBLEM_S = 60.0
HEALTH_LOW = 2
"""The worst health score that is still OK. One or two lost packets are normal."""
_REJOIN = (
    "if IP addresses have changed, restart each agent whose address changed, then run 'gary join HOST:PORT' on each "
    "isolated host, using the new address of the same node every time; no token is needed"
)


def clock(facts: HostFacts) -> Iterable[Finding]:
    """Check for skew from the peers' clocks."""
    if facts.clocks is None:
        return
    if not facts.clocks:
        yield Finding("clock", Severity.OK, "cannot compare clocks: no peer reported its time")
        return
    median = sorted(facts.clocks, key=lambda sample: sample.ahead_s)[len(facts.clocks) // 2]
    skew_s, error_s = median.ahead_s, median.error_s
    verdict = severity_of(-max(0.0, abs(skew_s) - error_s), -CLOCK_WARNING_S, -CLOCK_PROBLEM_S)
    if verdict is not Severity.OK:
        direction = "behind" if skew_s > 0 else "ahead of"
        what = f"the clock is {abs(skew_s):.1f} s {direction} the clocks of {_listed_peers(facts.clocks)}"
        why = "timestamps decide which of two concurrent deploys wins, and when grants and invitations expire"
        yield Finding("clock", verdict, what, why, "synchronize the clock with NTP: timedatectl set-ntp true")
        return
    outliers = [sample for sample in facts.clocks if abs(sample.ahead_s) - sample.error_s > CLOCK_WARNING_S]
    if outliers:
        what = "this host's clock agrees with most peers, but not with " + listed(
            [f"{sample.peer} ({sample.ahead_s:+.1f} s)" for sample in outliers]
        )
        yield Finding(
            "clock",
            Severity.WARNING,
            what,
            "a wrong clock can make the wrong one of two concurrent deploys win",
            "run 'gary doctor' on those hosts",
        )
        return
    yield Finding(
        "clock", verdict, f"the clock is within {max(0.1, abs(skew_s)):.1f} s of {_listed_peers(facts.clocks)}"
    )


def health(facts: HostFacts) -> Iterable[Finding]:
    """Check whether this node is overloaded or losing packets, based on the health score from gossip."""
    local = facts.health
    if local is None:
        return
    stalls = f"the agent has stalled {_times(local.stalls)} since it started" if local.stalls else ""
    if local.score > HEALTH_LOW:
        what = "this node gets no replies from healthy peers, or they suspect that it is down" + (
            f"; {stalls}" if stalls else ""
        )
        why = "this node detects failed peers more slowly, and cannot declare a peer dead on its own"
        remedy = "check for CPU overload (top) and packet loss (ping), and run 'gary doctor' on another node"
        yield Finding("health", Severity.WARNING, what, why, remedy)
    else:
        yield Finding("health", Severity.OK, "peers respond in time" + (f"; {stalls}" if stalls else ""))


def address(facts: HostFacts) -> Iterable[Finding]:
    """Check that peers can connect to the address that this node advertises."""
    if facts.dials is None:
        return
    if not facts.dials:
        yield Finding("address", Severity.OK, f"no peer was available to test whether {facts.address} is reachable")
        return
    failed = [dial for dial in facts.dials if dial.failures]
    if not failed:
        yield Finding("address", Severity.OK, f"{facts.address} is reachable from {_listed_peers(facts.dials)}")
        return
    failures = listed([f"{dial.peer} ({'; '.join(dial.failures)})" for dial in failed])
    what = f"{facts.address} is not reachable from {failures}"
    why = "peers that cannot connect consider this node dead, and start its replicas elsewhere"
    remedy = "open the agent's ports in the firewalls between the hosts; if the address is wrong, set --advertise"
    verdict = Severity.PROBLEM if len(failed) == len(facts.dials) else Severity.WARNING
    yield Finding("address", verdict, what, why, remedy)


def without_lost_addresses(findings: list[Finding], facts: HostFacts) -> list[Finding]:
    """Drop the connection tests while a host has lost its configured address, because they would blame a firewall."""
    if all(row["code"] != HostFault.ADDRESS_GONE.name.lower() for row, _ in facts.host_problems or ()):
        return findings
    return [finding for finding in findings if finding.check not in ("address", "tunnel", "transfers")]


def members(facts: HostFacts) -> Iterable[Finding]:
    """Check that all other nodes of the cluster are alive."""
    if facts.peers is None:
        return
    if not facts.peers:
        yield Finding("members", Severity.OK, "this is a single-node cluster")
        return
    away = [peer for peer in facts.peers if peer.away_s is not None]
    alive_count = len(facts.peers) - len(away)
    if not away:
        yield Finding(
            "members",
            Severity.OK,
            f"all {alive_count} other nodes are alive" if alive_count > 1 else "the other node is alive",
        )
        return
    what = f"unreachable nodes: {listed([_absence(peer) for peer in away])}"
    if alive_count:
        remedy = (
            "bring these nodes back online; 'gary ps' shows whether a service waits for them; to replace "
            "a lost host, give a new one its name and run 'gary setup' for it, or else run 'gary expel NODE'"
        )
        rejoin = f"; {_REJOIN}" if any(peer.lost_at for peer in away) else ""
        yield Finding(
            "members",
            Severity.WARNING,
            what,
            f"only {alive_count} of {len(facts.peers)} other nodes can be reached",
            remedy + rejoin,
        )
    elif cause := _cause_of_isolation(facts):
        yield Finding(
            "members",
            Severity.PROBLEM,
            what,
            "this node cannot reach any other node",
            f"fix the problem that the '{cause}' check reports first",
        )
    else:
        why = "this node is isolated: it starts the replicas that it can, but no node can take over if it fails"
        remedy = (
            f"check this host's network, and run 'gary doctor' on another node; {_REJOIN}. Only if you know that a "
            "host is permanently lost: run 'gary expel NODE', which cannot be undone"
        )
        yield Finding("members", Severity.PROBLEM, what, why, remedy)


def _absence(peer: PeerFacts) -> str:
    duration = f"{'at least ' * peer.may_be_longer}{format_duration(peer.away_s or 0.0)}"
    since = f"last seen at {peer.lost_at}" if peer.lost_at else f"for {duration}"
    return f"{peer.name} ({since})"


def _cause_of_isolation(facts: HostFacts) -> str:
    """Return the name of the check whose finding explains why the node cannot reach any peer, or an empty string."""
    causes = {
        "disk": facts.write_failure,
        "expulsions": facts.trust is not None and facts.trust.is_expelled,
        "certificate": facts.trust is not None and facts.trust.is_refused,
    }
    return next((check for check, found in causes.items() if found), "")


def names(facts: HostFacts) -> Iterable[Finding]:
    """Check that no two live nodes have the same name."""
    by_name: dict[str, list[str]] = {}
    for entry in facts.names:
        by_name.setdefault(entry.name, []).append(f"{entry.node[:8]} at {entry.address}")
    for name, nodes in sorted(by_name.items()):
        if len(nodes) > 1:
            why = "tables, events and constraints cannot distinguish these nodes, and commands need their IDs"
            remedy = (
                "give each node a unique host name, or set 'name' in its settings, and restart its agent; then "
                "update any constraints on node.hostname"
            )
            yield Finding(
                "names", Severity.WARNING, f"{len(nodes)} nodes are named {name}: {listed(nodes)}", why, remedy
            )


def _listed_peers(results: Sequence[ClockFacts] | Sequence[DialFacts]) -> str:
    return listed([result.peer for result in results])


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"
