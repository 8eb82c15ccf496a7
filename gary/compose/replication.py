"""Parse ``x-gary.replicate``, ``partition`` and ``colocate``, and apply them to the services that they cover."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Problems
from gary.compose.readers import one_of, parsed
from gary.compose.tree import Entry, Node, Table, entries_under
from gary.spec import Condition, Mode, Partition, Replicate, RuntimeName, Service, Spec, has_home, sources
from gary.spec.caches import as_cache, is_cache, leaves_anonymous_data
from gary.spec.host_data import is_anonymous, memory_volumes
from gary.spec.limits import COPIES_MAX, SECONDS_MAX, SNAPSHOT_INTERVAL_MIN_S
from gary.spec.model import DataDefaults
from gary.spec.ties import groups_of, required_ties, sharing, without_optional_ties

_INTERVALS_OF_LOSS: Final = 3

T = TypeVar("T")


def with_replication(
    services: Sequence[Service], written: Mapping[str, Entry], top: Mapping[str, Entry], problems: Problems
) -> tuple[Service, ...]:
    """Return ``services`` with ``replicate`` and ``partition`` set. ``top`` is the top-level ``x-gary``.

    A service's own setting comes first, then that of a service to which it is tied, then the top-level one. A cache
    takes settings only from the services with which it shares data.
    Settings that contradict each other are kept, so that ``replication_faults`` reports them.
    The agent completes this for data that the file does not show; see ``gary.spec.replication_defaults``.
    """
    own = {service.name: entries_under(written[service.name].value, "x-gary") for service in services}
    replicates = {name: _read_replicate(gary, problems) for name, gary in own.items() if "replicate" in gary}
    partitions = {name: _read_partition(gary, problems) for name, gary in own.items() if "partition" in gary}
    top_replicate = _read_replicate(top, problems) if "replicate" in top else None
    top_partition = _read_partition(top, problems) if "partition" in top else None
    writers = {service.name for service in services if _declares_data(service) or replicates.get(service.name)}
    services = [each if _may_colocate(own[each.name], problems) else without_optional_ties(each) for each in services]
    held = Spec("", tuple(replace(service, partition=Partition.HOLD) for service in services))
    tied, by_data = sharing(held), groups_of(required_ties(held))
    caches = {name for name in own if partitions.get(name, top_partition) is Partition.HEAL}

    def resolved(service: Service) -> Service:
        name = service.name
        replicate, partition = replicates.get(name), Partition.HOLD if sources(service) else Partition.HEAL
        if name in writers and (replicate or name not in replicates):
            group = sorted((by_data if name in caches else tied).get(name, {name}) & writers)
            replicate = replicate or _first(replicates, group) or top_replicate
            if replicate:
                near = sorted(by_data.get(name, {name}) & writers)
                lasting = [other for other in group if other not in caches or replicates.get(other)]
                partition = _first(partitions, near + lasting) or top_partition or Partition.HOLD
            else:
                partition = top_partition or partition
        if (
            replicate is None
            and _is_container(service)
            and (top_replicate or (name in replicates and any(replicates.values())))
        ):
            mode = partitions.get(name) or top_partition or Partition.HOLD
            service = replace(service, data_defaults=DataDefaults(replicates.get(name, top_replicate), mode))
        elif replicate is None and _is_container(service) and name not in caches:
            # Its image may declare a volume, which must then be replicated with the services that it is tied to.
            others = sorted(tied.get(name, frozenset()).difference(by_data.get(name, ())))
            if first := next((other for other in others if replicates.get(other)), ""):
                mode = partitions.get(first) or top_partition or Partition.HOLD
                service = replace(service, data_defaults=DataDefaults(replicates[first], mode))
        service = replace(service, replicate=replicate, partition=partitions.get(name, partition))
        is_unmarked_cache = name in caches and memory_volumes(service) and leaves_anonymous_data(service)
        return as_cache(service) if is_unmarked_cache else service

    return _with_disposable_jobs(tuple(map(resolved, services)), partitions)


def _may_colocate(gary: Mapping[str, Entry], problems: Problems) -> bool:
    return "colocate" not in gary or problems.read(parsed(values.flag), gary["colocate"].value, True)


def _with_disposable_jobs(services: Sequence[Service], explicit: Container[str]) -> tuple[Service, ...]:
    """Give ``partition: heal`` to each job that writes only to the volumes of services which may start without them."""
    awaited = {d.service for each in services for d in each.depends_on if d.condition is Condition.COMPLETED}
    jobs = {each.name for each in services if (each.is_job or each.name in awaited) and each.name not in explicit}
    others = [service for service in services if service.name not in jobs]
    disposable = {source for service in filter(is_cache, others) for source in sources(service)}
    disposable.difference_update(*map(sources, filter(has_home, others)))

    def resolved(service: Service) -> Service:
        fills = service.name in jobs and service.replicate is None and set() < set(sources(service)) <= disposable
        return replace(service, partition=Partition.HEAL) if fills else service

    return tuple(map(resolved, services))


def _is_container(service: Service) -> bool:
    return service.mode is Mode.REPLICATED and service.runtime is RuntimeName.DOCKER


def _declares_data(service: Service) -> bool:
    return _is_container(service) and (bool(sources(service)) or any(map(is_anonymous, service.mounts)))


def _first(settings: Mapping[str, T], names: Sequence[str]) -> T | None:
    return next((settings[name] for name in names if settings.get(name)), None)


def _read_partition(gary: Mapping[str, Entry], problems: Problems) -> Partition:
    return Partition(problems.read(one_of(*Partition), gary["partition"].value, "heal"))


def _read_replicate(gary: Mapping[str, Entry], problems: Problems) -> Replicate | None:
    return problems.read(lambda node: _replicate(node, problems), gary["replicate"].value, None)


def _replicate(node: Node, problems: Problems) -> Replicate | None:
    default = Replicate()
    if not isinstance(node, Table):
        return default if parsed(values.flag)(node) else None
    entries = keys.supported_entries(node, keys.REPLICATE, problems)

    def read(key: str, parse: Callable[[str], T], otherwise: T) -> T:
        return problems.read(parsed(parse), entries[key].value, otherwise) if key in entries else otherwise

    copies = read("copies", lambda written: values.integer(written, 1, COPIES_MAX), default.copies)
    history_bytes = read("history", values.size_bytes, default.history_bytes)
    every_s = parsed(_interval_s)(entries["every"].value) if "every" in entries else default.every_s
    max_data_loss_s = read("max_data_loss", values.duration_s, round(_INTERVALS_OF_LOSS * every_s, 9))
    if max_data_loss_s <= every_s:
        reason = f"must be longer than every ({every_s:g}s), because a copy is that old before the next one is made"
        hint = "Remove it to allow three intervals"
        if "every" not in entries:
            reason = f"must be longer than every, which is not set, so snapshots may be up to {every_s:g}s apart"
            hint = "Set every to a third of it"
        raise InvalidValue(entries["max_data_loss"].value.place, reason, hint)
    size_bytes = read("size", values.size_bytes, default.size_bytes)
    is_default_explicit = "every" in entries and every_s == default.every_s
    return Replicate(copies, every_s, max_data_loss_s, history_bytes, size_bytes, is_default_explicit)


def _interval_s(written: str) -> float:
    longest_s = SECONDS_MAX / _INTERVALS_OF_LOSS
    if not SNAPSHOT_INTERVAL_MIN_S <= (seconds := values.duration_s(written)) <= longest_s:
        bounds = f"{SNAPSHOT_INTERVAL_MIN_S:g}s and {longest_s // 3600:g}h"
        raise ValueError(f"invalid duration {written[:64]!r}: must be between {bounds}")
    return seconds
