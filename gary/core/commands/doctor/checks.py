"""The list of all ``gary doctor`` checks. No IO.

A check turns facts into findings. It reports nothing about a fact that is unknown, so the CLI can run the same checks
on a host without an agent. To add a check, add a field to ``HostFacts``, fill it in ``examination.py``, and list a
function in ``CHECKS``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from gary.core.commands.doctor import (
    capacity,
    certificates,
    conditions,
    deployments,
    host,
    networks,
    peers,
    versions,
)
from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity
from gary.model.host_faults import Condition

Check = Callable[[HostFacts], Iterable[Finding]]

CHECKS: tuple[Check, ...] = (
    host.agent,
    host.settings,
    conditions.conditions,
    conditions.applications,
    conditions.losses,
    host.engines,
    host.features,
    host.disk,
    host.logs,
    host.privacy,
    host.host_access,
    peers.clock,
    versions.versions,
    certificates.certificate,
    certificates.hold,
    certificates.roots,
    certificates.expulsions,
    peers.address,
    peers.members,
    capacity.drained,
    capacity.capacity,
    deployments.backups,
    deployments.replication,
    peers.names,
    peers.health,
    networks.network,
    networks.tunnel,
    networks.ranges,
    deployments.transfers,
    deployments.content,
)
_CONDITION_OF: dict[Check, Condition] = {
    host.engines: Condition.ENGINE,
    host.disk: Condition.STORAGE,
    networks.network: Condition.NETWORK,
}
"""These checks see only a part of a condition, so they do not report ``ok`` while it fails."""


def examine(facts: HostFacts) -> list[Finding]:
    """Run all checks and return their findings, in the order of ``CHECKS``."""
    return peers.without_lost_addresses(
        [
            finding
            for check in CHECKS
            for finding in check(facts)
            if finding.verdict is not Severity.OK or _CONDITION_OF.get(check) not in facts.failed_conditions
        ],
        facts,
    )
