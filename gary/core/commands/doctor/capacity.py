"""The ``gary doctor`` check of spare capacity: whether the other nodes have room for the containers of a lost host.

Nodes advertise only totals (rule 2), so the check compares totals. It cannot see the size of a single replica, its
constraints, or that it would not move because it is global or has data on its host.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from gary.core.commands.doctor.facts import CapacityFacts, HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_bytes
from gary.core.commands.node_names import listed
from gary.core.deployments.scheduling.placement import DEFAULT_MEMORY_BYTES
from gary.core.nodes.node_profile import CPU_DIGITS, Amounts
from gary.text.shell_commands import shell_command


class Limit(StrEnum):
    """A limit that makes a node decline a replica when it is reached."""

    CONTAINERS = "containers"
    CPUS = "reserved CPU"
    MEMORY = "reserved memory"

    def of(self, amounts: Amounts) -> float:
        by_limit = {Limit.CONTAINERS: amounts.containers, Limit.CPUS: amounts.cpus, Limit.MEMORY: amounts.memory_bytes}
        return by_limit[self]


_REMEDIES = {
    Limit.CONTAINERS: (
        "add a host; or, if the other hosts can run more containers, raise containers_max on them and restart their "
        "agents one at a time, which leaves their containers running"
    ),
    Limit.CPUS: "add a host, or lower deploy.resources.reservations.cpus of services that use less than they reserve",
    Limit.MEMORY: (
        "add a host, or lower deploy.resources.reservations.memory of services that use less than they reserve; a "
        f"container without a reservation counts as {format_bytes(DEFAULT_MEMORY_BYTES)}"
    ),
}


@dataclass(frozen=True, slots=True)
class Shortage:
    """The ``amount`` of a limit that the other nodes would lack if ``host`` were lost: a count, CPUs or bytes."""

    host: str
    amount: float


def shortages(nodes: Sequence[CapacityFacts], limit: Limit) -> list[Shortage]:
    """Return the hosts that use more of ``limit`` than the other ``nodes`` have free, the largest shortage first."""
    free = [max(0, limit.of(node.total) - limit.of(node.used)) if node.is_accepting else 0 for node in nodes]
    all_free = sum(free)
    found = (
        Shortage(node.name, round(limit.of(node.used) - (all_free - own), CPU_DIGITS))
        for node, own in zip(nodes, free, strict=True)
    )
    return sorted((each for each in found if each.amount > 0), key=lambda each: (-each.amount, each.host))


def drained(facts: HostFacts) -> Iterable[Finding]:
    """Report the live nodes that are drained, because it is easy to forget one after maintenance."""
    if facts.drained:
        yield Finding(
            "drain",
            Severity.WARNING,
            f"drained nodes: {listed(facts.drained)}",
            "a drained node takes no new replicas, even after a reboot or when another host fails",
            f"when its maintenance is finished, run: {shell_command('gary undrain {}', facts.drained[0])}",
        )


def capacity(facts: HostFacts) -> Iterable[Finding]:
    """Check that the live nodes have room for the containers of any one of them. One node alone is not checked."""
    if len(facts.capacities) < 2:
        return
    warnings = [_warning(limit, found) for limit in Limit if (found := shortages(facts.capacities, limit))]
    yield from warnings or [
        Finding("capacity", Severity.OK, "all reservations fit if a host is lost; for memory in use, see: gary what-if")
    ]


def _warning(limit: Limit, found: Sequence[Shortage]) -> Finding:
    largest, others = found[0], [shortage.host for shortage in found[1:]]
    amount = format_bytes(largest.amount) if limit is Limit.MEMORY else f"{largest.amount:g}"
    noun = "container" if limit is Limit.CONTAINERS and largest.amount == 1 else limit
    what = f"if {largest.host} is lost, the other nodes need room for at least {amount} more {noun}"
    if others:
        what += f"; the loss of {listed(others)} would not fit either"
    why = "replicas that do not fit stay down until the host returns; nodes that are down or draining offer no room"
    return Finding("capacity", Severity.WARNING, what, why, _REMEDIES[limit])
