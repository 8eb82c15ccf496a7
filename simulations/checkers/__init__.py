"""Checkers that verify the invariants of a simulated cluster, independently of the product's own logic.

Safety checkers watch every effect and disk write throughout a run. Recovery checkers examine the cluster after the
faults have ended and it has had time to settle. Each violation is reported as a message.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from simulations.checkers.absence import Absence
from simulations.checkers.acknowledged import Acknowledged
from simulations.checkers.base import Checker
from simulations.checkers.bounds import Bounds
from simulations.checkers.connections import Connections
from simulations.checkers.convergence import Agreement, Members, Promises, Wholeness
from simulations.checkers.crashes import Answering
from simulations.checkers.decisions import Decisions
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.durability import Durability
from simulations.checkers.idle import Quiet, Steadiness
from simulations.checkers.images import Copies, SameImage, Supply
from simulations.checkers.membership import Membership, Trust
from simulations.checkers.mounts import Uptake
from simulations.checkers.rollout import Rollout
from simulations.checkers.scope import Scope
from simulations.checkers.vacancy import Vacancy
from simulations.checkers.writers import Writers
from simulations.cluster import Cluster
from simulations.operator_commands import Orders
from simulations.result import Check, Finding


@dataclass(frozen=True, slots=True)
class Checkers:
    """All checkers of one simulation run."""

    safety: tuple[Checker, ...]
    healed: tuple[Checker, ...]
    steadiness: Steadiness
    answering: Answering

    @property
    def all(self) -> tuple[Checker, ...]:
        return (*self.safety, *self.healed, self.steadiness, self.answering)

    @property
    def findings(self) -> list[Finding]:
        """Return the violations that all checkers have found, sorted by time."""
        return sorted((f for checker in self.all for f in checker.findings), key=lambda f: (f.at_s, f.check, f.said))

    def checks(self) -> list[Check]:
        return [Check(checker.name, checker.about, checker.count) for checker in self.all]


def safety(books: DiskRecords, canaries: Iterable[bytes]) -> tuple[Checker, ...]:
    """Return the checkers that watch throughout a run. They must be registered after ``books``.

    ``canaries`` are byte strings from deployments that must not leak to other nodes.
    """
    return (
        Writers(),
        Scope(books, canaries),
        Durability(books),
        Absence(books),
        Decisions(),
        Rollout(books),
        Vacancy(),
        Bounds(),
        Supply(),
    )


def healed(acknowledged: Acknowledged, books: DiskRecords | None = None) -> tuple[Checker, ...]:
    """Return the checkers for a cluster that has had time to recover. Without ``books``, disk loss excuses nothing."""
    return (
        Membership(),
        Trust(),
        Agreement(),
        Wholeness(books),
        Promises(),
        Members(),
        SameImage(),
        Copies(),
        Uptake(),
        acknowledged,
        Quiet(),
        Connections(),
    )


def liveness(cluster: Cluster) -> list[str]:
    """Return the violations in a cluster that has had time to recover, without regard to past operator commands."""
    return [said for checker in healed(Acknowledged(Orders(cluster))) for said in checker.judge(cluster)]
