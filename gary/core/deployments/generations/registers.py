"""Decide what should run after commands that did not know of each other. No IO.

A spec is a set of *registers*. A service has its definition, its replica count, whether it is stopped, and the marks
of its restarts. The application has its backup settings, its restore and its other settings. Each generation records
the last ``Write`` to each register, and which generations it has seen. One that no other has seen is a *head*.

1. A command writes the registers that it names or changes. Each write is greater than the one that it replaces, so no
   wrong clock can undo it.
2. A merge of the heads takes the greatest write to each register, whatever order they arrived in:

   - A restore or a change of a service's volumes comes first, so that no stale command takes it off its data.
   - Then comes the value that a user has stated last. A manual rollback states none, and loses against any such value.
   - What Gary changes by itself, such as a pin, keeps the rank of the write that it follows.
   - An automatic rollback beats the failed write. Against any other, it counts as the write that it has returned to.

3. If the result is invalid, the merge starts from one head, and adds those of the other writes that keep it valid.
4. A command is *overridden* where a merge drops a value that it has stated, unless another command had replaced that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from gary.core.deployments.generations.history_records import DEPLOYS, SOME_SERVICES, Cause
from gary.core.deployments.generations.register_records import (
    UNKNOWN_AUTHOR,
    Key,
    Override,
    Registers,
    Setting,
    Time,
    Write,
)
from gary.core.deployments.generations.register_values import (
    BACKUP,
    RESTORE,
    SETTINGS,
    assembled,
    data_of,
    faults,
    is_routed,
    keys_of,
    means_the_same,
    values,
)
from gary.model.identity import Generation, NodeId, next_clock, service_of
from gary.spec import Spec, SpecError

TOMBSTONES_MAX: Final = 32
"""How many removed services keep their writes. An older one loses against any concurrent change of that service."""
OVERRIDES_MAX: Final = 256
FAULT_LENGTH_MAX: Final = 200
_MARKS: Final = (Setting.RESTART, Setting.RECREATE, Setting.START)
"""A new mark asks for an action, which any other new mark causes too. So these never conflict."""
_NAMED: Final = {
    **dict.fromkeys(DEPLOYS, (Setting.DEFINITION, Setting.REPLICAS, Setting.STOPPED)),
    "rollback": (Setting.DEFINITION, Setting.REPLICAS),
    "scale": (Setting.REPLICAS, Setting.STOPPED),
    "stop": (Setting.STOPPED,),
    "start": (Setting.STOPPED,),
    "restart": (),
}
"""What each command states for the services that it is for, even if its node has that value already."""
_OF_APPLICATION: Final = {"deploy": (BACKUP, SETTINGS), "restore": (RESTORE,)}


@dataclass(frozen=True, slots=True, eq=False)
class Head:
    generation: Generation
    spec: Spec
    registers: Registers


def assumed(generation: Generation, spec: Spec) -> Registers:
    """Return the registers of a generation without a record: it has written them all, at the time of its clock."""
    write = Write(asked_at=(generation.clock, generation.author))
    return Registers({UNKNOWN_AUTHOR: generation.clock}, dict.fromkeys(keys_of(spec), write))


def after_change(
    old: Head | None, generation: Generation, spec: Spec, cause: Cause, services: Collection[str]
) -> Registers:
    """Return the registers of the ``generation`` that turns ``old`` into ``spec``, by a command for ``services``."""
    before, known = (old.spec, old.registers) if old else (Spec(spec.name, ()), Registers())
    named = _named(cause.action, before, spec, services)
    was, now = values(before), values(spec)
    changed = {key for key in was.keys() | now.keys() if was.get(key) != now.get(key)}
    if cause.action in _NAMED:
        named.update(key for key in changed if key.setting in (Setting.STOPPED, *_MARKS))
    latest = max((max(each.asked_at, each.rolled_back_at)[0] for each in known.writes.values()), default=0)
    time = max(generation.clock, next_clock(cause.at_s, latest)), generation.author
    writes = dict(known.writes)
    for key in changed | named:
        last = known.writes.get(key, Write())
        if key not in named:
            writes[key] = replace(last, steps=last.steps + 1, node=generation.author)
        else:
            turn = _turn(known, before, spec, key)
            writes[key] = _stated(last, turn, time, generation, is_rollback=cause.action == "rollback")
    is_open = {each: was_open and each.key not in named for each, was_open in known.overrides.items()}
    overrides = dict.fromkeys(is_open, False) if cause.action == "deploy" else is_open
    return Registers({**known.seen, generation.author: generation.clock}, _lasting(writes, spec), overrides)


def _stated(last: Write, turn: int, time: Time, command: Generation, *, is_rollback: bool) -> Write:
    """Return a command's write. Against unseen writes, it gains no turn or time from one that was undone before it."""

    def following(earlier: Write) -> Write:
        own_turn = earlier.turn + turn - last.turn
        return Write(own_turn, earlier.asked_at, time) if is_rollback else Write(own_turn, time)

    write, original = following(last), following(last.original)
    return replace(write, commands=(command,), brings_back=None if original == write else original)


