"""What a receiver was told, and what it must be told next and when. No IO.

Nothing is queued. A node compares the *alerts* that it sees now with the *notices*, which record what a receiver was
last told about each subject. The difference is the next message. The nodes that can see a subject share its notices,
and take turns: a node sends only if those before it have not, because they are dead or cannot reach the receiver.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import NamedTuple

from gary.core.notifications.io_requests import Message
from gary.model.identity import DeploymentId, NodeId
from gary.text.printable import printable
from gossip.backoff import Backoff

TURN_S = 10.0
"""How long each node leaves to the one before it."""
GATHER_S = 2.0
"""Problems with one cause are noticed at slightly different times, but should share a message."""
PAUSE_S, HOST_PAUSE_S = 30.0, 5.0
"""News about applications, and about hosts, waits this long after the last message, so that more shares the next."""
CLEAR = Backoff(30.0, 3600.0, 4.0)
"""How long a problem must be absent to count as ended. The time grows whenever it returns within ``REMEMBERED_S``."""
REMEMBERED_S = 3600.0
DETAILED_MAX, NAMED_MAX = 4, 10
"""A message explains this many alerts. It names that many others, and counts the rest."""
TEXT_LENGTH_MAX = 300


class Kind(StrEnum):
    """The kinds of problems, in the order of a message. The values are stored, and sent to other nodes."""

    LOST = "lost"
    PROMOTE = "promote"
    REJECTED = "rejected"
    LOST_DEPLOYMENT = "lost-deployment"
    FAULT = "fault"
    DISK = "disk"
    FAILOVER = "failover"
    UNSERVED = "unserved"
    DEGRADED = "degraded"
    CERTIFICATE = "certificate"
    RENEWAL = "renewal"
    DAMAGED = "damaged"
    OTHER_DATA = "other-data"
    SECOND_INSTANCE = "second-instance"
    UNREPLICATED = "unreplicated"
    OUTSIDE_WRITES = "outside-writes"
    LATE = "late"
    BEHIND = "behind"
    UPDATE = "update"
    OVERRIDDEN = "overridden"
    DISCARDED = "discarded"
    BACKUP = "backup"
    JOB = "job"
    PILED = "piled"


class Subject(NamedTuple):
    """The identity of a problem. ``deployment`` is empty for a host. A later version may have another ``kind``."""

    kind: str
    deployment: DeploymentId = ""
    node: NodeId = ""
    item: str = ""


@dataclass(frozen=True, slots=True)
class Alert:
    """A problem that this node sees. It is reported once it has lasted for ``patience_s``.

    ``action`` has the command to run next. A subject may have several alerts, each with its own ``cause`` and its own
    time. ``is_local``: no other node can see it.
    """

    subject: Subject
    title: str
    detail: str
    action: str
    patience_s: float = 0.0
    cause: str = ""
    is_local: bool = False


class Notice(NamedTuple):
    """What a receiver was last told about a subject. Of two notices, the greater is the newer.

    ``title`` is that of the alert, or empty once the problem has ended. ``returns`` counts its recent returns.
    """

    at_s: float
    returns: int
    title: str


class News(NamedTuple):
    """A problem that has begun, or without ``alert`` has ended, and that could be told from ``since`` on."""

    subject: Subject
    alert: Alert | None
    since: float


Notices = Mapping[Subject, Notice]


class Sightings:
    """Since when this node has seen each problem. A problem that pauses only briefly, as a crash loop does, goes on."""

    def __init__(self) -> None:
        self._times: dict[tuple[Subject, str], tuple[float, float]] = {}
        self._begun: dict[Subject, News] = {}
        self._absent_since: dict[Subject, float] = {}

    def update(self, alerts: Iterable[Alert], absent: Iterable[Subject], now: float) -> None:
        """``absent``: the subjects that a receiver was told about, and of which this node knows that they are fine."""
        self._times = {key: times for key, times in self._times.items() if now < times[1] + CLEAR.first_s}
        self._absent_since = {subject: self._absent_since.get(subject, now) for subject in absent}
        self._begun = {}
        for alert in alerts:
            first, _ = self._times.get((alert.subject, alert.cause), (now, now))
            self._times[alert.subject, alert.cause] = first, now
            self._absent_since.pop(alert.subject, None)
            if first + alert.patience_s <= now:
                self._begun.setdefault(alert.subject, News(alert.subject, alert, first + alert.patience_s))

    def news(self, told: Notices, now: float) -> list[News]:
        """Return what a receiver with these notices does not know yet."""
        found = [each for subject, each in self._begun.items() if subject not in told or not told[subject].title]
        for subject, absent_since in self._absent_since.items():
            if (notice := told.get(subject)) is not None and notice.title:
                found.append(News(subject, None, absent_since + CLEAR.nth(notice.returns + 1)))
        return [each for each in found if each.since <= now]


def due_at(
    news: Iterable[News], last_message_at: float, turn_of: Callable[[Subject], int], busy_at: float = -math.inf
) -> float:
    """Return when this node sends all of ``news``, unless another does first. The first node's turn is 0.

    ``busy_at``: when another node last said that it is still sending.
    """

    def of(each: News) -> float:
        turn = 0 if each.alert is not None and each.alert.is_local else turn_of(each.subject)
        pause_s = PAUSE_S if each.subject.deployment or each.alert is None else HOST_PAUSE_S
        return max(each.since + GATHER_S, last_message_at + pause_s, busy_at) + turn * TURN_S

    return min(map(of, news), default=math.inf)


def notice_of(news: News, before: Notice | None, wall_s: float) -> Notice:
    """Return the notice that replaces ``before``. It is newer even if this node's clock is behind."""
    title = "" if news.alert is None else _short(news.alert.title)
    if before is None:
        return Notice(wall_s, 0, title)
    return Notice(max(wall_s, before.at_s + 1), min(before.returns + bool(title), 100), title)


