"""Decide in which order the hosts reboot, and where their replicated services go meanwhile. No IO.

A service stops for a moment whenever it moves. So it moves to a *safe* host, which will not reboot any more, and the
hosts whose services can all do that go first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

NO_OTHER_HOST: Final = "no other host can take it"


@dataclass(frozen=True, slots=True)
class Group:
    """Replicas that share replicated data. ``name`` is the first, as ``gary move`` takes it. Hosts are given by name.

    ``copies``: the hosts with a current copy, and ``late`` those with another. ``fails_over``: a shutdown of its
    ``home`` hands it over. ``needs_home``: it works with other programs on that host.
    """

    name: str
    replicas: frozenset[str]
    home: str
    copies: frozenset[str] = frozenset()
    late: frozenset[str] = frozenset()
    copies_wanted: int = 0
    voters: int = 0
    fails_over: bool = True
    needs_home: bool = False


@dataclass(frozen=True, slots=True)
class Workload:
    """What one host runs. Replicas are named like ``shop/db/1``.

    ``staying``: the replicas that a drain cannot move, each with the reason. ``stuck``: those of them for which the
    drain would wait in vain. ``ending``: the replicas of global services. ``warnings``: what else the reboot affects.
    """

    groups: Sequence[Group] = ()
    staying: Mapping[str, str] = field(default_factory=dict)
    stuck: frozenset[str] = frozenset()
    ending: frozenset[str] = frozenset()
    warnings: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Move:
    group: Group
    to: str


@dataclass(frozen=True, slots=True)
class Turn:
    """The reboot of one host. ``down``: the replicas that are down during it, each with the reason."""

    host: str
    moves: Sequence[Move]
    down: Mapping[str, str]


Refusal = Callable[[Group, str], str]
"""Returns why a group cannot move to a host, or an empty string. It may take a request."""


def plan_round(
    workloads: Mapping[str, Workload], targets: Collection[str], refusal: Refusal, first: str = ""
) -> list[Turn]:
    """Return the turns of the hosts in ``workloads``. ``targets``: all hosts that can take work."""
    pending, turns = dict(workloads), list[Turn]()
    loads = Counter(group.home for workload in workloads.values() for group in workload.groups)
    while pending:
        safe = set(targets) - pending.keys()
        host = first if first in pending else min(pending, key=lambda each: _cost(pending[each].groups, safe))
        turn = plan_turn(host, pending.pop(host), targets, safe, refusal, {}, loads)
        for move in turn.moves:
            if move.to in pending and not move.group.needs_home:
                moved = replace(move.group, home=move.to, copies=move.group.copies - {move.to} | {host})
                pending[move.to] = replace(pending[move.to], groups=[*pending[move.to].groups, moved])
        turns.append(turn)
    return turns


def _cost(groups: Sequence[Group], safe: Collection[str]) -> tuple[int, int]:
    """Rank a host as the next one. A service without a copy on a safe host needs a whole copy, or a second move."""
    return sum(group.copies.isdisjoint(safe) and not group.needs_home for group in groups), len(groups)


def plan_turn(
    host: str,
    workload: Workload,
    targets: Collection[str],
    safe: Collection[str],
    refusal: Refusal,
    planned: Mapping[str, str],
    loads: Counter[str],
) -> Turn:
    """Return what to do for ``host``. ``planned`` has the target that the user has seen for each group, if any.

    ``loads`` counts the groups on each host, and is updated.
    """
    moves, down = list[Move](), dict(workload.staying)
    for group in workload.groups:
        if group.needs_home and not group.fails_over:
            down |= dict.fromkeys(group.replicas, "it works with other programs on its host")
            continue
        target, reason = _target(group, sorted(set(targets) - {host}), safe, refusal, planned.get(group.name), loads)
        if not target:
            takeover = "; another host may take over at the shutdown" if group.fails_over else ""
            down |= dict.fromkeys(group.replicas, reason + takeover)
            continue
        moves.append(Move(group, target))
        down = {replica: why for replica, why in down.items() if replica not in group.replicas}
        if not group.needs_home:
            loads.update({target: 1, host: -1})
    return Turn(host, moves, dict(sorted(down.items())))


def _target(
    group: Group,
    hosts: Sequence[str],
    safe: Collection[str],
    refusal: Refusal,
    planned: str | None,
    loads: Counter[str],
) -> tuple[str, str]:
    """Return the best host that accepts ``group``, or else the reason of the best one."""

    def rank(host: str) -> tuple[bool, bool, bool, int]:
        return host not in safe and not group.needs_home, host != planned, host not in group.copies, loads[host]

    reasons = []
    for host in sorted(hosts, key=rank):
        if not (reason := refusal(group, host)):
            return host, ""
        reasons.append(reason)
    return "", next(iter(reasons), NO_OTHER_HOST)


def with_only_replicas(workloads: Mapping[str, Workload]) -> dict[str, Workload]:
    """Count the replica of a global service as down if no other host runs that service."""

    def service(replica: str) -> str:
        return replica.rpartition("/")[0]

    counts = Counter(service(replica) for workload in workloads.values() for replica in workload.ending)
    reason = "its service is global, and runs on no other host"
    return {
        host: replace(
            own, staying={**{each: reason for each in own.ending if counts[service(each)] == 1}, **own.staying}
        )
        for host, own in workloads.items()
    }
