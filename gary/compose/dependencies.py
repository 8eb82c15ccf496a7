"""``depends_on``: which services wait for which, and what follows from that for both."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from gary.compose import keys
from gary.compose.errors import Place, Problems, Wrong
from gary.compose.mounts import table_of
from gary.compose.readers import is_null, items, one_of, parsed, text
from gary.compose.tree import Entry, Node, Table
from gary.compose.values import flag
from gary.spec import Condition, Dependency, RestartCondition, RestartPolicy, Service, SpecError, fingerprint


@dataclass(frozen=True, slots=True)
class _Written:
    dependency: Dependency
    place: Place
    restarts: bool = False


def with_dependencies(
    services: Sequence[Service], entries: Mapping[str, Entry], left_out: Collection[str], problems: Problems
) -> tuple[Service, ...]:
    """``services`` with what each waits for. ``entries``: where they stand. ``left_out``: by their profiles."""
    found = {service.name: service for service in services}
    written = {name: list(_present(_read(entries[name], problems), found, left_out, problems)) for name in found}
    for one in (one for ones in written.values() for one in ones if one.dependency.condition is Condition.COMPLETED):
        name = one.dependency.service
        found[name] = _as_job(found[name], entries[name], one.place, problems)
    for name in _in_order(found, written, entries, problems):
        followed = sorted(one.dependency.service for one in written[name] if one.restarts)
        found[name] = replace(
            found[name],
            depends_on=tuple(dict.fromkeys(one.dependency for one in written[name])),
            replaced_with=() if problems.errors else tuple(_fingerprint(found[one], entries[one]) for one in followed),
        )
    return tuple(found.values())


def _under(entry: Entry | None, key: str) -> Entry | None:
    return entry.value.entries.get(key) if entry is not None and isinstance(entry.value, Table) else None


def _read(service: Entry, problems: Problems) -> list[_Written]:
    entry = _under(service, "depends_on")
    if entry is None:
        return []
    if isinstance(entry.value, Table):
        return [_long(name, one, problems) for name, one in entry.value.entries.items()]
    read = (problems.read(_short, item, None) for item in problems.read(items, entry.value, ()))
    return [one for one in read if one is not None]


def _short(node: Node) -> _Written:
    return _Written(Dependency(text(node)), node.place)


def _long(name: str, entry: Entry, problems: Problems) -> _Written:
    options = {} if is_null(entry.value) else table_of(entry.value, keys.DEPENDENCY, problems)
    condition = Condition.STARTED
    if "condition" in options:
        condition = Condition(problems.read(one_of(*Condition), options["condition"].value, condition))
    required = "required" not in options or problems.read(parsed(flag), options["required"].value, True)
    restarts = "restart" in options and problems.read(parsed(flag), options["restart"].value, False)
    return _Written(Dependency(name, condition, required), entry.place, restarts)


def _present(
    written: Sequence[_Written], services: Collection[str], left_out: Collection[str], problems: Problems
) -> Iterator[_Written]:
    for one in written:
        name = one.dependency.service
        if name in services:
            yield one
        elif name not in left_out:
            problems.add(one.place, f"refers to the service {name[:64]!r}, which the file does not have")
        elif one.dependency.required:
            hint = "Name one of them with --profile, or write required: false"
            problems.add_conflict(one.place, f"refers to the service {name[:64]!r}, which its profiles leave out", hint)


def _as_job(service: Service, entry: Entry, awaited_at: Place, problems: Problems) -> Service:
    """Gary starts again whatever ends, unless the file says otherwise. To wait for its end is to say so."""
    if _under(entry, "restart") is None and _under(_under(entry, "deploy"), "restart_policy") is None:
        return replace(service, restart=RestartPolicy(RestartCondition.NONE))
    if service.restart.condition is RestartCondition.ANY:
        reason = f"waits for the end of {service.name}, which is always started again"
        problems.add_conflict(awaited_at, reason, 'Give it restart: "no" or on-failure')
    return service


def _in_order(
    services: Mapping[str, Service],
    written: Mapping[str, Sequence[_Written]],
    entries: Mapping[str, Entry],
    problems: Problems,
) -> Sequence[str]:
    """Each service after those that it waits for; none if some wait for each other."""
    awaited = {name: {one.dependency.service: one.place for one in ones} for name, ones in written.items()}
    for name, service in services.items():
        mode = _under(entries[name], "network_mode")
        if mode is not None and service.network_of in services.keys() - {name}:
            awaited[name].setdefault(service.network_of, mode.place)
    try:
        return tuple(TopologicalSorter(awaited).static_order())
    except CycleError as error:
        circle = error.args[1][::-1]
        for name, other in pairwise(circle):
            reason = f"waits in a circle: {' -> '.join(circle)}"
            problems.add_conflict(awaited[name][other], reason, "Remove one of these")
        return ()


def _fingerprint(service: Service, entry: Entry) -> str:
    try:
        return fingerprint(service)
    except SpecError as error:
        raise Wrong(entry.place, str(error)) from error
