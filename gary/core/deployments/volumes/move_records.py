"""The two document entries of a data move, one by its source and one by its target, and what follows from them.

``data_moves`` describes the protocol.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum

from gary.model.identity import NodeId, Slot, is_node_id
from gary.volumes.base import DataKind, DataMount, FoundData

ID_SIZE_BYTES = 8
_ID = re.compile(r"[0-9a-f]{16}")
REASON_LENGTH_MAX = 1000
"""Longer than the reason in a promise, because it may name paths and a fix."""


class MoveStage(StrEnum):
    """What the source does. Within one move, the stage only advances, in this order."""

    COPYING = "copying"
    STOPPED = "stopped"
    CANCELLING = "cancelling"
    ENDED = "ended"


class MoveResult(StrEnum):
    """What the target has done. ``DONE`` and ``DECLINED`` are final."""

    READY = "ready"
    DONE = "done"
    DECLINED = "declined"


@dataclass(frozen=True, slots=True)
class DataMove:
    """The source's record that it moves ``slots`` and their ``data`` to ``target``.

    ``number`` orders the moves of one deployment. ``digest``: a hash of what the slots ran when the move began.
    ``reason``: why the source has cancelled the move. ``is_forced``: it ended the move without the target's reply.
    """

    source: NodeId
    target: NodeId
    id: str
    number: int
    instance: str
    digest: str
    slots: tuple[Slot, ...]
    data: tuple[FoundData, ...]
    stage: MoveStage = MoveStage.COPYING
    reason: str = ""
    is_forced: bool = False


@dataclass(frozen=True, slots=True)
class MoveReply:
    """The target's record of the move ``id``.

    ``set_aside``: the new names of the earlier copies that it replaced. ``is_starting``: it has taken over, and not all
    slots have become healthy or failed yet.
    """

    target: NodeId
    id: str
    result: MoveResult
    reason: str = ""
    set_aside: tuple[str, ...] = ()
    is_starting: bool = False


class DataMoves:
    """The data moves in one document, oldest first. Those of removed instances do not count.

    - ``unanswered``: the moves that the source has not ended, and to which the target has not given its final reply.
    - ``starting``: the moves whose target has taken over, and is still starting the slots.
    - ``bound_to``: the only node that may run each slot that a move has stopped and not yet started again.
    - ``moved_away``: the (source, slot) pairs whose promise is obsolete, because the target has taken over.
    """

    def __init__(self, moves: Iterable[DataMove], replies: Iterable[MoveReply], removed: Collection[str]) -> None:
        self.all = tuple(sorted((m for m in moves if m.instance not in removed), key=lambda m: (m.number, m.id)))
        self._replies = {(reply.target, reply.id): reply for reply in replies}
        self.open = tuple(move for move in self.all if move.stage is not MoveStage.ENDED)
        self.unanswered = tuple(move for move in self.open if self.result(move) in (None, MoveResult.READY))
        self.starting = tuple(move for move in self.all if (reply := self.reply(move)) and reply.is_starting)
        stopped = (move for move in self.unanswered if move.stage is not MoveStage.COPYING)
        self.bound_to = {slot: move.target for move in self.starting if not move.is_forced for slot in move.slots}
        self.bound_to |= {slot: move.source for move in stopped for slot in move.slots}
        self.moved_away = frozenset(
            (move.source, slot) for move in self.open if self.result(move) is MoveResult.DONE for slot in move.slots
        )

    def reply(self, move: DataMove) -> MoveReply | None:
        return self._replies.get((move.target, move.id))

    def result(self, move: DataMove) -> MoveResult | None:
        reply = self.reply(move)
        return None if reply is None else reply.result

    def of(self, slot: Slot) -> DataMove | None:
        """Return the unanswered move of ``slot``, if any."""
        return next((move for move in reversed(self.unanswered) if slot in move.slots), None)

    @property
    def nodes(self) -> frozenset[NodeId]:
        """The nodes that must be members because they take part in a move."""
        return frozenset(node for move in self.unanswered for node in (move.source, move.target))


def encode_move(move: DataMove) -> list[object]:
    data = [*map(_encode_data, move.data)]
    progress = [move.stage, move.reason[:REASON_LENGTH_MAX], move.is_forced]
    return [move.target, move.id, move.number, move.instance, move.digest, move.slots, data, progress]


def decode_move(source: str, fields: object) -> DataMove:
    """Decode the result of ``encode_move``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [str(target), str(id), int(number), str(instance), str(digest), [*slots], [*data], progress, *_] if (
            is_node_id(source) and is_node_id(target) and source != target and _ID.fullmatch(id) and slots
        ):
            found = tuple(map(_decode_data, data))
            return DataMove(
                source, target, id, number, instance, digest, _texts(slots), found, *_decode_stage(progress)
            )
    raise ValueError("invalid record of a data move")


def _decode_stage(fields: object) -> tuple[MoveStage, str, bool]:
    match fields:
        case [str(stage), str(reason), bool(is_forced), *_]:
            return MoveStage(stage), reason, is_forced
    raise ValueError("invalid stage in the record of a data move")


def _encode_data(found: FoundData) -> list[object]:
    numbers = [found.size_bytes, found.files, found.largest_bytes, found.owner_offset]
    return [found.mount.kind, found.mount.name, found.mount.slot, found.volume, found.is_file, *numbers]


def _decode_data(fields: object) -> FoundData:
    match fields:
        case [
            str(kind),
            str(name),
            str(slot),
            str(volume),
            bool(is_file),
            int(size),
            int(files),
            int(large),
            int(uid),
            *_,
        ]:
            if min(size, files, large, uid) >= 0:
                return FoundData(DataMount(DataKind(kind), name, slot), volume, size, files, is_file, uid, large)
    raise ValueError("invalid volume or path in the record of a data move")


def encode_reply(reply: MoveReply) -> list[object]:
    return [reply.id, reply.result, reply.reason[:REASON_LENGTH_MAX], reply.set_aside, reply.is_starting]


def decode_reply(target: str, fields: object) -> MoveReply:
    """Decode the result of ``encode_reply``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [str(id), str(result), str(reason), [*set_aside], bool(is_starting), *_] if is_node_id(target):
            return MoveReply(target, id, MoveResult(result), reason, _texts(set_aside), is_starting)
    raise ValueError("invalid reply to a data move")


def _texts(values: list[object]) -> tuple[str, ...]:
    texts = tuple(value for value in values if isinstance(value, str))
    if len(texts) < len(values):
        raise ValueError("invalid record of a data move: expected a list of strings")
    return texts
