"""Checkers that verify the invariants of a simulated cluster, independently of the product's own logic.

Safety checkers watch every effect and disk write throughout a run. Recovery checkers examine the cluster after the
faults have ended and it has had time to settle. Each violation is reported as a message.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from simulations.checkers.absence import JustifiedStops
from simulations.checkers.acknowledged import Acknowledged
from simulations.checkers.base import Checker
from simulations.checkers.bounds import Bounds
from simulations.checkers.convergence import Agreement, Members, Promises, RunningSlots
from simulations.checkers.crashes import Crashes
from simulations.checkers.decisions import Decisions
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.draining import DrainedNodes
from simulations.checkers.durability import Durability
from simulations.checkers.floating_addresses import AddressHolders
from simulations.checkers.idle import GossipSettled, IdleActivity
from simulations.checkers.images import Copies, ImageWait, SameImage
from simulations.checkers.membership import Membership, Trust
from simulations.checkers.mounts import SecretValues
from simulations.checkers.paused_containers import PausedContainers
from simulations.checkers.problems import Problems
from simulations.checkers.resting import Resting
from simulations.checkers.rollout import Rollout
from simulations.checkers.scope import Scope
from simulations.checkers.vacancy import Takeovers
from simulations.checkers.writers import Writers
from simulations.cluster import Cluster
from simulations.operator_commands import CommandLog
from simulations.result import Check, Finding


@dataclass(frozen=True, slots=True)
class Checkers:
    """All checkers of one simulation run."""

    safety: tuple[Checker, ...]
    healed: tuple[Checker, ...]
    idle_activity: IdleActivity
    answering: Crashes

    @property
    def all(self) -> tuple[Checker, ...]:
        return (*self.safety, *self.healed, self.idle_activity, self.answering)

    @property
    def findings(self) -> list[Finding]:
        """Return the violations that all checkers have found, sorted by time."""
        return sorted((f for checker in self.all for f in checker.findings), key=lambda f: (f.at_s, f.check, f.said))

    def checks(self) -> list[Check]:
        return [Check(checker.name, checker.about, checker.count) for checker in self.all]


def safety(disk_log: DiskRecords, canaries: Iterable[bytes]) -> tuple[Checker, ...]:
    """Return the checkers that watch throughout a run. They must be registered after ``disk_log``.

    ``canaries`` are byte strings from deployments that must not leak to other nodes.
    """
    return (
        Writers(),
        Scope(disk_log, canaries),
        Durability(disk_log),
        JustifiedStops(disk_log),
        Decisions(),
        Rollout(disk_log),
        Takeovers(),
        DrainedNodes(),
        Bounds(),
        ImageWait(),
        Problems(),
        PausedContainers(),
        Resting(),
    )


def healed(acknowledged: Acknowledged, disk_log: DiskRecords | None = None) -> tuple[Checker, ...]:
    """Return the checkers for a cluster that has recovered. ``disk_log`` lets them excuse lost disks."""
    return (
        Membership(),
        Trust(),
        Agreement(),
        RunningSlots(disk_log),
        Promises(),
        Members(),
        SameImage(),
        Copies(),
        SecretValues(),
        AddressHolders(),
        acknowledged,
        GossipSettled(),
    )


def liveness(cluster: Cluster) -> list[str]:
    """Return the violations in a cluster that has had time to recover, without regard to past operator commands."""
    return [said for checker in healed(Acknowledged(CommandLog(cluster))) for said in checker.judge(cluster)]
