"""``gary doctor`` checks for version mismatches between nodes and for an unfinished upgrade of Gary."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.core.commands.node_names import listed

_UPGRADE_OLDER = "upgrade the older nodes, one at a time: 'gary upgrade' lists them"


def versions(facts: HostFacts) -> Iterable[Finding]:
    if facts.unspoken:
        what = f"{facts.unspoken} frames came in a protocol that is not spoken here"
        why = "nodes of different protocols do not understand each other"
        yield Finding("versions", Severity.PROBLEM, what, why, _UPGRADE_OLDER)
    if facts.peers is None:
        return
    here = [peer for peer in facts.peers if peer.away_s is None]
    others = [peer for peer in here if peer.protocol != facts.protocol]
    if others:
        what = f"{listed([f'{peer.name} (protocol {peer.protocol})' for peer in others])}, here {facts.protocol}"
        why = "nodes of different protocols may misunderstand each other"
        yield Finding("versions", Severity.PROBLEM, what, why, _UPGRADE_OLDER)
        return
    others = [peer for peer in here if peer.version != facts.version]
    if others:
        what = f"{listed([f'{peer.name} has {peer.version}' for peer in others])}, this node {facts.version}"
        yield Finding("versions", Severity.WARNING, what, "fine during an upgrade only", "upgrade one node at a time")
    elif not facts.unspoken:
        yield Finding("versions", Severity.OK, f"{facts.version} here" + (" and everywhere" if here else ""))


def upgrade(facts: HostFacts) -> Iterable[Finding]:
    seen = facts.upgrade
    if seen is None:
        return
    if seen.is_older:
        why = "it is told nothing of deployments that use what is new"
        what = "this node has an older Gary than others"
        yield Finding("upgrade", Severity.WARNING, what, why, "upgrade it: 'gary upgrade' on another node shows which")
    elif seen.has_ended:
        yield Finding("upgrade", Severity.OK, "none is under way")
    else:
        why = "until it has, nothing is used that an older Gary does not know"
        first = f"upgrade {listed(seen.older)}, then " if seen.older else ""
        remedy = f"{first}'gary upgrade --finish'; after that no node can go back to the older version"
        yield Finding("upgrade", Severity.WARNING, "it has not ended", why, remedy)
