"""Replies about the data on hosts: volumes, moves, releases and accepted problems."""

from typing import Literal, NotRequired, TypedDict, final

from gary.protocol.replies.images import TicketFields
from gary.protocol.replies.replication import ForSlots, OperationState, Route


class HostData(TypedDict):
    """``deployment`` is a name. ``is_newest``: the application continues with this data."""

    name: str
    deployment: str
    slot: str
    size_bytes: int | None
    is_newest: bool


class VolumeRow(HostData):
    runtime: str
    target: str
    anonymous: bool
    in_use: bool
    needed_by: list[str]


class StoreRow(HostData):
    """``has_live_data`` and ``snapshots`` are None while the store is not mounted."""

    path: str
    is_needed: bool
    is_set_aside: bool
    has_live_data: bool | None
    snapshots: int | None
    image_bytes: int | None
    needed_by: NotRequired[list[str]]


class StoreList(TypedDict):
    stores: list[StoreRow]
    stores_failure: NotRequired[str]


class VolumesReply(StoreList):
    """``failures``: why each engine has not listed its volumes."""

    volumes: list[VolumeRow]
    failures: dict[str, str]


class RemoveVolumeReply(TypedDict):
    removed: str


# Moves


class MovedData(TypedDict):
    """``volume`` is the engine's name, and empty for a path."""

    kind: str
    name: str
    slot: str
    volume: str
    size_bytes: int


class LeftOutMount(TypedDict):
    slot: str
    name: str
    reason: str


class MoveMethod(TypedDict):
    """A copy of files fills in the required fields, and a move of replicated data the others."""

    copied_bytes: int | None
    data: list[MovedData]
    left_out: list[LeftOutMount]
    set_aside: list[str]
    is_replicated: NotRequired[bool]
    kind: NotRequired[str]
    kept: NotRequired[str | None]
    has_copy: NotRequired[bool]


class MoveRow(OperationState, MoveMethod):
    size_bytes: int | None


@final
class PendingMove(ForSlots):
    """The data is still being measured, so the client must ask again."""

    step: Literal["planning"]


@final
class NeedlessMove(ForSlots, Route):
    """No data needs to move: the replica is already on the target (``unchanged``), or has only loopback ports."""

    step: Literal["unchanged", "planned", "starting"]


MoveReply = MoveRow | PendingMove | NeedlessMove
BeginMoveReply = MoveRow | PendingMove


class MovesReply(TypedDict):
    moves: list[MoveRow]


class MoveProgressReply(TypedDict, total=False):
    """A target's report on the ``move`` that it copies, if there is one."""

    move: str
    error: str
    missing: str
    copied_bytes: int


class DataCapacityReply(TypedDict):
    free_bytes: int


@final
class SourceStopping(TypedDict):
    """The source gives the ticket for the final copy only once its services have stopped."""

    stopping: bool


DataTicketReply = TicketFields | SourceStopping


# Releases and accepted problems


class LeftBehind(TypedDict):
    node: str
    node_name: str
    sources: list[str]


class ReleaseReply(TypedDict):
    released: str
    to: str | None
    left: list[LeftBehind]
    notes: NotRequired[list[str]]


class AcceptedProblem(TypedDict):
    code: str
    cause: str


class AcceptReply(TypedDict):
    slot: str
    node: str
    node_name: str
    accepted: list[AcceptedProblem]


class OwnDataReply(TypedDict):
    """``instances``: the digests of the earlier ones to which the host's data may belong."""

    names: list[str]
    kept: dict[str, str]
    replicated: list[str]
    exported: list[str]
    instances: list[str]
    creator: str
    is_deployed: bool
    is_busy: bool


class PurgedHost(TypedDict):
    """``names`` are deleted. ``kept`` has the reason for each that stays. ``error``: why the host lists nothing."""

    node_name: str
    names: list[str]
    kept: dict[str, str]
    error: str


class PurgeReply(TypedDict):
    """``pending``: the hosts that delete their data later."""

    removed: str
    instances: list[str]
    hosts: list[PurgedHost]
    pending: list[str]