def states(action: str, setting: Setting) -> bool:
    """Whether the command ``action`` states this setting of the services that it is for."""
    return setting in _NAMED.get(action, ())


def after_rollback(old: Head, new: Head, targets: Mapping[str, Head]) -> Registers:
    """Return the registers of ``new``, an automatic rollback of ``old`` that takes each service from its target.

    It undoes a failed change of volumes, with its turn. A restore stays, because it has replaced the data.
    """
    writes, overrides = dict(new.registers.writes), dict(new.registers.overrides)
    for name, target in targets.items():
        key = Key(name, Setting.DEFINITION)
        earlier, keeps_data = _write(target, key), data_of(old.spec.service(name)) == data_of(new.spec.service(name))
        turn = _write(old, key).original.turn if keeps_data else earlier.original.turn
        writes[key] = replace(writes[key], commands=earlier.commands, brings_back=replace(earlier.original, turn=turn))
        overrides = {
            each: flag for each, flag in overrides.items() if each.key != key or each.loser not in earlier.commands
        }
    return Registers(new.registers.seen, writes, overrides)


def with_fault(fallback: Registers, refused: Registers, fault: str) -> Registers:
    """Give the ``fault`` of a refused merge as the cause for what only its ``fallback`` drops."""
    lost, fault = {(each.loser, each.key) for each in refused.overrides}, fault[:FAULT_LENGTH_MAX]
    overrides = {
        each if (each.loser, each.key) in lost else replace(each, fault=fault): is_open
        for each, is_open in fallback.overrides.items()
    }
    return replace(fallback, overrides=overrides)


def _named(action: str, before: Spec, spec: Spec, services: Collection[str]) -> set[Key]:
    if action != SOME_SERVICES and Setting.DEFINITION in _NAMED.get(action, ()):
        services = [each.name for each in (*before.services, *spec.services)]
    named = {Key(name, setting) for name in services for setting in _NAMED.get(action, ())}
    return named.union(_OF_APPLICATION.get(action, ()))


def _turn(known: Registers, before: Spec, spec: Spec, key: Key) -> int:
    """A count has the turn of its definition, because the command has checked it against that data."""
    restore = spec.restore if spec.restore != before.restore else None
    if key.setting not in (Setting.DEFINITION, Setting.REPLICAS):
        return known.writes.get(key, Write()).turn + (key == RESTORE and restore is not None)
    restored = (service_of(slot) for part in (restore.parts if restore else ()) for slot in part.slots)
    has_other_data = key.service in restored or data_of(before.service(key.service)) != data_of(
        spec.service(key.service)
    )
    turn = known.writes.get(Key(key.service, Setting.DEFINITION), Write()).turn + has_other_data
    return max(turn, known.writes.get(key, Write()).turn)


