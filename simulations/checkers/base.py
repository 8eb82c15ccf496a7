"""The base class of checkers, which verify invariants independently of the product's own logic."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import ClassVar, Final

from gary.core.io.effects import Effect
from gary.storage.base import Write
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.result import Finding

FINDINGS_MAX: Final = 100
"""The number of violations that each checker stores. Further ones are only counted."""


class Checker:
    """Verifies one invariant by observing agents' effects and disk writes, or by inspecting the cluster periodically.

    ``name`` identifies the check in reports, ``about`` states the invariant, and ``watches`` lists the effect types to
    observe.
    """

    name: ClassVar[str]
    about: ClassVar[str]
    watches: ClassVar[tuple[type, ...]] = ()

    def __init__(self) -> None:
        self.findings: list[Finding] = []
        self.count = 0

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        """Observe an ``effect`` of a watched type that the agent on ``host`` has requested, before it is performed."""

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """Observe ``writes`` that have reached the disk of ``host``, before its agent is notified."""

    def look(self, cluster: Cluster) -> None:
        """Inspect the cluster. This is called periodically during a run."""

    def judge(self, cluster: Cluster) -> Iterable[str]:
        """Return the violations in a recovering cluster. This is called repeatedly until there are none."""
        return ()

    def found(self, cluster: Cluster, message: str) -> None:
        """Record a violation at the current virtual time."""
        self.count += 1
        if len(self.findings) < FINDINGS_MAX:
            self.findings.append(Finding(self.name, cluster.clock.now, message))
