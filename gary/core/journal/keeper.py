"""Keep this node's journals: file its events in them, save them, and exchange them with other nodes.

Every member of a deployment has its whole journal, and no other node has any of it (rule 2). All other events are in
the cluster's journal, which a few other nodes copy. Journals are saved apart from the node's state, so a disk that
fails does not keep an event from the other nodes.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Final, Protocol

from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.members import MemberRole
from gary.core.events import EventLog
from gary.core.io.effects import Effect, Event, SaveJournal
from gary.core.io.journal_entries import AGENT, Presence
from gary.core.journal.copying import Copying, answer_to, successors
from gary.core.journal.journal import SIZE_BYTES_MAX, Journal
from gary.core.messaging.messages import JournalEntries, JournalMarks
from gary.core.messaging.outbox import Outbox
from gary.core.nodes.advertising import Advertising, Settings
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.model.identity import DeploymentId, NodeId

CLUSTER: Final = ""
"""The scope of the cluster's journal. That of a deployment's is its ID."""
ENDINGS: Final = ("removed", "left")
"""The kinds of the events that follow the end of a deployment's journal on this node."""
FLUSH_S: Final = 0.3
"""An event is saved and sent at once. Those that follow within this interval wait for its end."""
CLUSTER_COPIES: Final = 3
SMALL_CLUSTER: Final = 8
"""In a larger cluster, what all nodes have seen starts no copying, and copies are not passed on."""


@dataclass(frozen=True, slots=True)
class StoredJournals:
    """``files``: the saved journals, by scope. ``running_at_s``: when the agent last left a trace on the disk, or 0.

    ``events``: those that a release without journals has stored.
    """

    files: Mapping[str, bytes] = field(default_factory=dict)
    running_at_s: float = 0.0
    events: Sequence[Event] = ()


class JournalingNode(Protocol):
    node: NodeId
    boot_epoch: int
    settings: Settings
    counters: Counter[str]
    clock: Clock
    events: EventLog
    cluster: Cluster
    outbox: Outbox
    enrolment: Enrolment
    advertising: Advertising
    deployments: dict[DeploymentId, Deployment]

    def emit(self, effects: Sequence[Effect]) -> None: ...


