"""The replies of ``gary events``, and the timeline of an application."""

from typing import Any, NotRequired, TypedDict, final


@final
class EventRow(TypedDict):
    """An event about a replica has its ``state``. One about a member also has that ``host`` and its ``slots``.

    A repeated event has a ``count``, and ``until`` is its last time. For an outage that has ended, that is its end.
    """

    at: float
    node: str
    node_name: str
    kind: str
    deployment: str
    slot: str
    message: str
    state: NotRequired[str]
    host: NotRequired[str]
    slots: NotRequired[list[str]]
    count: NotRequired[int]
    until: NotRequired[float]


@final
class JournalPart(TypedDict):
    """Encoded entries of a ``deployment``'s journal, or of the cluster's. ``omitted``: the number of older ones."""

    deployment: str
    rows: dict[str, list[Any]]
    omitted: int


@final
class LocalEventsReply(TypedDict):
    parts: list[JournalPart]


@final
class SpanRow(TypedDict):
    """``health``: healthy, starting, down, idle or unknown. ``until`` is null while it lasts."""

    host: str
    health: str
    at: float
    until: float | None
    cause: str
    is_lost: bool


@final
class OutageRow(TypedDict):
    """``state``: down or unknown. Unless ``is_start_known``, it began at some time after ``at``."""

    service: str
    state: str
    at: float
    until: float | None
    is_start_known: bool
    cause: str
    message: str


@final
class TimelineReply(TypedDict):
    now: float
    slots: dict[str, list[SpanRow]]
    outages: list[OutageRow]
