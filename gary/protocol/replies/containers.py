"""The replies about single containers: streams to them, one-off runs, and logs."""

from typing import NotRequired, TypedDict, final

from gary.protocol.replies.common import Empty, Gap
from gary.protocol.replies.images import TicketFields
from gary.protocol.replies.reports import FailureSummary


class ContainerPlace(TypedDict):
    node: str
    node_name: str
    slot: str


class ContainerTicketReply(TicketFields, ContainerPlace):
    pass


@final
class SavedFilesItem(ContainerPlace):
    """A ticket for the ``paths`` that ``slot`` has in the snapshot or backup ``id``. It ends with the response."""

    ticket: TicketFields
    id: str
    age_s: int
    paths: list[str]


@final
class RunItem(ContainerPlace):
    """The complete status of a one-off container. It has a ``ticket`` while the client may attach."""

    id: str
    stage: str
    reason: str
    detached: bool
    ticket: NotRequired[TicketFields]
    exit_code: NotRequired[int | None]


class EndRunReply(TypedDict):
    name: str
    stopped: str


class Dated(TypedDict, total=False):
    timestamp: str


class SavedLine(TypedDict):
    stream: str
    line: str
    timestamp: NotRequired[str]


@final
class LogLine(TypedDict):
    slot: str
    node_name: str
    stream: str
    line: str
    timestamp: NotRequired[str]


@final
class MissingLogs(TypedDict):
    """Why the logs of a replica are left out. Without ``slot``, those of the whole node are."""

    slot: NotRequired[str]
    node_name: str
    unavailable: str


@final
class FailureLogs(FailureSummary):
    """The last lines of a failed container. ``timestamp`` is the time of the failure."""

    node_name: str
    lines: list[SavedLine]
    timestamp: NotRequired[str]


class FailureLine(SavedLine):
    """A line of ``FailureLogs``, as the CLI prints it."""

    slot: str
    node_name: str
    generation: int | None
    at: float
    reason: str


@final
class LogBatch(TypedDict):
    """Lines on their way between nodes. A client gets them one by one."""

    batch: list[LogLine | MissingLogs | Gap]
    first: int


LogsItem = LogLine | MissingLogs | FailureLogs | LogBatch | Gap | Empty
LogsReply = Empty | LogBatch
