"""``gary doctor`` checks of the connection to peers: clock skew, reachability, health, and duplicate node names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from gary.core.commands.doctor.facts import ClockFacts, DialFacts, HostFacts, PeerFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_duration, severity_of
from gary.core.commands.node_names import listed

CLOCK_WARNING_S = 1.0
CLOCK_PROBLEM_S = 60.0
HEALTH_LOW = 2
"""A lost packet or two are nothing to speak of."""
_REJOIN = (
    "if addresses have changed, restart each agent that has a new one, then 'gary join HOST:PORT' on each host that "
    "is alone, with the new address of one and the same node: it takes no token"
)


def clock(facts: HostFacts) -> Iterable[Finding]:
    if facts.clock_behind_s:
        behind = format_duration(facts.clock_behind_s)
        what = f"it is at least {behind} behind: it shows a time before this node was certified"
        why = "by this clock the cluster's certificates are not valid yet, so this node can talk to no peer"
        remedy = "set it, and the node rejoins by itself: timedatectl set-ntp true"
        yield Finding("clock", Severity.PROBLEM, what, why, remedy)
    if facts.clocks is None:
        return
    if not facts.clocks:
        yield Finding("clock", Severity.OK, "no peer has told its time, so it cannot be compared")
        return
    median = sorted(facts.clocks, key=lambda seen: seen.ahead_s)[len(facts.clocks) // 2]
    off, error_s = median.ahead_s, median.error_s
    verdict = severity_of(-max(0.0, abs(off) - error_s), -CLOCK_WARNING_S, -CLOCK_PROBLEM_S)
    if verdict is not Severity.OK:
        way = "behind" if off > 0 else "ahead of"
        what = f"it is {abs(off):.1f} s {way} the clocks of {_listed_peers(facts.clocks)}"
        why = "of specs deployed at the same time the later clock wins, and certificates and invitations have times"
        yield Finding("clock", verdict, what, why, "let it be set by a time server: timedatectl set-ntp true")
        return
    strays = [seen for seen in facts.clocks if abs(seen.ahead_s) - seen.error_s > CLOCK_WARNING_S]
    if strays:
        what = f"right, but those of {listed([f'{seen.peer} ({seen.ahead_s:+.1f} s)' for seen in strays])} are not"
        yield Finding(
            "clock", Severity.WARNING, what, "theirs may be the ones that win", "'gary doctor' on those hosts"
        )
        return
    yield Finding("clock", verdict, f"within {max(0.1, abs(off)):.1f} s of {_listed_peers(facts.clocks)}")


def health(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.health
    if seen is None:
        return
    often = f"the agent stood still {_times(seen.stalls)} since its start" if seen.stalls else ""
    if seen.score > HEALTH_LOW:
        what = "peers do not answer, or suspect this node, where others are fine" + (f"; {often}" if often else "")
        why = "it is slower to notice deaths, and its word alone does not count"
        remedy = "is the host short of CPU, or its network lossy? top, ping; 'gary doctor' on another node"
        yield Finding("health", Severity.WARNING, what, why, remedy)
    else:
        yield Finding("health", Severity.OK, f"peers answer in time{f'; {often}' if often else ''}")


def address(facts: HostFacts) -> Iterable[Finding]:
    if facts.dials is None:
        return
    if not facts.dials:
        yield Finding("address", Severity.OK, f"{facts.address}; there was no peer to try whether it can be reached")
        return
    failed = [seen for seen in facts.dials if seen.failures]
    if not failed:
        yield Finding("address", Severity.OK, f"{facts.address} is reached by {_listed_peers(facts.dials)}")
        return
    told = listed([f"{seen.peer} ({'; '.join(seen.failures)})" for seen in failed])
    what = f"{facts.address} cannot be reached by {told}"
    why = "peers that cannot connect hold this node dead, and replace what it runs"
    remedy = (
        "open the ports of agents in the firewalls between them; is it the address that others should use? --advertise"
    )
    verdict = Severity.PROBLEM if len(failed) == len(facts.dials) else Severity.WARNING
    yield Finding("address", verdict, what, why, remedy)


def members(facts: HostFacts) -> Iterable[Finding]:
    if facts.peers is None:
        return
    if not facts.peers:
        yield Finding("members", Severity.OK, "this node is a cluster of one")
        return
    away = [peer for peer in facts.peers if peer.away_s is not None]
    here = len(facts.peers) - len(away)
    if not away:
        yield Finding("members", Severity.OK, f"all {here} others are alive" if here > 1 else "the other one is alive")
        return
    what = f"away: {listed([_absence(peer) for peer in away])}"
    if here:
        remedy = "bring them back: services whose data they have stay down until then, see 'gary ps'"
        moved = f"; {_REJOIN}" if any(peer.lost_at for peer in away) else ""
        yield Finding("members", Severity.WARNING, what, f"{here} others are alive", remedy + moved)
    elif cause := _cause_of_isolation(facts):
        yield Finding("members", Severity.PROBLEM, what, "this node is alone", f"mend what '{cause}' says first")
    else:
        why = "this node is alone: it replaces what it can, and nobody takes over from it"
        remedy = (
            f"is this host's network up? 'gary doctor' on another node; {_REJOIN}. Only if you know that a host is "
            "gone for good: 'gary expel NODE', which cannot be undone"
        )
        yield Finding("members", Severity.PROBLEM, what, why, remedy)


def _absence(peer: PeerFacts) -> str:
    since = f"last seen at {peer.lost_at}" if peer.lost_at else f"for {format_duration(peer.away_s or 0.0)}"
    return f"{peer.name} ({since})"


def _cause_of_isolation(facts: HostFacts) -> str:
    """The check that has found what can keep a node from all its peers; empty if none has."""
    causes = {
        "disk": facts.write_failure,
        "clock": facts.clock_behind_s,
        "expulsions": facts.trust is not None and facts.trust.is_expelled,
        "certificate": facts.trust is not None and facts.trust.is_refused,
    }
    return next((check for check, found in causes.items() if found), "")


def names(facts: HostFacts) -> Iterable[Finding]:
    bearers: dict[str, list[str]] = {}
    for seen in facts.names:
        bearers.setdefault(seen.name, []).append(f"{seen.node[:8]} at {seen.address}")
    for name, nodes in sorted(bearers.items()):
        if len(nodes) > 1:
            why = "tables, events and constraints do not tell them apart, and commands need their ids"
            remedy = (
                "give each its own host name, or set 'name' in its settings, and restart its agent; "
                "constraints on node.hostname then need the new name"
            )
            yield Finding(
                "names", Severity.WARNING, f"{len(nodes)} nodes are called {name}: {listed(nodes)}", why, remedy
            )


def _listed_peers(seen: Sequence[ClockFacts] | Sequence[DialFacts]) -> str:
    return listed([one.peer for one in seen])


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count} times"
