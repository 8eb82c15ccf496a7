"""The replies of ``gary events``."""

from typing import NotRequired, TypedDict, final


@final
class EventRow(TypedDict):
    """An event about a replica has its ``state``. One about a member also has that ``host`` and its ``slots``."""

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


@final
class LocalEventsReply(TypedDict):
    events: list[EventRow]
