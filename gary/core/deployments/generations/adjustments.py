"""Keep what commands such as ``gary scale`` have set, when a generation that did not know of them wins. No IO.

Such a command records each setting that it names or changes, with the time. For each setting, the latest record
counts, unless a deploy is later still. If the current generation does not descend from the record's, any member writes
a *merge*: the current spec with those settings. Several members may do so at once, and they write the same spec.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from gary import spec as specs
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.adjustment_records import Adjustment
from gary.core.deployments.generations.generation_clocks import WHOLE_SPECS, is_same_version
from gary.model.identity import Generation
from gary.spec import Service, Spec, SpecError, restarts, stops
from gary.spec.changes import scaled
from gary.spec.replica_data import divided_data_faults

COMMANDS: Final = ("scale", "restart", "stop", "start")
MERGE: Final = "merge"
_REPLICAS, _GROUP, _STOPPED, _PAUSED = "replicas", "group", "stopped", "paused"
_NAMED: Final = {"scale": (_REPLICAS, _STOPPED), "stop": (_STOPPED,), "start": (_STOPPED,)}
"""What a command sets in the services that it names. Other nodes may have another value, even if this one has not."""
_RESTART_MARK, _RECREATE_MARK, _START_CLOCK = "restart_mark", "recreate_mark", "start_clock"


@dataclass(frozen=True, slots=True)
class Merge:
    """The ``spec`` that a member must write, and the records that it has applied."""

    spec: Spec
    applied: tuple[Adjustment, ...]


def adjustments_by(
    action: str, old: Spec, new: Spec, at: int, generation: Generation, named: Container[str]
) -> list[Adjustment]:
    """Return the records for a generation. What a rollback changes belongs to its version, and suits no other."""
    if action in (*WHOLE_SPECS, MERGE):
        return []
    before, services = _settings(old), {"", *(service.name for service in old.services)}
    return [
        Adjustment(service, setting, value if action in COMMANDS else None, at, generation)
        for (service, setting), value in _settings(new).items()
        if service in services
        if before.get((service, setting), "") != value or (service in named and setting in _NAMED.get(action, ()))
    ]


def _settings(spec: Spec) -> dict[tuple[str, str], str]:
    found = {} if spec.backup is None else {("", _PAUSED): "true" * spec.backup.is_paused}
    for service in spec.services:
        started = stops.as_started(service)
        own = {_REPLICAS: str(started.replicas), _GROUP: service.group, _STOPPED: "true" * stops.is_stopped(service)}
        own[_RESTART_MARK], own[_RECREATE_MARK] = service.restart_mark, dict(service.labels).get(restarts.LABEL, "")
        own[_START_CLOCK] = "" if service.start_clock < 0 else str(service.start_clock)
        found |= {(service.name, setting): value for setting, value in own.items()}
    return found


def due_merge(state: State) -> Merge | None:
    """Return the merge that ``state`` needs, if any. A command that the current spec does not allow is left out."""
    assert state.spec is not None
    spec, applied, ancestors = state.spec, list[Adjustment](), list(_ancestors(state))
    for _, records in groupby(_missed(state, ancestors), key=lambda record: record.at):
        command = list(records)
        with suppress(SpecError):
            spec = _adjusted(spec, command)
            applied += command
    with suppress(SpecError):
        spec = _valid(_with_missed_backup_settings(state, ancestors, spec))
    return None if spec == state.spec else Merge(spec, tuple(applied))


def _ancestors(state: State) -> Iterator[Generation]:
    """Yield the current generation, the one that it has replaced, and so on, as far as their records are kept."""
    generation = state.effective
    while generation is not None:
        yield generation
        earlier = state.history[generation].replaces if generation in state.history else None
        generation = earlier if earlier is not None and earlier.order < generation.order else None


def _missed(state: State, ancestors: Sequence[Generation]) -> list[Adjustment]:
    """Return the records that count, and that the current generation did not know, oldest first."""
    current, latest = ancestors[0], dict[tuple[str, str], Adjustment]()
    records = [each for each in state.adjustments if each.at > current.clock]
    for record in sorted(records, key=lambda each: (each.at, each.generation in ancestors, each.generation.order)):
        if record.generation.instance not in state.removed:
            latest[record.service, record.setting] = record
    missed = (each for each in latest.values() if each.generation not in ancestors and each.value is not None)
    return sorted((each for each in missed if _suits(state, each, current)), key=lambda each: each.at)


def _suits(state: State, record: Adjustment, current: Generation) -> bool:
    """The command has checked what scaling means for replicated data, but only for the version that it knew."""
    service = state.services.get(record.service)
    is_replicated = service is not None and bool(service.replicate or service.group)
    may_regroup = record.setting == _GROUP or (record.setting == _REPLICAS and is_replicated)
    return not may_regroup or is_same_version(record.generation, current)


def _adjusted(spec: Spec, command: Iterable[Adjustment]) -> Spec:
    """Raises ``SpecError``."""
    values = {(record.service, record.setting): record.value or "" for record in command}
    wanted = {**_settings(spec), **values}
    named = [service.name for service in spec.services if any(name == service.name for name, _ in values)]
    services = (_started_with(each, wanted) if each.name in named else each for each in spec.services)
    before, spec = stops.started(spec, named), replace(spec, services=tuple(services))
    counts = {name: values[name, _REPLICAS] for name in named if (name, _REPLICAS) in values}
    spec = scaled(spec, {name: int(count) if count.isdecimal() else -1 for name, count in counts.items()})
    for fault in divided_data_faults(spec, before):
        raise SpecError(".".join(fault.keys), fault.reason)
    spec = stops.stopped(spec, [name for name in named if wanted[name, _STOPPED]])
    if spec.backup is not None:
        spec = replace(spec, backup=replace(spec.backup, is_paused=bool(wanted["", _PAUSED])))
    return _valid(spec)


def _started_with(service: Service, settings: Mapping[tuple[str, str], str]) -> Service:
    name, clock = service.name, settings[service.name, _START_CLOCK]
    service = restarts.marked(stops.as_started(service), settings[name, _RECREATE_MARK], settings[name, _RESTART_MARK])
    return replace(service, group=settings[name, _GROUP], start_clock=int(clock) if clock.isdecimal() else -1)


def _with_missed_backup_settings(state: State, ancestors: Sequence[Generation], spec: Spec) -> Spec:
    """A restore keeps the backup settings that its node knows. Once it has ended, those of a missed deploy return."""
    records = (state.history[generation] for generation in ancestors if generation in state.history)
    last = next((record for record in records if record.cause.action not in COMMANDS), None)
    if last is None or last.cause.action != "restore" or last.replaces is None or unfinished(state):
        return spec
    earlier = (
        each for each in state.specs if each.instance not in state.removed and each.order < last.generation.order
    )
    missed, known = max(earlier, key=lambda each: each.order, default=last.replaces), state.specs.get(last.replaces)
    is_named = known is not None and known.backup != state.specs.get(last.generation, spec).backup
    if missed.order <= last.replaces.order or is_named or (backup := state.specs[missed].backup) is None:
        return spec
    return replace(spec, backup=backup, restore=None) if backup != spec.backup else spec


def _valid(spec: Spec) -> Spec:
    """Return ``spec`` as members will read it. Raises ``SpecError``."""
    return specs.decode(specs.encode(spec))
