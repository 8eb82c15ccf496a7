"""What an operator is told of a spec before it runs: what will not fit, and what will not move. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import replace

from gary import spec as specs
from gary.core.advertisements import CPU_STEP, MEMORY_STEP_BYTES, Profile
from gary.core.commands.node_names import listed
from gary.core.deployments.placement import (
    AvailableResources,
    case_mismatches,
    objection,
    refusal,
    requirement,
    suits,
    unmet_constraint,
)
from gary.spec import Mode, Partition, Service, Spec
from gary.spec.data import FILE, TREE, is_seeded
from gary.spec.files import written


def room_at_best(profile: Profile, kept: Iterable[Service]) -> AvailableResources:
    """The most that a node can have to offer, without one replica of each of ``kept``.

    Nodes round down what they advertise. That is undone here, so that nobody is warned of what fits.
    """
    room, needs = profile.room, [requirement(service) for service in kept]
    cpus = room.free_cpus + CPU_STEP + sum(needed.cpus for needed in needs)
    memory_bytes = room.free_memory_bytes + MEMORY_STEP_BYTES + sum(needed.memory_bytes for needed in needs)
    return replace(
        room,
        free_cpus=min(profile.cpus, cpus),
        free_memory_bytes=min(profile.memory_bytes, memory_bytes),
        free_containers=profile.containers_max - max(0, profile.containers - len(needs)),
        ports=room.ports.difference(*(needed.ports for needed in needs)),
    )


def too_many(spec: Spec, rooms: Sequence[AvailableResources]) -> list[str]:
    """A sentence for each service whose replicas would not fit even if it had ``rooms`` to itself.

    A global service does not fit on the nodes that satisfy its constraints and do not run it.
    """
    found = []
    for service in _replicated(spec):
        limits = [_limit(service, room) for room in rooms]
        fitting = sum(count for count, _ in limits)
        if fitting < service.replicas:
            found.append(
                f"{service.name}: at most {fitting} of {service.replicas} fit on the nodes that are there "
                f"({listed(sorted({why for _, why in limits}))}); what does not fit waits for room"
            )
    found += [said for one in spec.services if one.mode is Mode.GLOBAL for said in _left_out(one, rooms)]
    return found + [f"{one.name}: {said}" for one in spec.services for said in case_mismatches(one.constraints, rooms)]


def _left_out(service: Service, rooms: Sequence[AvailableResources]) -> list[str]:
    needed, by_reason = requirement(service), dict[str, list[str]]()
    for room in rooms:
        if not unmet_constraint(service.constraints, room) and (reason := objection(needed, room)):
            by_reason.setdefault(reason, []).append(room.name)
    return [
        f"{service.name} will not run on {listed(sorted(names))}: {why}" for why, names in sorted(by_reason.items())
    ]


def _limit(service: Service, room: AvailableResources) -> tuple[int, str]:
    """How many replicas a node has room for, and why not for more."""
    needed = requirement(service)
    if reason := refusal(needed, room):
        return 0, reason
    limits = [
        (room.free_containers, "no room for another container"),
        (int(min(room.free_containers + 1, (room.free_cpus + 1e-9) / needed.cpus)), "not enough CPU"),
        (room.free_memory_bytes // needed.memory_bytes, "not enough memory"),
    ]
    if needed.ports:
        limits.append((1, f"each host has port {needed.ports[0][0]} once"))
    if service.replicas_per_node_max:
        limits.append((service.replicas_per_node_max, "max_replicas_per_node"))
    return min(limits)


def immovable(spec: Spec, rooms: Sequence[AvailableResources]) -> list[str]:
    """A sentence for each service that no other host takes over when its own dies."""
    new = {one.path for one in spec.new_directories}
    ties = {service.name: _tie(service, rooms, new) for service in _replicated(spec)}
    sharing, found = specs.sharing(spec), []
    for name, tie in ties.items():
        partners = sorted(other for other in sharing.get(name, ()) if ties.get(other))
        if tie or partners:
            why = tie or f"it has to run beside {listed(partners)}"
            found.append(f"{name} will not move if its host dies: {why}")
    return found


def _tie(service: Service, rooms: Sequence[AvailableResources], new: Set[str]) -> str:
    """What binds the service to its host; empty if nothing does. ``new``: paths that no host has yet."""
    if specs.has_home(service):
        return _data_tie(service, new)
    if service.partition is Partition.HOLD:
        return "the file says partition: hold"
    fitting = [room.name for room in rooms if unmet_constraint(service.constraints, room) is None]
    if service.constraints and len(fitting) == 1:
        return f"only {fitting[0]} satisfies its constraints"
    taking = [room.name for room in rooms if suits(service, room, is_kept=False)]
    return f"all but {taking[0]} decline it" if len(taking) == 1 < len(fitting) else ""


def _data_tie(service: Service, new: Set[str]) -> str:
    """Many Compose files mount their configuration without ``:ro``. Gary has to take that for data."""
    sources = specs.sources(service)
    uploaded = {one.source: one for one in service.mounts if is_seeded(service, one)}
    files, trees = (
        [written(one.beside) for _, one in sorted(uploaded.items()) if one.imprint.startswith(kind)]
        for kind in (FILE, TREE)
    )
    data = [one for one in sources if one not in uploaded or not uploaded[one].imprint.startswith(FILE)]
    causes = [f"its data {'will be' if set(data) <= new else 'are'} there ({listed(data)})"] if data else []
    causes += [f"it may write to {listed(files)}"] if files else []
    if not files and not trees:
        return causes[0]
    # Without a path that it writes, a service heals by default.
    gain = "it can move" if len(files + trees) == len(sources) else "each deploy brings your version"
    return f"{' and '.join(causes)}; if it only reads {listed(files + trees)}, add ':ro', and {gain}"


def _replicated(spec: Spec) -> list[Service]:
    return [service for service in spec.services if service.mode is Mode.REPLICATED and service.replicas]
