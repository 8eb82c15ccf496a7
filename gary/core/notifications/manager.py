"""Look for problems regularly, send the news to each receiver, and share the notices. See ``notices``."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice

from gary.core.access.trust.ledger_entries import Receiver
from gary.core.deployments.backups.backup_history import backup_of, is_overdue, last_record
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.io.io_requests import DiskSpace
from gary.core.notifications import application_alerts, host_alerts
from gary.core.notifications.io_requests import MeasureDisks, SendMessage
from gary.core.notifications.node_interface import NotifyingNode
from gary.core.notifications.notices import (
    Alert,
    Kind,
    News,
    Notice,
    Sightings,
    Subject,
    decode_notices,
    due_at,
    encode_notice,
    is_expired,
    message_of,
    messages_by_problem,
    notice_of,
)
from gary.core.storage.stored_records import put_notices, unpack
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gossip.backoff import Backoff

LOOK_S = 2.0
SLOW_S = 60.0
"""The interval of heartbeats, of measuring the disks, and of reading a deployment again that has not changed."""
WATCHERS = 5
"""How many nodes report on hosts. These are the live ones with the lowest IDs."""
HEARTBEAT_SENDERS = 2
RETRY = Backoff(5.0, 300.0)
ATTEMPTS_MAX = 288
"""A node gives up on its news after about a day."""
NOTICES_MAX = 4096
"""The limit for each receiver."""
INCIDENTS_AT_ONCE = 50
"""PagerDuty gets a request for each problem, and accepts about 120 in a minute."""
SHARED_AT_ONCE = 128
SHARE_TIMEOUT_S = 5.0

_Rows = dict[tuple[str, Subject], Notice]


@dataclass(slots=True)
class Delivery:
    """What one receiver was told by any node, and this node's attempts to reach it. ``error`` is that of the last.

    ``told_at``: when this node last heard of a message. At first, peers need time to share their notices.
    ``busy_at``: see ``due_at``. ``waiting``: the nodes whose turns follow while this node makes its first attempt.
    ``raised``: the alarms about hosts that this node has sent. It keeps them until their end, even if it is no longer
    a watcher. A node that was cut off is the only one that knows its alarms.
    """

    receiver: Receiver
    told_at: float
    told: dict[Subject, Notice] = field(default_factory=dict)
    busy_at: float = -math.inf
    waiting: Sequence[NodeId] = ()
    raised: set[Subject] = field(default_factory=set)
    is_sending: bool = False
    failures: int = 0
    retry_at: float = 0.0
    error: str = ""


class NotificationManager:
    """This node's part in notifications. Without receivers it has no timer. ``stored`` is from ``read_notices``."""

    def __init__(self, here: NotifyingNode, stored: bytes) -> None:
        self.deliveries: dict[str, Delivery] = {}
        self._node = here
        self._stored = stored
        self._sightings = Sightings()
        self._timer = 0
        self._started_at = self._slow_at = here.clock.now
        self._disks: Sequence[DiskSpace] | None = None
        self._is_measuring = False
        self._watchers: tuple[int, list[NodeId]] = -1, []
        self._members: dict[DeploymentId, list[NodeId]] = {}
        self._alerts: dict[DeploymentId, tuple[object, tuple[int, int], list[Alert]]] = {}
        self._saved: _Rows | None = None if stored else {}
        self._is_saving = False
        self._shared: dict[tuple[NodeId, int], _Rows] = {}
        """The notices that each peer has confirmed since its agent started."""
        self._sharing: set[NodeId] = set()
        self._last_backups: dict[DeploymentId, tuple[Notice, str]] = {}
        """The newest notice about each application's backups, and the last complete one when this node got it."""

    def set_receivers(self, receivers: Mapping[str, Receiver]) -> None:
        here, stored, self._stored = self._node, self._stored, b""
        self.deliveries = {
            id: self.deliveries.get(id) or Delivery(each, here.clock.now) for id, each in receivers.items()
        }
        try:
            for id, subject, notice in decode_notices(unpack(stored) if stored else []):
                if id in self.deliveries:
                    self._record(self.deliveries[id], subject, notice)
        except ValueError:
            here.events.tell("storage", "cannot read which notifications were sent; some may be repeated")
        if not self._timer:
            self._timer = here.clock.after(LOOK_S, self._look)

    def merge(self, sender: NodeId, rows: object) -> bool:
        """Take a peer's notices, and return whether all concern both nodes. Raises ``ValueError``."""
        here, notices = self._node, list(decode_notices(rows))
        valid = [
            (self.deliveries[id], subject, notice)
            for id, subject, notice in notices
            if id in self.deliveries and {sender, here.node}.issubset(self._audience(subject))
        ]
        for delivery, subject, notice in valid:
            if subject not in delivery.told or notice > delivery.told[subject]:
                self._record(delivery, subject, notice)
                delivery.told_at = here.clock.now
        return len(valid) == len(notices)

    def note_sending(self, id: str) -> None:
        """A peer's message to the receiver ``id`` is slow, and this node would repeat it if it took its turn."""
        if id in self.deliveries:
            self.deliveries[id].busy_at = self._node.clock.now

    def _record(self, delivery: Delivery, subject: Subject, notice: Notice) -> None:
        delivery.told[subject] = notice
        if len(delivery.told) > NOTICES_MAX:
            self._node.counters["notices_dropped"] += 1
            del delivery.told[min(delivery.told, key=lambda each: (bool(delivery.told[each].title), each))]

    def _look(self, now: float) -> None:
        here = self._node
        if here.is_expelled:
            self.deliveries = {}
        self._timer = here.clock.after(LOOK_S, self._look) if self.deliveries else 0
        self._forget()
        if self.deliveries and now >= self._slow_at:
            self._slow_at = now + SLOW_S
            self._send_heartbeats()
            self._measure_disks()
        if deliveries := [each for each in self.deliveries.values() if not each.receiver.is_heartbeat]:
            told = dict.fromkeys(
                subject for each in deliveries for subject, notice in each.told.items() if notice.title
            )
            gone = host_alerts.gone_nodes(here)
            self._sightings.update(self._find_alerts(), (each for each in told if self._can_judge(each, gone)), now)
        for id, delivery in self.deliveries.items():
            for node in delivery.waiting:
                here.tasks.start(self._tell(node, {"notices": [], "sending": id}))
        for delivery in (each for each in deliveries if not each.is_sending):
            if not (news := self._sightings.news(delivery.told, now)):
                delivery.failures, delivery.retry_at = 0, now
            elif now >= max(delivery.retry_at, due_at(news, delivery.told_at, self._turn, delivery.busy_at)):
                here.tasks.start(self._send(delivery, news))
        self._save_and_share()

    # Who knows what

    def _audience(self, subject: Subject) -> list[NodeId]:
        """Return the nodes that report on ``subject``, in the order of their turns.

        For an application, these are its members (rule 2), or after its removal its last members.
        """
        here, id = self._node, subject.deployment
        if not id:
            is_local = subject.kind in (Kind.DISK, Kind.REJECTED, Kind.DISCARDED)
            return sorted({*self._find_watchers(), subject.node}) if is_local else self._find_watchers()
        if (deployment := here.deployments.get(id)) is not None and not deployment.state.is_removed:
            return self._members.get(id, [])
        is_removed = deployment is not None or id in here.tombstones
        return self._members.get(id, [here.node]) if is_removed and subject.kind != Kind.FAILOVER else []

    def _find_watchers(self) -> list[NodeId]:
        cluster = self._node.cluster
        if self._watchers[0] != cluster.revision:
            self._watchers = cluster.revision, sorted(cluster.alive)[:WATCHERS]
        return self._watchers[1]

    def _turn(self, subject: Subject) -> int:
        return sum(node < self._node.node and node in self._node.cluster.alive for node in self._audience(subject))

    def _forget(self) -> None:
        """Drop the notices that have expired, and everything about the applications that this node has left."""
        here = self._node
        for deployment in here.deployments.values():
            self._read(deployment)
        for delivery in self.deliveries.values():
            delivery.raised &= {subject for subject, notice in delivery.told.items() if notice.title}
            delivery.told = {
                subject: notice
                for subject, notice in delivery.told.items()
                if subject in delivery.raised or here.node in self._audience(subject)
                if not is_expired(subject, notice, here.clock.wall_s())
            }
        known = {*here.deployments, *(subject.deployment for each in self.deliveries.values() for subject in each.told)}
        self._members = {id: members for id, members in self._members.items() if id in known}
        self._last_backups = {id: last for id, last in self._last_backups.items() if id in here.deployments}
        self._alerts = {id: found for id, found in self._alerts.items() if id in here.deployments}

    # Finding problems

    def _read(self, deployment: Deployment) -> None:
        """Find the deployment's members and the alerts in its document, unless nothing has changed."""
        here, id, state = self._node, deployment.id, deployment.state
        version = here.cluster.revision, int(here.clock.now // SLOW_S)
        if (known := self._alerts.get(id)) is not None and known[0] is state and known[1] == version:
            return
        has_alerts = state.spec is not None and not state.is_network and not state.drill
        self._alerts[id] = (
            state,
            version,
            list(application_alerts.of_document(here, deployment)) if has_alerts else [],
        )
        if has_alerts:
            self._members[id] = list(live_members(state, deployment.view()))

    def _find_alerts(self) -> Iterator[Alert]:
        here = self._node
        if here.is_on_hold:  # Its peers are not down, and its documents are outdated.
            yield host_alerts.of_hold(here.node, here.cluster.display_name(here.node))
        elif here.node in self._find_watchers():
            yield from host_alerts.of_hosts(here)
        yield from host_alerts.of_disks(here.node, here.cluster.display_name(here.node), self._disks or ())
        yield from application_alerts.of_removals(here)
        for id, deployment in here.deployments.items():
            if here.node in self._members.get(id, ()) and self._is_up_to_date(deployment):
                yield from self._alerts[id][2]
                yield from application_alerts.of_copies(here, deployment)

    def _is_up_to_date(self, deployment: Deployment) -> bool:
        """Whether this node's document can be trusted. A node that cannot save it does not sync it."""
        here = self._node
        is_stuck = here.node in here.cluster.faults and here.node in deployment.view().unwritable
        return deployment.sync.is_synced and not is_stuck and not here.is_on_hold

    def _can_judge(self, subject: Subject, gone: frozenset[NodeId]) -> bool:
        """Whether this node would have an alert for ``subject`` if the problem still existed."""
        here, deployment = self._node, self._node.deployments.get(subject.deployment)
        if subject.kind not in tuple(Kind) or here.clock.now < self._started_at + SLOW_S or here.is_on_hold:
            return False
        if subject.kind == Kind.DISCARDED:
            return False
        if subject.kind == Kind.LOST_DEPLOYMENT:
            return not host_alerts.is_offline(here)
        if deployment is not None:
            if subject.kind == Kind.BACKUP and self._is_overdue_for_sender(subject, deployment.state):
                return False
            is_undecided = application_alerts.is_undecided(here.node, deployment.state, subject)
            return self._is_up_to_date(deployment) and not is_undecided
        if subject.deployment:
            return True
        if subject.kind == Kind.DISK and subject.node == here.node:
            return self._disks is not None
        if subject.node in here.cluster.alive:
            return subject.kind != Kind.DISK
        return subject.node in gone

    def _is_overdue_for_sender(self, subject: Subject, state: State) -> bool:
        """Whether the backup is overdue by the clock of the node that reported it, and none has completed since.

        Otherwise two nodes whose clocks differ would report its beginning and its end in turns.
        """
        if (backup := backup_of(state)) is None:
            return False
        notice = max(each.told[subject] for each in self.deliveries.values() if subject in each.told)
        current = notice, "" if (record := last_record(state, backup)) is None else record.good
        if (first := self._last_backups.get(subject.deployment)) is None or first[0] != notice:
            first = self._last_backups[subject.deployment] = current
        return bool(notice.title) and first == current and is_overdue(state, backup, max(0.0, notice.at_s))

    def _measure_disks(self) -> None:
        def measured(disks: Sequence[DiskSpace] | None) -> None:
            self._disks, self._is_measuring = disks, False

        if not self._is_measuring:
            self._is_measuring = True
            self._node.tasks.io(MeasureDisks()).then(measured, lambda reason: measured(None))

    # Sending

    def _send_heartbeats(self) -> None:
        for delivery in self.deliveries.values():
            if delivery.receiver.is_heartbeat and self._node.node in self._find_watchers()[:HEARTBEAT_SENDERS]:
                self._node.tasks.start(self._attempt(delivery, SendMessage(delivery.receiver.url, None)))

    async def _send(self, delivery: Delivery, news: Sequence[News]) -> None:
        here = self._node
        sender, keeps_incidents = (
            here.cluster.display_name(here.node),
            delivery.receiver.url.lower().startswith("pagerduty:"),
        )
        news = news[:INCIDENTS_AT_ONCE] if keeps_incidents else news
        message = message_of(news, delivery.told, sender)
        if keeps_incidents:
            message = replace(message, parts=messages_by_problem(news, delivery.told, sender))
        if not delivery.failures:
            audience = {node for each in news for node in self._audience(each.subject)}
            delivery.waiting = sorted(node for node in audience if node > here.node)
        is_sent = await self._attempt(delivery, SendMessage(delivery.receiver.url, message))
        delivery.waiting = ()
        if not is_sent:
            delivery.failures += 1
            delivery.retry_at = here.clock.now + RETRY.nth(delivery.failures)
            if delivery.failures < ATTEMPTS_MAX:
                return
            here.counters["notifications_dropped"] += 1
            here.events.tell("notify", f"gave up on a message to the receiver {delivery.receiver.name}")
        delivery.failures, delivery.told_at = 0, here.clock.now
        delivery.raised.update(each.subject for each in news if not each.subject.deployment)
        for each in news:
            self._record(delivery, each.subject, notice_of(each, delivery.told.get(each.subject), here.clock.wall_s()))
        self._save_and_share()

    async def _attempt(self, delivery: Delivery, request: SendMessage) -> bool:
        here, before, delivery.is_sending = self._node, delivery.error, True
        try:
            await here.tasks.io(request)
            delivery.error = ""
        except TaskFailed as error:
            delivery.error = error.message
        delivery.is_sending = False
        here.counters["notifications_failed" if delivery.error else "notifications_sent"] += 1
        if delivery.error and delivery.error != before:
            here.events.tell("notify", f"cannot send to the receiver {delivery.receiver.name}: {delivery.error}")
        return not delivery.error

    # Keeping the notices

    def _save_and_share(self) -> None:
        """Peers do not wait for the disk, because a node must be able to report that its disk is full."""
        here = self._node
        rows = {(id, subject): notice for id, each in self.deliveries.items() for subject, notice in each.told.items()}
        if rows != self._saved and not self._is_saving:
            self._saved, self._is_saving = rows, True
            here.persist([put_notices(_encoded(rows))], self._end_saving)
        wanted: dict[tuple[NodeId, int], _Rows] = {}
        for key, notice in rows.items():
            audience = self._audience(key[1])
            for node in audience if here.node in audience else ():
                if node != here.node and (epoch := here.cluster.alive.get(node)) is not None:
                    wanted.setdefault((node, epoch), {})[key] = notice
        before, self._shared = self._shared, {}
        for peer, own in wanted.items():
            confirmed = self._shared[peer] = {key: notice for key, notice in before.get(peer, {}).items() if key in own}
            lacking = dict(islice((row for row in own.items() if confirmed.get(row[0]) != row[1]), SHARED_AT_ONCE))
            if lacking and peer[0] not in self._sharing:
                here.tasks.start(self._share(peer, lacking))

    def _end_saving(self, now: float) -> None:
        self._is_saving = False

    async def _share(self, peer: tuple[NodeId, int], rows: _Rows) -> None:
        self._sharing.add(peer[0])
        if await self._tell(peer[0], {"notices": _encoded(rows)}):
            self._shared.get(peer, {}).update(rows)
        self._sharing.discard(peer[0])

    async def _tell(self, node: NodeId, arguments: dict[str, object]) -> bool:
        """Return whether ``node`` has accepted the notices."""
        try:
            reply = await self._node.tasks.call(node, ops.SHARE_NOTICES, arguments, SHARE_TIMEOUT_S)
        except CommandError:
            self._node.counters["notices_unshared"] += 1
            return False
        return reply.get("accepted") is True


def _encoded(rows: _Rows) -> list[object]:
    return [encode_notice(id, subject, notice) for (id, subject), notice in rows.items()]