def _lasting(writes: Mapping[Key, Write], spec: Spec) -> dict[Key, Write]:
    """Keep the writes of the services that were removed last, as tombstones."""
    removed = (key for key in writes if key.setting is Setting.DEFINITION and spec.service(key.service) is None)
    in_order = sorted(removed, key=lambda key: (max(writes[key].asked_at, writes[key].rolled_back_at), key))
    dropped = {key.service for key in in_order[:-TOMBSTONES_MAX]}
    return {key: write for key, write in writes.items() if key.service not in dropped}


def merges(heads: Sequence[Head]) -> tuple[Generation, list[tuple[Spec, Registers]]]:
    """Return the head to start from, and the merge of ``heads``, followed by two to fall back on if it is refused.

    The first keeps that head's services with ports, domains or addresses, which others may have taken meanwhile. The
    last keeps its whole spec.
    """
    heads = sorted(heads, key=lambda head: head.generation.order, reverse=True)
    keys = sorted({BACKUP, RESTORE, SETTINGS}.union(*(head.registers.writes for head in heads)))
    winners = {key: _winner(heads, key) for key in keys}
    base = max(heads, key=lambda head: _weight(heads, head, winners))
    routed = {each.name for head in heads for each in head.spec.services if is_routed(each)}
    unrouted = {key: base if key.service in routed else head for key, head in winners.items()}
    return base.generation, [_merge(heads, base, each) for each in (winners, unrouted, dict.fromkeys(keys, base))]


def _merge(heads: Sequence[Head], base: Head, wanted: Mapping[Key, Head]) -> tuple[Spec, Registers]:
    known = {fault for head in heads for fault in faults(head.spec)}
    sources, spec = dict.fromkeys(wanted, base), base.spec
    for step in _steps(heads, wanted):
        if sources != wanted and (tried := sources | step) != sources:
            with suppress(SpecError):
                sources, spec = tried, _valid(tried, known)
    dropped = {
        (key, head): _fault(sources, wanted, key, known) for key, head in wanted.items() if head is not sources[key]
    }
    return spec, _joined(heads, sources, spec, dropped)


def _fault(sources: Mapping[Key, Head], wanted: Mapping[Key, Head], key: Key, known_faults: set[str]) -> str:
    """Return why the wanted write to ``key`` does not fit, together with the others to its service or alone."""
    of_service = {each: head for each, head in wanted.items() if each.service == key.service}
    try:
        _valid({**sources, **of_service}, known_faults)
        _valid({**sources, key: wanted[key]}, known_faults)
    except SpecError as error:
        return str(error)[:FAULT_LENGTH_MAX]
    return ""


def _write(head: Head, key: Key) -> Write:
    return head.registers.writes.get(key, Write())


def _winner(heads: Sequence[Head], key: Key) -> Head:
    """A head that has seen a definition, and has no trace of the service, has removed it."""
    if key.service and key.setting is not Setting.DEFINITION:
        defining = _winner(heads, Key(key.service, Setting.DEFINITION))
        if defining.spec.service(key.service) is None:
            return defining
        heads = [head for head in heads if head.spec.service(key.service)]
    standing = (head for head in heads if not _is_undone(head, key, heads))
    best = max(standing, key=lambda head: (_write(head, key).original, _write(head, key)))
    without = (head for head in heads if key.setting is Setting.DEFINITION and key not in head.registers.writes)
    return next((head for head in without if _has_seen(head, _write(best, key))), best)


def _is_undone(head: Head, key: Key, heads: Sequence[Head]) -> bool:
    """Whether a write that counts as an earlier one has replaced that of ``head``. Any other wins by its rank.

    One that returns to the same command does not undo what Gary has changed since then, such as a pin.
    """
    own = _write(head, key)

    def may_undo(earlier: Write | None) -> bool:
        return earlier is not None and not (earlier < own == replace(earlier, steps=own.steps, node=own.node))

    return is_outranked(head, key, [each for each in heads if may_undo(_write(each, key).brings_back)])


def is_outranked(head: Head, key: Key, heads: Sequence[Head]) -> bool:
    """Whether one of ``heads`` has seen the write of ``head`` to ``key``, and has a greater one."""
    own = _write(head, key)
    return any(_write(each, key) > own and _has_seen(each, own) for each in heads)