def is_expired(subject: Subject, notice: Notice, wall_s: float) -> bool:
    """Whether to forget a notice. These kinds have no end, so their notice only has to outlast the alert."""
    if subject.kind in (Kind.FAILOVER, Kind.DISCARDED):
        return abs(wall_s - notice.at_s) > 2 * REMEMBERED_S
    return not notice.title and abs(wall_s - notice.at_s) > REMEMBERED_S


def message_of(news: Sequence[News], told: Notices, sender: str) -> Message:
    """Return one message with all of ``news``. Each kind of problem is explained before any kind is repeated."""
    counts, order = Counter[str](), {str(kind): index for index, kind in enumerate(Kind)}

    def rank(alert: Alert) -> tuple[int, int]:
        counts[alert.subject.kind] += 1
        return counts[alert.subject.kind], order[alert.subject.kind]

    alerts = sorted(sorted((each.alert for each in news if each.alert), key=lambda alert: alert.title), key=rank)
    endings = sorted((order[each.subject.kind], told[each.subject].title) for each in news if each.alert is None)
    titles, ended = [_short(alert.title) for alert in alerts], [printable(title) for _, title in endings]
    parts = [
        "\n".join([title] * (len(news) > 1) + [_short(alert.detail), printable(alert.action)])
        for title, alert in zip(titles, alerts[:DETAILED_MAX], strict=False)
    ]
    if titles[DETAILED_MAX:]:
        parts.append("\n".join(["Also:", *_listed(titles[DETAILED_MAX:]), "Run: gary ps"]))
    if ended:
        parts.append("\n".join(["Resolved:", *_listed(ended)]) if len(news) > 1 else "This problem has ended.")
    first, *others = titles or ended
    more = f" (and {len(others)} other problem{'s' * (len(others) > 1)})" if others else ""
    title = f"{'' if titles else 'Resolved: '}{first}{more}"
    return Message(title, "\n\n".join([*parts, f"Sent by Gary on {printable(sender)}"]), bool(titles))


def messages_by_problem(news: Sequence[News], told: Notices, sender: str) -> tuple[Message, ...]:
    keys = (hashlib.blake2b("/".join(each.subject).encode(), digest_size=16).hexdigest() for each in news)
    return tuple(replace(message_of([each], told, sender), key=key) for each, key in zip(news, keys, strict=True))


def _listed(titles: Sequence[str]) -> list[str]:
    more = [f"and {len(titles) - NAMED_MAX} more"] if len(titles) > NAMED_MAX else []
    return [f"- {title}" for title in (*titles[:NAMED_MAX], *more)]


def _short(text: str) -> str:
    line = printable(text)
    return line if len(line) <= TEXT_LENGTH_MAX else f"{line[: TEXT_LENGTH_MAX - 3]}..."


def encode_notice(receiver: str, subject: Subject, notice: Notice) -> list[object]:
    return [receiver, *subject, float(notice.at_s), notice.returns, notice.title]


def decode_notices(rows: object) -> Iterator[tuple[str, Subject, Notice]]:
    """Decode a list of results of ``encode_notice``. Raises ``ValueError``."""
    for row in rows if isinstance(rows, list) else [None]:
        match row:
            case [
                str(id),
                str(kind),
                str(deployment),
                str(node),
                str(item),
                float(at_s),
                int(returns),
                str(title),
                *_,
            ] if math.isfinite(at_s) and returns >= 0 and max(map(len, (kind, node, item, title))) <= TEXT_LENGTH_MAX:
                yield id, Subject(kind, deployment, node, item), Notice(at_s, returns, title)
            case _:
                raise ValueError("invalid notice")
