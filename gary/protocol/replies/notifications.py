"""The replies about the receivers of notifications. None has more of a URL than its scheme."""

from typing import Literal, TypedDict, final


class ReceiverRow(TypedDict):
    """``failure`` is that of the answering node's last attempt."""

    name: str
    scheme: str
    heartbeat: bool
    added_at: int
    failure: str | None


@final
class AddedReceiver(ReceiverRow):
    added: Literal[True]
    warnings: list[str]


@final
class KnownReceiver(ReceiverRow):
    added: Literal[False]


AddReceiverReply = AddedReceiver | KnownReceiver


class ReceiversReply(TypedDict):
    receivers: list[ReceiverRow]


class RemoveReceiverReply(TypedDict):
    removed: str


class DeliveryRow(TypedDict):
    name: str
    failure: str | None


class TestReceiversReply(TypedDict):
    node_name: str
    results: list[DeliveryRow]


class ShareNoticesReply(TypedDict):
    accepted: bool
