"""``gary doctor`` checks for version mismatches between nodes."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.core.commands.node_names import listed
from gary.model.versions import UPGRADE_THAT_NODE, too_old

_UPGRADE_OLDER = "upgrade the older nodes one at a time; 'gary upgrade' lists them"


def versions(facts: HostFacts) -> Iterable[Finding]:
    """Check that all live nodes run the same version of Gary and of the protocol."""
    if facts.unsupported_frames:
        what = f"received {facts.unsupported_frames} messages with an unsupported protocol version"
        why = "nodes with different protocol versions cannot communicate"
        remedy = f"{_UPGRADE_OLDER}; then restart this agent, which resets the count"
        yield Finding("versions", Severity.PROBLEM, what, why, remedy)
    if facts.peers is None:
        return
    refused = [peer for peer in facts.peers if peer.is_refused]
    for peer in refused:
        severity = Severity.PROBLEM if peer.away_s is None else Severity.WARNING
        why = "while that node is up, its applications keep running but cannot be changed, and its data is not copied"
        yield Finding("versions", severity, too_old(peer.name, peer.version), why, UPGRADE_THAT_NODE)
    if refused:
        return
    alive = [peer for peer in facts.peers if peer.away_s is None]
    others = [peer for peer in alive if peer.protocol != facts.protocol]
    if others:
        what = f"this node uses protocol {facts.protocol}, unlike " + listed(
            [f"{peer.name} (protocol {peer.protocol})" for peer in others]
        )
        why = "nodes with different protocol versions may not work together correctly"
        yield Finding("versions", Severity.PROBLEM, what, why, _UPGRADE_OLDER)
        return
    others = [peer for peer in alive if peer.version != facts.version]
    if others:
        what = f"this node runs Gary {facts.version}, but " + listed(
            [f"{peer.name} runs {peer.version}" for peer in others]
        )
        yield Finding(
            "versions",
            Severity.WARNING,
            what,
            "versions should differ only during an upgrade",
            "upgrade one node at a time",
        )
    elif not facts.unsupported_frames:
        yield Finding(
            "versions",
            Severity.OK,
            f"all live nodes run Gary {facts.version}" if alive else f"this node runs Gary {facts.version}",
        )
