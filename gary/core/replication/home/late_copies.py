"""The home's assessment of its holders' copies, with an event when they fall behind, are late, or recover."""

from __future__ import annotations

from gary.core.replication.participant import Participant
from gary.model.identity import NodeId
from gary.spec.replication import Replicate

BEHIND_AFTER_S, CAUGHT_UP_AFTER_S = 10.0, 60.0
"""How long the newest copy must stay above the limit to be behind, and below two thirds of it to have caught up."""
DELAY_S_MIN = 15.0
"""The lowest limit. With ``every``, only the age beyond that interval counts."""


class Lag:
    """Decides whether a group's copies are *behind*: even the newest has used a sixth of the delay that makes it late.

    Their age rises and falls with each round. So they have caught up only when it has stayed well below that limit.
    """

    def __init__(self) -> None:
        self.is_behind = False
        self._differs_since: float | None = None

    def note(self, age_s: float, settings: Replicate, now: float) -> None:
        planned_s = 0.0 if settings.follows_changes else settings.every_s
        limit_s = max(DELAY_S_MIN, (settings.max_data_loss_s - planned_s) / 6) * (2 / 3 if self.is_behind else 1)
        if (age_s - planned_s > limit_s) == self.is_behind:
            self._differs_since = None
        elif self._differs_since is None:
            self._differs_since = now
        elif now - self._differs_since >= (planned_s + CAUGHT_UP_AFTER_S if self.is_behind else BEHIND_AFTER_S):
            self.is_behind, self._differs_since = not self.is_behind, None


class LateCopies:
    """A copy is late if it has lacked writes for ``max_data_loss``, or has been missing for that long.

    ``holders``: those whose copy is late. ``unplaced``: the late copies that have no holder, although there are enough
    nodes. Both are empty unless this node is the home.
    """

    def __init__(self, group: Participant) -> None:
        self.holders: frozenset[NodeId] = frozenset()
        self.unplaced = 0
        self.lag = Lag()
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
            report = group.peers.report_of(node)
            if report is not None and group.store.find(report.newest) is not None:
                ages[node] = group.store.age_s(report.newest)
        return ages

    def advance(self) -> None:
        """Assess the copies. This needs no timer, because the home checks its store every few seconds."""
        group, spec = self._group, self._group.spec
        if spec is None or not group.voter.is_home:
            self.holders, self.unplaced, self._missing_since, self._too_few_since = frozenset(), 0, {}, None
            self.lag = Lag()
            return
        ages = self.ages_s()
        self._assess_lag(ages, spec.settings)
        self._assess_holders(ages, spec.settings.max_data_loss_s)
        self._assess_number(spec.settings.copies, spec.settings.max_data_loss_s)

    def _assess_lag(self, ages: dict[NodeId, float], settings: Replicate) -> None:
        """A holder that is down, or has no copy, is another problem."""
        group, was_behind = self._group, self.lag.is_behind
        age_s = min((age_s for node, age_s in ages.items() if node in group.here.cluster.alive), default=None)
        if age_s is not None:
            self.lag.note(age_s, settings, group.now)
        elif not was_behind or not group.record.holders:
            self.lag = Lag()
            return
        if self.lag.is_behind and not was_behind:
            group.tell(f"the copies are falling behind: the newest is {age_s:.0f} s old")
        elif was_behind and not self.lag.is_behind:
            group.tell("the copies have caught up")

    def _assess_holders(self, ages: dict[NodeId, float], limit_s: float) -> None:
        group = self._group
        missing = sorted(group.record.holders - ages.keys())
        self._missing_since = {node: self._missing_since.get(node, group.now) for node in missing}
        late = {node for node, age_s in ages.items() if age_s > limit_s}
        late |= {node for node, at in self._missing_since.items() if node in self.holders or group.now - at > limit_s}
        for node in sorted(late - self.holders):
            why = f"it is {ages[node]:.0f} s old" if node in ages else "it is missing"
            state = "late" if node in group.here.cluster.alive else "unreachable"
            group.tell(f"the copy on {group.name(node)} is {state}: {why}")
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
