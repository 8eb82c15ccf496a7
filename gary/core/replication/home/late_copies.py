"""The home's assessment of its holders' copies, with an event when one becomes late and when it recovers."""

from __future__ import annotations

from gary.core.replication.participant import Participant
from gary.identity import NodeId


class LateCopies:
    """A copy is late if it has lacked writes for ``max_data_loss``, or has been missing for that long.

    ``holders``: those whose copy is late. ``unplaced``: the late copies that have no holder, although there are enough
    nodes. Both are empty unless this node is the home.
    """

    def __init__(self, group: Participant) -> None:
        self.holders: frozenset[NodeId] = frozenset()
        self.unplaced = 0
        self._group = group
        self._missing_since: dict[NodeId, float] = {}
        self._too_few_since: float | None = None

    @property
    def count(self) -> int:
        return len(self.holders) + self.unplaced

    def ages_s(self) -> dict[NodeId, float]:
        """Return the age of each holder's copy, as far as this node is the home and knows it."""
        group, ages = self._group, {}
        for node in sorted(group.record.holders) if group.voter.is_home else ():
            report = group.report_of(node)
            if report is not None and group.store.find(report.newest) is not None:
                ages[node] = group.store.age_s(report.newest)
        return ages

    def advance(self) -> None:
        """Assess the copies. This needs no timer, because the home checks its store every few seconds."""
        group, spec = self._group, self._group.spec
        if spec is None or not group.voter.is_home:
            self.holders, self.unplaced, self._missing_since, self._too_few_since = frozenset(), 0, {}, None
            return
        self._assess_holders(spec.settings.max_data_loss_s)
        self._assess_number(spec.settings.copies, spec.settings.max_data_loss_s)

    def _assess_holders(self, limit_s: float) -> None:
        group, ages = self._group, self.ages_s()
        missing = sorted(group.record.holders - ages.keys())
        self._missing_since = {node: self._missing_since.get(node, group.now) for node in missing}
        late = {node for node, age_s in ages.items() if age_s > limit_s}
        late |= {node for node, at in self._missing_since.items() if node in self.holders or group.now - at > limit_s}
        for node in sorted(late - self.holders):
            why = f"it is {ages[node]:.0f} s old" if node in ages else "it is missing"
            group.tell(f"the copy on {group.name(node)} is late: {why}")
        for node in sorted((self.holders - late) & group.record.holders):
            group.tell(f"the copy on {group.name(node)} is up to date again")
        self.holders = frozenset(late)

    def _assess_number(self, copies: int, limit_s: float) -> None:
        group, placed = self._group, len(self._group.record.holders)
        cluster = group.here.cluster
        hosts = len(cluster.alive) - sum(node in cluster.alive for node in cluster.vote_only)
        lacking = min(copies, hosts - 1) - placed
        if lacking <= 0:
            if self.unplaced and placed >= copies:
                group.tell("every copy has a host again")
            self.unplaced, self._too_few_since = 0, None
        elif self._too_few_since is None:
            self._too_few_since = group.now
        elif group.now - self._too_few_since > limit_s:
            if not self.unplaced:
                group.tell(f"only {placed} of {copies} copies have a host")
            self.unplaced = lacking
