"""The home's choice of holders and voters, from its view of the cluster and their reports.

What the home does about its voters:

- A voter has been down for 5 s, or says that it is shutting down or leaving. The home replaces the voter or drops it,
  if three remain. A holder stays a holder for 60 s.
- A voter has been down for 30 s, and fewer than three would remain. The home becomes the only voter.
- A voter is shutting down, and the rest would be too few for a lease. The home becomes the only voter at once. That
  voter waits up to 3 s for this.
- A voter leaves, and no node can be the third. The home becomes the only voter at once.
- Hosts return. The home adds them as soon as there are three.
- One zone has three of five voters. The home swaps one for a node of another zone, in an ordinary change of voters. It
  never has fewer voters for the sake of zones.

A voter's downtime counts only while the home has a lease, because a home without one may be the node that is cut off.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial

from gary.core.deployments.scheduling.assignment import live_members, nodes_outside
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.deployments.scheduling.suitability import assess, lack_of_needs
from gary.core.deployments.scheduling.zones import Pauses, ZoneSearch
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.replication.failover.protocol import (
    RENEW_S,
    VOTERS_MAX,
    VOTERS_MIN,
    VOTERS_PER_ZONE_MAX,
    Record,
    change_voters,
    reaches_minimum,
    revise,
)
from gary.core.replication.failover.records import Kind
from gary.core.replication.home.choices import choose_holders, choose_voters
from gary.core.replication.home.declined_nodes import DeclinedNodes
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId, rendezvous
from gary.spec import Partition

LOST_S = 60.0
"""A holder is replaced after it has been down or failing this long."""
UNABLE_S = 5.0
"""The same for a holder that reports a problem before it has any copy."""
CHECK_S = 10.0
VOTER_LOST_S = 5.0
"""A voter is replaced or dropped after it has been down this long."""
ALONE_S = 30.0
"""The same if that leaves too few voters. The home is then the only one, and the group cannot fail over."""
ANSWERS_S = 0.25
"""How often to look whether the candidates have said if they have the ``slot_needs``."""
JOIN_S = 30.0
"""How long a node of another zone has to join the deployment, before the next one is invited to vote."""
ZONE_COPIES_MAX = 2
"""How many groups of one home send a first copy to another zone at once."""


class Recruiting:
    """``declined``: the nodes that could not keep a copy. ``witness``: see the entry.

    ``of_all_groups()``: those of all groups on this node.
    """

    def __init__(self, group: Participant, of_all_groups: Callable[[], Iterable[Recruiting]]) -> None:
        self.declined = DeclinedNodes(group)
        self.witness = ""
        self._group = group
        self._failing_since: dict[NodeId, float] = {}
        self._down_since: dict[NodeId, float] = {}
        """The voters that are down. Time without a lease does not count, because the home may have been cut off."""
        self._asked_at: dict[NodeId, float] = {}
        self._of_all_groups = of_all_groups
        self._holder_search, self._voter_search = ZoneSearch(), ZoneSearch()
        self._failed_voters = Pauses()

    @property
    def is_copying_to_other_zone(self) -> bool:
        group, search = self._group, self._holder_search
        report = group.peers.report_of(search.newcomer, search.chosen_at)
        return group.voter.is_home and search.newcomer in group.record.holders and not (report and report.newest)

    def advance(self, leased: Record | None, target: NodeId) -> None:
        """Revise the record. ``leased``: that of the current lease, if any. ``target``: that of a move, if any."""
        group, spec, alive = self._group, self._group.spec, self._group.here.cluster.alive
        down = () if leased is None else (node for node in group.record.all_voters if node not in alive)
        self._down_since = {node: self._down_since.get(node, group.now) for node in sorted(down)}
        if not group.record.has_half(group.record.all_voters - group.peers.unwritable_voters()):
            return  # They could not store a new record, and so would grant no more leases.
        lost = self._lost()
        if spec is not None:
            holders = self._holders(spec.settings.copies, lost, target)
            self._report(holders)
            for node in holders - group.record.holders:
                self._failing_since.pop(node, None)  # A voter's last report may have the problem of an earlier attempt.
            group.save_voter(revise(group.voter, replace(group.record, holders=holders)))
        wanted = frozenset({group.here.node})
        if spec is not None and spec.mode is Partition.FAILOVER:
            wanted = self._voters(lost, target)
        else:
            self.witness = ""
        if leased is not None:
            voter = change_voters(group.voter, leased, wanted)
            able = [node for node in voter.record.all_voters - group.peers.unwritable_voters(wanted) if node in alive]
            if voter.record.has_half(able):  # Otherwise no lease would follow, and a change cannot be taken back.
                group.save_voter(voter)

    def _lost(self) -> set[NodeId]:
        group, cluster, lost = self._group, self._group.here.cluster, set()
        self._failing_since = {node: at for node, at in self._failing_since.items() if node in group.record.nodes}
        for node in sorted(group.record.nodes - {group.here.node}):
            report, room = group.peers.report_of(node), cluster.advertised(node)
            services = services_of(group.state, group.slots).values() if node in group.record.holders else ()
            is_unsuitable = room is not None and not all(is_suitable(s, room, is_running_there=True) for s in services)
            if node in cluster.left or node in cluster.expelled:
                lost.add(node)
            elif (
                node not in cluster.alive
                or report is None
                or report.problem
                or is_unsuitable
                or self._has_better_replacement(node)
            ):
                if group.is_due(self._failing_since.setdefault(node, group.now) + LOST_S):
                    lost.add(node)
            else:
                self._failing_since.pop(node, None)
        return lost

    def _holders(self, copies: int, lost: set[NodeId], target: NodeId) -> frozenset[NodeId]:
        group, record, cluster = self._group, self._group.record, self._group.here.cluster
        reports = {
            node: report for node in sorted(record.holders) if (report := group.peers.report_of(node)) is not None
        }
        empty = {node for node, report in reports.items() if report.problem and report.newest is None}
        if not any(report.newest for report in reports.values()):  # A damaged copy may have what the home cannot read.
            empty -= {node for node, report in reports.items() if report.scrub.is_damaged}
        since = self._failing_since
        unable = {node for node in empty if node in since and group.is_due(since[node] + UNABLE_S)}
        for node in sorted(lost & reports.keys() | unable):
            if reports[node].problem:
                self.declined.add(node, reports[node].problem)
        current = record.holders - (empty & self.declined.reasons.keys()) - cluster.left - cluster.expelled
        complete = {
            node
            for node, report in reports.items()
            if report.newest is not None and report.newest.term == record.term and node in cluster.alive
        }
        candidates = self._candidates() if len(current - lost) < copies else []
        if len(current - lost) < copies:
            self.declined.poll()
            group.wake(group.now + CHECK_S)
        if len(complete - lost) > copies and not self._is_newcomer_ready(complete):
            complete.remove(self._holder_search.newcomer)
        chosen = choose_holders(
            current,
            copies,
            lost=lost,
            complete=complete,
            candidates=candidates,
            zones=cluster.zones,
            home=group.here.node,
            preferred=[target, *sorted(record.all_voters)],
            faulty={node for node in candidates if self._grade(node) >= Grade.FAULTY},
        )
        if target:
            return current | chosen | {target}
        is_settled = chosen == record.holders and len(chosen & complete - lost) == copies
        return chosen | {node} if is_settled and (node := self._holder_in_other_zone()) else chosen

    def _holder_in_other_zone(self) -> NodeId:
        """Return a holder to add because all copies are in one zone, or an empty string."""
        group, zones = self._group, self._group.here.cluster.zones
        if (zone := zones.with_all([group.here.node, *group.record.holders])) is None:
            return ""

        def candidates() -> list[NodeId]:
            if sum(each.is_copying_to_other_zone for each in self._of_all_groups()) >= ZONE_COPIES_MAX:
                return []
            return [node for node in self._candidates() if zones.of(node) != zone and self._grade(node) < Grade.FAULTY]

        self.declined.poll()
        return self._holder_search.choose(zones, candidates, group.now)

    def _is_newcomer_ready(self, complete: set[NodeId]) -> bool:
        """Whether the holder that was added for its zone could take over as well as one that it would replace.

        It may have been a holder before an outage, and then its last report and its copy are old.
        """
        group, node = self._group, self._holder_search.newcomer
        if node not in complete:
            return True
        report = group.peers.report_of(node, self._holder_search.chosen_at)
        worst = max(Grade.LIMITED, *(group.fitness(other).grade for other in complete - {node}))
        is_recent = report is not None and reaches_minimum(group.record, report.newest)
        return is_recent and group.fitness(node).grade <= worst

    def _candidates(self) -> list[NodeId]:
        """Return the nodes that could run the group. Those with copies of the application's other data come first."""
        group, state, cluster = self._group, self._group.state, self._group.here.cluster
        services, declined, found = services_of(state, group.slots).values(), self.declined.reasons, {}
        for node in (node for node in self._others() if node not in declined):
            room = cluster.advertised(node)
            if room and all(is_suitable(s, room, is_running_there=False) for s in services):
                found[node] = self._grade(node)
        needs = needs_of(state, group.slots)
        if needs and any(group.here.inventory.is_unasked(node, needs) for node in found):
            group.wake(group.now + ANSWERS_S)
            return []
        holding = {node for entry in state.data.group_entries.values() for node in entry.record.holders}
        return sorted(found, key=lambda node: (found[node], node not in holding, node not in state.holders))

    def _grade(self, node: NodeId) -> Grade:
        """Assess a node by its profile alone, because only a holder fetches the images."""
        return assess(self._group.here, self._group.state, self._group.slots, node).grade

    def _has_better_replacement(self, node: NodeId) -> bool:
        """Whether ``node`` is a holder with a fault, and a node without one could keep its copy."""
        group, holders = self._group, self._group.record.holders
        if node not in holders:
            return False
        may_be_unfit = node in group.here.cluster.faults or lack_of_needs(group.here, group.state, group.slots, node)
        if not may_be_unfit or self._grade(node) < Grade.FAULTY:
            return False
        able = sum(self._grade(other) < Grade.FAULTY for other in self._candidates())
        return group.spec is not None and able >= group.spec.settings.copies

    def _others(self) -> list[NodeId]:
        """Return the other nodes that take new work and can read the document, in the same order for all its groups."""
        here, cluster = self._group.here, self._group.here.cluster
        rooms = ((node, cluster.advertised(node)) for node in cluster.alive if node != here.node)
        able = [node for node, room in rooms if room and room.accepting and node not in cluster.refused]
        return rendezvous(self._group.deployment.id, able)

    def _voters(self, lost: set[NodeId], target: NodeId) -> frozenset[NodeId]:
        group, record, home = self._group, self._group.record, self._group.here.node
        current, members = record.voters[-1], live_members(group.state, group.deployment.view())
        leaving = group.here.cluster.left | set(filter(self._is_leaving, members))
        awaited = (node for node, since in self._down_since.items() if not group.is_due(since + VOTER_LOST_S))
        known = {*filter(group.peers.is_staying, (*current, *members)), *current.intersection(awaited)}
        usable = sorted(known - leaving - {home})
        failing = lost | group.peers.unwritable_voters(known)
        # A new holder joins the deployment within moments, so no witness is chosen in its place.
        coming = [
            node for node in record.holders - lost - leaving if node not in usable and group.peers.is_staying(node)
        ]
        zones, unsteady = group.here.cluster.zones, self._unsteady(usable, lost)
        choose = partial(
            choose_voters,
            home,
            current,
            holders=record.holders,
            target=target,
            failing=failing,
            zones=zones,
            unsteady=unsteady,
        )
        if len({home, *usable, *coming} - failing) >= VOTERS_MAX:
            self.witness = self._voter_in_other_zone([*usable, *sorted(coming)], choose)
        elif not group.peers.is_staying(self.witness) or self.witness in (*usable, *coming, *leaving):
            self.witness = next((node for node in self._others() if node not in (*usable, *coming, *leaving)), "")
        if 1 + len(usable) < VOTERS_MIN:
            has_left = not (self.witness or coming or current.isdisjoint(leaving))
            is_urgent = not record.has_half(
                [home, *filter(group.peers.is_staying, current)]
            ) and group.peers.is_staying(home)
            if has_left or is_urgent or any(group.is_due(since + ALONE_S) for since in self._down_since.values()):
                return frozenset({home})  # Two voters cannot fail over.
        if len(record.voters) > 1 or choose(usable) == current:
            return current | {home}
        return choose(self._answering(usable, current))

    def _unsteady(self, nodes: list[NodeId], lost: set[NodeId]) -> set[NodeId]:
        """Return the ``nodes`` that have recently been down, or have failed as voters."""
        group, zones, failed = self._group, self._group.here.cluster.zones, self._failed_voters
        if not zones.are_several:
            return set()
        for node in sorted(lost.intersection(nodes, group.record.all_voters)):
            failed.add(node, group.now)
        return {node for node in nodes if failed.has(node, group.now) or not zones.is_steady(node, group.now)}

    def _voter_in_other_zone(self, known: list[NodeId], choose: Callable[[list[NodeId]], frozenset[NodeId]]) -> NodeId:
        """Return a node to invite because one zone has too many of the best ``known`` voters, or an empty string."""
        group, zones, search = self._group, self._group.here.cluster.zones, self._voter_search
        if not zones.are_several or (zone := zones.with_more_than(VOTERS_PER_ZONE_MAX, choose(known))) is None:
            return ""
        if (
            search.newcomer not in known
            and group.peers.is_staying(search.newcomer)
            and group.now < search.chosen_at + JOIN_S
        ):
            return search.newcomer

        def candidates() -> Iterator[NodeId]:
            outside = rendezvous(group.deployment.id, nodes_outside(group.deployment.view(), zone))
            return (
                node for node in outside if node not in (group.here.node, *known) and node in choose([*known, node])
            )

        return search.choose(zones, candidates, group.now)

    def _answering(self, nodes: list[NodeId], current: frozenset[NodeId]) -> list[NodeId]:
        """Return the ``nodes`` that are voters or have just answered, and ask the others. Gossip learns deaths late."""
        group = self._group
        silent = [
            node for node in nodes if node not in current and not group.peers.report_of(node, group.now - RENEW_S)
        ]
        self._asked_at = {node: at for node, at in self._asked_at.items() if node in nodes}
        due = [node for node in silent if group.is_due(self._asked_at.get(node, -math.inf) + RENEW_S)]
        if due:
            self._asked_at.update(dict.fromkeys(due, group.now))
            group.send(due, Kind.QUERY)
            group.wake(group.now + RENEW_S)
        return [node for node in nodes if node not in silent]

    def _is_leaving(self, node: NodeId) -> bool:
        report, room = self._group.peers.report_of(node), self._group.here.cluster.advertised(node)
        return report is not None and report.is_leaving and not (room and room.accepting)  # The report may be old.

    def _report(self, holders: frozenset[NodeId]) -> None:
        group = self._group
        for node in sorted(holders - group.record.holders):
            group.tell(f"asked {group.name(node)} to keep a copy")
        for node in sorted(group.record.holders - holders):
            reason = f": {self.declined.reasons[node]}" if node in self.declined.reasons else ""
            group.tell(f"{group.name(node)} no longer keeps a copy{reason}")
