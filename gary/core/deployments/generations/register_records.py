"""The record of which command has last written each part of a generation's spec. ``registers`` has the rules."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from gary.core.deployments.documents.document_entries import COUNT_MAX
from gary.model.identity import Generation, NodeId

Time = tuple[int, NodeId]
"""A hybrid logical clock, and the node that breaks a tie."""
UNKNOWN_AUTHOR = ""
"""In ``Registers.seen``, the author of all generations without a record. Each of them has replaced the earlier ones."""


class Setting(StrEnum):
    """The registers of a service, and then those of the application."""

    DEFINITION = "definition"
    REPLICAS = "replicas"
    STOPPED = "stopped"
    RESTART = "restart"
    RECREATE = "recreate"
    START = "start"
    BACKUP = "backup"
    RESTORE = "restore"
    SETTINGS = "settings"


class Key(NamedTuple):
    """The name of a register. ``service`` is empty for one of the application."""

    service: str
    setting: Setting


@dataclass(frozen=True, slots=True, order=True)
class Write:
    """The last write to a register. Of two, the greater one wins.

    - ``turn``: how often the service has got other data.
    - ``asked_at``: when a user last stated the value.
    - ``rolled_back_at``: when a user last rolled it back since then.
    - ``steps``: how often Gary has changed it since then. ``node`` did so last.
    - ``commands``: the generation of that user's command, if it is known, and of concurrent ones with the same value.
    - ``brings_back``: its lesser rank, if it owes this one to a write that an automatic rollback or a merge has undone.
    """

    turn: int = 0
    asked_at: Time = (0, "")
    rolled_back_at: Time = (0, "")
    steps: int = 0
    node: NodeId = ""
    commands: tuple[Generation, ...] = field(default=(), compare=False)
    brings_back: Write | None = field(default=None, compare=False)

    @property
    def original(self) -> Write:
        """The write that this one counts as against those that it has not seen."""
        return self.brings_back or self


@dataclass(frozen=True, slots=True)
class Override:
    """What the command ``loser`` wrote to ``key`` has lost against the concurrent command ``winner``.

    ``fault``: why the result would have been invalid, if the write was dropped for that and not for its rank.
    """

    loser: Generation
    winner: Generation
    key: Key
    fault: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class Registers:
    """``seen``: for each author, the clock of its last generation that this one includes. A merge does not count.

    ``overrides``: for each, whether it is still open, because no later command has stated that value.
    """

    seen: Mapping[NodeId, int] = field(default_factory=dict)
    writes: Mapping[Key, Write] = field(default_factory=dict)
    overrides: Mapping[Override, bool] = field(default_factory=dict)

    def has_seen(self, command: Generation) -> bool:
        return command.clock <= self.seen.get(command.author, -1)


def encode_registers(record: Registers) -> list[object]:
    """A deploy makes the same write to many registers, which is stored once."""
    keys: dict[tuple[object, ...], list[Key]] = {}
    for key, write in sorted(record.writes.items()):
        earlier = write.brings_back and _rank(write.brings_back)
        keys.setdefault((_rank(write), tuple(map(str, write.commands)), earlier), []).append(key)
    return [
        sorted(record.seen.items()),
        [[[list(key) for key in own], *write] for write, own in keys.items()],
        [
            [str(each.loser), str(each.winner), list(each.key), is_open, each.fault]
            for each, is_open in record.overrides.items()
        ],
    ]


def _rank(write: Write) -> tuple[object, ...]:
    return write.turn, write.asked_at, write.rolled_back_at, write.steps, write.node


def decode_registers(key: str, fields: Any) -> tuple[Generation, Registers]:
    """Decode the record under ``key``, which is ``NODE/GENERATION``. Raises one of ``UNREADABLE``."""
    node, _, text = key.partition("/")
    generation, (seen, writes, overrides, *_) = Generation.parse(text), fields
    if generation.author != node:
        raise ValueError("invalid record of registers: it is about another node's generation")
    return generation, Registers(
        {_text(author): _count(clock) for author, clock in seen},
        {_key(each): write for keys, *rest in writes for write in [_write(*rest[:3])] for each in keys},
        {
            Override(_generation(lost), _generation(won), _key(at), _text(fault)): flag is True
            for lost, won, at, flag, fault, *_ in overrides
        },
    )


def _write(rank: Any, commands: Any, earlier: Any) -> Write:
    turn, asked_at, rolled_back_at, steps, node = rank
    times = [(_count(clock), _text(author)) for clock, author in (asked_at, rolled_back_at)]
    stated_by, brings_back = tuple(map(_generation, commands)), None if earlier is None else _write(earlier, (), None)
    return Write(_count(turn), times[0], times[1], _count(steps), _text(node), stated_by, brings_back)


def _key(fields: Any) -> Key:
    service, setting = fields
    return Key(_text(service), Setting(setting))


def _generation(value: object) -> Generation:
    return Generation.parse(_text(value))


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("invalid record of registers: expected a string")
    return value


def _count(value: object) -> int:
    if type(value) is not int or not 0 <= value < COUNT_MAX:
        raise ValueError("invalid record of registers: expected a count")
    return value
