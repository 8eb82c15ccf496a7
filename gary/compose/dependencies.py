"""Parse ``depends_on``, detect dependency cycles, and adjust the restart policy of services awaited as jobs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from gary.compose import keys
from gary.compose.errors import InvalidValue, Place, Problems
from gary.compose.mounts import table_of
from gary.compose.readers import is_null, items, one_of, parsed, text
from gary.compose.tree import Entry, Items, Node, Table, Text, under
from gary.compose.values import flag
from gary.spec import Condition, Dependency, RestartCondition, RestartPolicy, Service, SpecError, fingerprint


@dataclass(frozen=True, slots=True)
class _ParsedDependency:
    dependency: Dependency
    place: Place
    restarts: bool = False


def with_dependencies(
    services: Sequence[Service], entries: Mapping[str, Entry], left_out: Collection[str], problems: Problems
) -> tuple[Service, ...]:
    """Return ``services`` with their ``depends_on`` parsed and checked.

    ``entries`` holds each service's YAML. ``left_out`` lists the services that inactive profiles skip.
    """
    found = {service.name: service for service in services}
    written = {
        name: list(_existing_dependencies(_read(entries[name], problems), found, left_out, problems)) for name in found
    }
    for name, links in written.items():
        links += _implied(entries[name], found.keys() - {name, *(link.dependency.service for link in links)})
    for link in (
        link for links in written.values() for link in links if link.dependency.condition is Condition.COMPLETED
    ):
        name = link.dependency.service
        found[name] = _as_job(found[name], entries[name], link.place, problems)
    for name in _in_order(found, written, entries, problems):
        followed = sorted(link.dependency.service for link in written[name] if link.restarts)
        found[name] = replace(
            found[name],
            depends_on=tuple(dict.fromkeys(link.dependency for link in written[name])),
            replaced_with=()
            if problems.errors
            else tuple(_fingerprint(found[link], entries[link]) for link in followed),
        )
    return tuple(found.values())


def _under(entry: Entry | None, key: str) -> Entry | None:
    return entry.value.entries.get(key) if entry is not None and isinstance(entry.value, Table) else None


def _read(service: Entry, problems: Problems) -> list[_ParsedDependency]:
    entry = _under(service, "depends_on")
    if entry is None:
        return []
    if isinstance(entry.value, Table):
        return [_long(name, dependency, problems) for name, dependency in entry.value.entries.items()]
    read = (problems.read(_short, item, None) for item in problems.read(items, entry.value, ()))
    return [dependency for dependency in read if dependency is not None]


def _implied(service: Entry, others: Collection[str]) -> list[_ParsedDependency]:
    """Return the dependencies on ``others`` that Compose derives from ``links`` and ``volumes_from``."""
    found: dict[str, _ParsedDependency] = {}
    for key in ("links", "volumes_from"):
        listed = under(service.value, key)
        for item in listed.items if isinstance(listed, Items) else ():
            if isinstance(item, Text) and (name := item.text.partition(":")[0]) in others:
                found.setdefault(name, _ParsedDependency(Dependency(name), item.place, restarts=key == "links"))
    return list(found.values())


def _short(node: Node) -> _ParsedDependency:
    return _ParsedDependency(Dependency(text(node)), node.place)


def _long(name: str, entry: Entry, problems: Problems) -> _ParsedDependency:
    options = {} if is_null(entry.value) else table_of(entry.value, keys.DEPENDENCY, problems)
    condition = Condition.STARTED
    if "condition" in options:
        condition = Condition(problems.read(one_of(*Condition), options["condition"].value, condition))
    required = "required" not in options or problems.read(parsed(flag), options["required"].value, True)
    restarts = "restart" in options and problems.read(parsed(flag), options["restart"].value, False)
    return _ParsedDependency(Dependency(name, condition, required), entry.place, restarts)


def _existing_dependencies(
    written: Sequence[_ParsedDependency], services: Collection[str], left_out: Collection[str], problems: Problems
) -> Iterator[_ParsedDependency]:
    for declared in written:
        name = declared.dependency.service
        if name in services:
            yield declared
        elif name not in left_out:
            problems.add(declared.place, f"depends on undefined service {name[:64]!r}")
        elif declared.dependency.required:
            hint = "Enable one of its profiles with --profile, or set required: false"
            problems.add_conflict(
                declared.place, f"depends on service {name[:64]!r}, whose profiles are not active", hint
            )


def _as_job(service: Service, entry: Entry, awaited_at: Place, problems: Problems) -> Service:
    """Default to ``restart: "no"`` for a service that another one waits for with ``service_completed_successfully``.

    Gary otherwise restarts a container that fails. An explicit policy that always restarts is an error.
    """
    if _under(entry, "restart") is None and _under(_under(entry, "deploy"), "restart_policy") is None:
        return replace(service, restart=RestartPolicy(RestartCondition.NONE))
    if service.restart.condition is RestartCondition.ANY:
        reason = f"waits for {service.name} to complete, but that service is always restarted"
        problems.add_conflict(awaited_at, reason, 'Set restart: "no" or restart: on-failure on that service')
    return service


def _in_order(
    services: Mapping[str, Service],
    written: Mapping[str, Sequence[_ParsedDependency]],
    entries: Mapping[str, Entry],
    problems: Problems,
) -> Sequence[str]:
    """Return the service names in dependency order. If there is a cycle, report it and return an empty sequence."""
    awaited = {name: {link.dependency.service: link.place for link in links} for name, links in written.items()}
    for name, service in services.items():
        for key, owner in service.shared_namespaces.items():
            if (mode := _under(entries[name], key)) is not None and owner in services.keys() - {name}:
                awaited[name].setdefault(owner, mode.place)
    try:
        return tuple(TopologicalSorter(awaited).static_order())
    except CycleError as error:
        cycle = error.args[1][::-1]
        for name, other in pairwise(cycle):
            reason = f"dependency cycle: {' -> '.join(cycle)}"
            problems.add_conflict(awaited[name][other], reason, "Remove one of these dependencies")
        return ()


def _fingerprint(service: Service, entry: Entry) -> str:
    try:
        return fingerprint(service)
    except SpecError as error:
        raise InvalidValue(entry.place, str(error)) from error