class Journals:
    """``by_scope``: the journals."""

    def __init__(self, here: JournalingNode) -> None:
        self.by_scope: dict[str, Journal] = {}
        self._node = here
        self._copying: dict[str, Copying] = {}
        self._scopes: dict[str, str] = {}
        """The scope of each deployment's name."""
        self._unsaved: dict[str, None] = {}
        self._unsent: dict[str, None] = {}
        self._flush_now, self._flush_later = (DelayedCall(here.clock, each, self.flush) for each in (0.0, FLUSH_S))
        self._flushed_at = -math.inf

    # Opening and closing

    def start(self, stored: StoredJournals) -> None:
        """Load the journals once the deployments are, and log that the agent has started."""
        here = self._node
        for scope, name in ((CLUSTER, ""), *((id, each.name) for id, each in here.deployments.items())):
            self._open(scope, name, stored.files.get(scope, b""), stored.events)
        here.emit([SaveJournal(scope, ()) for scope in stored.files if scope not in self.by_scope])
        here.events.written_before_s = max(journal.written_before_s for journal in self.by_scope.values())
        here.events.running_at_s = max(here.events.written_before_s, stored.running_at_s)
        if any(journal.is_damaged for journal in self.by_scope.values()):
            here.events.tell("storage", "cannot read the end of a journal; requesting it from other nodes")
        if here.advertising.host_epoch == here.boot_epoch:
            self._tell_all(Presence.BOOTED, "the host has restarted", here.events.running_at_s)
        elif here.events.running_at_s:
            self._tell_all(Presence.STARTED, "the agent has started", here.events.running_at_s)

    def stop(self, message: str) -> None:
        """Log that the agent stops, and save and send everything now."""
        self._tell_all(Presence.STOPPED, message, 0.0)
        for copying in self._copying.values():
            copying.try_again(at_once=True)
        self.flush()

    def _tell_all(self, presence: Presence, message: str, since_s: float) -> None:
        here = self._node
        for name in ("", *(each.name for each in here.deployments.values() if each.state.promises_of(here.node))):
            here.events.add(Event(here.clock.wall_s(), AGENT, message, name, state=presence.value, since_s=since_s))

    def open(self, id: DeploymentId) -> None:
        """Begin the journal of a deployment that this node has just joined."""
        self._open(id, self._node.deployments[id].name, b"", ())

    def _open(self, scope: str, name: str, stored: bytes, earlier: Iterable[Event]) -> None:
        here = self._node
        journal = self.by_scope[scope] = Journal(here.node, here.clock.wall_s(), stored)
        self._copying[scope] = Copying(scope, journal)
        self._index_names()
        # A command is logged before it creates its deployment.
        logged = (event for event in reversed(here.events.past) if event.deployment == name)
        waiting = list(takewhile(lambda event: event.kind not in ENDINGS, logged))
        for event in (*(each for each in earlier if each.deployment == name), *reversed(waiting)):
            self.record(event)

    def close(self, id: DeploymentId) -> None:
        """Send the last entries of a deployment that this node is about to drop, and delete its journal."""
        if id not in self.by_scope:  # It is dropped while the agent starts.
            return
        if not self._node.deployments[id].state.is_removed:
            self._copying[id].try_again(at_once=True)
            self._send(id)
        del self.by_scope[id], self._copying[id]
        self._index_names()
        self._node.emit([SaveJournal(id, ())])

    def _index_names(self) -> None:
        """A deployment of a former cluster may have the name of another. Their events must not reach its members."""
        names = {id: each.name for id, each in self._node.deployments.items() if id in self.by_scope}
        counts = Counter(names.values())
        self._scopes = {name: id for id, name in names.items() if counts[name] == 1} | {"": CLUSTER}

    # Inputs

    def record(self, event: Event) -> None:
        """File an event of this node. One about a deployment that it is no member of stays only in memory."""
        if (scope := self._scopes.get(event.deployment)) is None:
            return
        self.by_scope[scope].append(self._node.settings.name, event, self._node.clock.wall_s())
        self._unsaved[scope] = None
        if scope or not event.is_common or self._is_small:
            self._copying[scope].try_again()
            self._unsent[scope] = None
        self._flush_soon()

    def follow_members(self, id: DeploymentId) -> None:
        """Send the journal soon if the deployment's live members have changed."""
        if id in self._copying and self._copying[id].follow(self._peers(id)):
            self._send_soon(id)

    def follow_nodes(self) -> None:
        """Send the journals soon, because a node has come or gone."""
        for scope in self.by_scope:
            if scope or self._is_small:
                self._send_soon(scope)

    def received_entries(self, sender: NodeId, message: JournalEntries) -> None:
        here, scope = self._node, message.deployment
        # A node that has just left sends its last entries.
        if scope not in self.by_scope or (scope and sender not in here.deployments[scope].state.members):
            return
        if self.by_scope[scope].merge(message.after, message.upto, message.rows):
            self._unsaved[scope] = None
            self._send_soon(scope)
        here.outbox.send(sender, answer_to(message, self.by_scope[scope]))

    def received_marks(self, sender: NodeId, message: JournalMarks) -> None:
        if (copying := self._copying.get(message.deployment)) is not None:
            copying.confirmed(sender, message)
            self._send(message.deployment)

    # Saving and sending

    def _flush_soon(self) -> None:
        is_quiet = self._node.clock.now >= self._flushed_at + FLUSH_S
        (self._flush_now if is_quiet else self._flush_later).schedule()

    def flush(self) -> None:
        self._flushed_at = self._node.clock.now
        unsaved, self._unsaved = self._unsaved, {}
        for scope in (each for each in unsaved if each in self.by_scope):
            self._save(scope)
        unsent, self._unsent = self._unsent, {}
        for scope in (each for each in unsent if each in self.by_scope):
            self._send(scope)

    def _save(self, scope: str) -> None:
        here, journal, wall_s = self._node, self.by_scope[scope], self._node.clock.wall_s()
        journal.seal()
        if journal.needs_trimming(wall_s):
            from gary.core.journal.trimming import trimmed

            name, members = (each.name, each.state.holders) if (each := here.deployments.get(scope)) else ("", ())
            rows, notices = trimmed(journal.rows_after({}), members, SIZE_BYTES_MAX * 3 // 4, wall_s)
            journal.keep_only(rows, wall_s)
            for notice in notices:
                here.counters["journals_trimmed"] += 1
                here.events.add(replace(notice, deployment=name))
        if (unsaved := journal.take_unsaved()) is not None:
            here.emit([SaveJournal(scope, *unsaved)])

    def _send_soon(self, scope: str) -> None:
        self._unsent[scope] = None
        self._flush_soon()

    def _send(self, scope: str) -> None:
        here, copying = self._node, self._copying[scope]
        copying.follow(self._peers(scope))
        if lagging := copying.lagging(relays=bool(scope) or self._is_small):
            for node, message in copying.messages(lagging, here.clock.now):
                here.outbox.send(node, message)
            self._send_soon(scope)

    @property
    def _is_small(self) -> bool:
        return len(self._node.cluster.alive) <= SMALL_CLUSTER

    def _peers(self, scope: str) -> dict[NodeId, int]:
        """Return the live nodes that keep a copy, with their boot epochs."""
        here, cluster = self._node, self._node.cluster
        if scope:
            deployment = here.deployments[scope]
            members = deployment.state.members
            nodes = [it for it in deployment.peers.live() if it in members and members[it].role is MemberRole.MEMBER]
        else:
            known = cluster.alive if self._is_small else here.enrolment.peers
            others = [it for it in known if it in cluster.alive and it != here.node and it not in cluster.refused]
            nodes = successors(here.node, others, CLUSTER_COPIES)
        return {node: cluster.alive[node] for node in nodes}