def _has_seen(head: Head, write: Write) -> bool:
    if not write.commands:
        return write.asked_at[0] <= head.registers.seen.get(UNKNOWN_AUTHOR, -1)
    return head.registers.has_seen(write.commands[0])


def _weight(heads: Sequence[Head], head: Head, winners: Mapping[Key, Head]) -> tuple[bool, Write]:
    """Return the rank of the most important definition that only ``head`` has. One with other data comes first."""
    found = [(False, Write())]
    for key in (key for key, winner in winners.items() if winner is head and key.setting is Setting.DEFINITION):
        own, least = _write(head, key).original, min(_write(each, key).original for each in heads)
        found += [(own.turn > least.turn, replace(own, turn=0))] if own != least else []
    return max(found)


def _steps(heads: Sequence[Head], winners: Mapping[Key, Head]) -> Iterator[dict[Key, Head]]:
    """Yield all the winning writes, then the services of each head, then each service, and then each register."""
    yield dict(winners)
    defining = {key.service: head for key, head in winners.items() if key.setting is Setting.DEFINITION}
    for head in heads:
        yield {key: head for key in winners if defining.get(key.service) is head}
    for service, head in defining.items():
        yield {key: head for key in winners if key.service == service}
    for key, head in winners.items():
        yield {key: head}


def _valid(sources: Mapping[Key, Head], known_faults: set[str]) -> Spec:
    """Return the spec that has each register from its source. Raises ``SpecError`` if it has a new fault."""
    spec = assembled({key: head.spec for key, head in sources.items()})
    if new := faults(spec) - known_faults:
        raise SpecError("", min(new))
    return spec


def _joined(
    heads: Sequence[Head], sources: Mapping[Key, Head], spec: Spec, dropped: Mapping[tuple[Key, Head], str]
) -> Registers:
    """A value that is kept against a greater write outranks that write from now on.

    ``dropped``: the fault of each write that has won by its rank, but did not fit.
    """
    seen: dict[NodeId, int] = {}
    writes: dict[Key, Write] = {}
    overrides: dict[Override, bool] = {}
    for head in reversed(heads):
        seen |= {author: max(clock, seen.get(author, 0)) for author, clock in head.registers.seen.items()}
        overrides |= {each: flag and overrides.get(each, True) for each, flag in head.registers.overrides.items()}
    for key, source in sources.items():
        kept, best = _write(source, key), max(_write(head, key) for head in heads)
        commands = dict.fromkeys(kept.commands)
        for head, command in _rivals(heads, key, kept):
            if means_the_same(head.spec, spec, key):
                commands[command] = None
            else:
                overrides[Override(command, _prevailing(source, key, head), key, dropped.get((key, head), ""))] = True
        rank = kept if kept == best else replace(best, steps=best.steps + 1, brings_back=kept.original)
        writes[key] = replace(rank, commands=tuple(commands))
    return Registers(seen, _lasting(writes, spec), dict([*overrides.items()][-OVERRIDES_MAX:]))


def _rivals(heads: Sequence[Head], key: Key, kept: Write) -> Iterator[tuple[Head, Generation]]:
    """Yield the other commands that have stated a value for ``key``, unless one that had seen them has replaced it."""
    for head in () if key.setting in _MARKS else heads:
        for command in (each for each in _write(head, key).commands if each not in kept.commands):
            if all(command in _write(each, key).commands for each in heads if each.registers.has_seen(command)):
                yield head, command


def _prevailing(source: Head, key: Key, loser: Head) -> Generation:
    """Return the command that ``loser`` has lost against. It need not have written ``key``, if the two did not fit."""
    own = _write(source, key), _write(source, Key(key.service, Setting.DEFINITION))
    writes = (*own, *sorted(source.registers.writes.values(), reverse=True))
    commands = (command for write in writes for command in write.commands)
    return next((each for each in commands if not loser.registers.has_seen(each)), source.generation)
