"""Hold a group's messages until the state in them is on disk, and add what the home and the scrubs have to say."""

from __future__ import annotations

import math
from dataclasses import replace

from gary.core.messaging.messages import GroupReport
from gary.core.replication.batches import Batches
from gary.core.replication.failover.protocol import Voter
from gary.core.replication.failover.records import Intent, Kind, Report, ScrubReport, encode_report
from gary.core.replication.node_interface import ReplicatingNode
from gary.model.identity import NodeId
from gary.volumes.replication.snapshots import Store

DOWN_REPEAT_S = 7.5
"""How often a request is repeated to a node that gossip has declared dead."""


class GroupOutbox:
    """Keeps the newest message of each kind for each node.

    ``intent`` and ``scrub_passed``: see ``Report``. ``only_puller``: the target of a move that has stopped the
    services, or an empty string.
    """

    def __init__(self, here: ReplicatingNode, store: Store, batches: Batches) -> None:
        self.intent = Intent.STAYS
        self.scrub_passed = 0
        self.only_puller: NodeId = ""
        self._node = here
        self._store = store
        self._batches = batches
        self._scrubs_asked: dict[NodeId, int] = {}
        self._unsent: dict[tuple[NodeId, Kind], Report] = {}
        self._asked_down: dict[tuple[NodeId, Kind], tuple[int, float]] = {}

    def note_intent(self, intent: Intent) -> None:
        self.intent = intent

    def note_move(self, target: NodeId, scrub_number: int, *, stops_services: bool) -> None:
        """The target verifies its copy while the services run. Then it alone may pull, to keep the downtime short."""
        self.only_puller = target if stops_services else ""
        self._scrubs_asked = {} if stops_services else {target: scrub_number}

    def note_no_move(self) -> None:
        self.only_puller, self._scrubs_asked = "", {}

    def note_scrub_passed(self, number: int) -> None:
        self.scrub_passed = number

    def forget_scrub(self) -> None:
        self.scrub_passed = 0

    def put(self, node: NodeId, report: Report, stored: Voter | None, *, is_home: bool, may_be_damaged: bool) -> None:
        """Keep ``report`` until ``flush``. With the ``stored`` state, send it at once with that term and record."""
        if self._is_needless(node, report.kind, report.number):
            return
        may_pull = not is_home or self.only_puller in ("", node)  # A holder pulls only what it is told about.
        scrub = ScrubReport(self._scrubs_asked.get(node, 0), self.scrub_passed, may_be_damaged)
        self._unsent[node, report.kind] = replace(report, newest=report.newest if may_pull else None, scrub=scrub)
        if stored is not None:
            self._post(node, replace(self._unsent.pop((node, report.kind)), term=stored.term, record=stored.record))

    def flush(self) -> None:
        """Send all messages. The caller's state must be on disk (rule 3)."""
        unsent, self._unsent = self._unsent, {}
        for (node, _), report in unsent.items():
            self._post(node, report)

    def _is_needless(self, node: NodeId, kind: Kind, number: int) -> bool:
        """Whether this repeats a recent request to a node that is down. After a gap, it would answer each of them."""
        if kind not in (Kind.QUERY, Kind.RENEW) or node in self._node.cluster.alive:
            self._asked_down.pop((node, kind), None)
            return False
        last_number, at = self._asked_down.get((node, kind), (number, -math.inf))
        if number == last_number and self._node.clock.now < at + DOWN_REPEAT_S:
            return True
        self._asked_down[node, kind] = number, self._node.clock.now
        return False

    def _post(self, node: NodeId, report: Report) -> None:
        # The intent is added last, because a holder must not take over on one that the home has given up meanwhile.
        current = report if self.intent is Intent.STAYS else replace(report, intent=self.intent)
        self._batches.send(node, GroupReport(self._store.deployment, self._store.group, encode_report(current)))
