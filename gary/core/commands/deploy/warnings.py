"""Builds the warnings of ``gary deploy`` about replicas that will not fit or cannot fail over. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import replace
from itertools import islice

from gary import spec as specs
from gary.core.client.image_volumes import anonymous_data_warning, database_warning
from gary.core.commands.node_names import listed
from gary.core.commands.replies.address_json import could_use_address
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import (
    CONTAINER_LIMIT,
    NO_CPU,
    NO_MEMORY,
    is_suitable,
    objection,
    refusal,
    requirement,
    unmet_constraint,
)
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.data_places import services_with_anonymous_data, services_with_databases
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import MEMORY_STEP_BYTES, Profile
from gary.model.identity import Slot, service_of
from gary.spec import Mode, Partition, Service, Spec, ties
from gary.spec.caches import has_only_anonymous_data
from gary.spec.files import shown_path
from gary.spec.host_data import FILE, TREE, has_initial_contents, is_anonymous


def max_free_capacity(profile: Profile, kept: Iterable[Service]) -> AvailableResources:
    """Return the most free capacity that a node could have if one replica of each service in ``kept`` were stopped.

    Nodes round down the capacity that they advertise. This rounds it up again, to avoid false warnings.
    """
    room, needs = profile.room, [requirement(service) for service in kept]
    cpus = room.free_cpus + sum(needed.cpus for needed in needs)
    memory_bytes = room.free_memory_bytes + MEMORY_STEP_BYTES + sum(needed.memory_bytes for needed in needs)
    return replace(
        room,
        free_cpus=min(profile.cpus, cpus),
        free_memory_bytes=min(profile.memory_bytes, memory_bytes),
        free_containers=profile.containers_max - max(0, profile.containers - len(needs)),
        ports=room.ports.difference(*(needed.ports for needed in needs)),
    )


def capacity_warnings(spec: Spec, rooms: Sequence[AvailableResources]) -> list[str]:
    """Return a warning for each service whose replicas would not fit even if it had all the capacity in ``rooms``.

    For a global service, warn about each node that matches its constraints but cannot run it.
    """
    found, rooms = [], [room for room in rooms if not room.only_votes] or rooms
    for service in _replicated(spec):
        fitting, reasons = fitting_replicas(service, rooms, service.replicas)
        if fitting < service.replicas:
            found.append(
                f"{service.name}: at most {fitting} of {service.replicas} replicas fit on the available nodes "
                f"({listed(sorted(reasons))}); the rest will wait for free capacity"
            )
    found += [
        warning
        for checked in spec.services
        if checked.mode is Mode.GLOBAL
        for warning in _global_service_warnings(checked, rooms)
    ]
    return found


def fitting_replicas(service: Service, rooms: Sequence[AvailableResources], wanted: int) -> tuple[int, set[str]]:
    """Count the replicas that fit into ``rooms`` until ``wanted`` is reached, and return what limits them too."""
    fitting, reasons = 0, set()
    for count, why in (_limit(service, room) for room in rooms):
        fitting += count
        reasons.add(why)
        if fitting >= wanted:
            break
    return fitting, reasons


def _global_service_warnings(service: Service, rooms: Sequence[AvailableResources]) -> list[str]:
    needed, by_reason = requirement(service), dict[str, list[str]]()
    for room in rooms:
        if not unmet_constraint(service.constraints, room) and (reason := objection(needed, room)):
            by_reason.setdefault(reason, []).append(room.name)
    return [
        f"{service.name} will not run on {listed(sorted(names))}: {why}" for why, names in sorted(by_reason.items())
    ]


def _limit(service: Service, room: AvailableResources) -> tuple[int, str]:
    """Return how many replicas of the service fit on a node, and the resource that limits that number."""
    needed = requirement(service)
    if reason := refusal(needed, room):
        return 0, reason
    limits = [
        (room.free_containers, CONTAINER_LIMIT),
        (room.free_memory_bytes // needed.memory_bytes, NO_MEMORY),
    ]
    if needed.cpus:
        limits.append((int(min(room.free_containers + 1, (room.free_cpus + 1e-9) / needed.cpus)), NO_CPU))
    if needed.ports:
        limits.append((1, f"only one replica per host can publish port {needed.ports[0][0]}"))
    if service.replicas_per_node_max:
        limits.append((service.replicas_per_node_max, "max_replicas_per_node"))
    return min(limits)


def failover_warnings(spec: Spec, rooms: Sequence[AvailableResources], explained: Set[str] = frozenset()) -> list[str]:
    """Return a warning for each service that cannot fail over if its host goes down, except the ``explained``."""
    bound = bound_services(spec, rooms)
    jobs, sharing = {each.name for each in spec.services if is_job(spec, each)}, ties.sharing(spec)
    # The warning about a service covers the jobs that prepare its data.
    skipped = {*explained, *(name for name in jobs if (bound.keys() - jobs) & set(sharing.get(name, ())))}
    return [f"{name} will not move if its host fails: {why}" for name, why in bound.items() if name not in skipped]


def anonymous_volume_warnings(state: State, spec: Spec, adopted: Iterable[Slot]) -> dict[str, str]:
    """Return a warning for each service of ``spec`` that only unnamed data keeps on its host, as far as is known.

    ``adopted``: the slots that get such volumes from Docker Compose.
    """
    names = {*map(service_of, (*state.data.adopted, *adopted)), *services_with_anonymous_data(state)}
    unwritten = {service_of(promise.slot) for promise in state.promises if promise.is_unwritten}
    names.update(
        service.name
        for service in spec.services
        if any(map(is_anonymous, service.mounts)) and service.name not in unwritten and not is_job(spec, service)
    )
    warnings = {name: database_warning(name) for name in services_with_databases(state)}
    warnings = {name: anonymous_data_warning(name) for name in names} | warnings
    return {
        service.name: warnings[service.name]
        for service in _replicated(spec)
        if service.name in warnings and has_only_anonymous_data(service)
        if not any(each.replicate and each.name in ties.sharing(spec).get(service.name, ()) for each in spec.services)
    }


def changing_addresses(spec: Spec, rooms: Sequence[AvailableResources], waiting: Set[str]) -> list[str]:
    """Return the services that outlive a host, but not at the address that their clients use.

    ``waiting``: further services that wait for their host.
    """
    bound = {*bound_services(spec, rooms), *waiting}

    def outlives_host(service: Service) -> bool:
        if sum(is_suitable(service, room, is_running_there=False) for room in rooms) < 2:
            return False
        is_spread = service.mode is Mode.GLOBAL or (service.replicas > 1 and not service.share_data)
        return is_spread or (service.replicas > 0 and service.name not in bound)

    return [service.name for service in spec.services if could_use_address(service) and outlives_host(service)]


def bound_services(spec: Spec, rooms: Sequence[AvailableResources]) -> dict[str, str]:
    """Return the services whose replicas cannot leave their hosts, each with the reason."""
    new = {directory.path for directory in spec.new_directories}
    bindings = {service.name: _why_bound_to_host(service, rooms, new) for service in _replicated(spec)}
    sharing, found = ties.sharing(spec), {}
    for name, binding in bindings.items():
        partners = sorted(other for other in sharing.get(name, ()) if bindings.get(other))
        if binding or partners:
            found[name] = binding or f"it must run on the same host as {listed(partners)}"
    return found


def _why_bound_to_host(service: Service, rooms: Sequence[AvailableResources], new: Set[str]) -> str:
    """Return why the service is bound to one host, or an empty string. ``new`` are paths that no host has yet."""
    if service.replicate is None and specs.has_home(service):
        return _why_bound_by_data(service, new)
    if service.replicate is None and service.partition is Partition.HOLD:
        return "the Compose file sets partition: hold"
    fitting = [room.name for room in rooms if not (room.only_votes or unmet_constraint(service.constraints, room))]
    if service.constraints and len(fitting) == 1:
        return f"only {fitting[0]} matches its placement constraints"
    taking = list(islice((room.name for room in rooms if is_suitable(service, room, is_running_there=False)), 2))
    return f"only {taking[0]} can run it" if len(taking) == 1 < len(fitting) else ""


def _why_bound_by_data(service: Service, new: Set[str]) -> str:
    """Explain which data binds the service to its host, and suggest ``:ro`` where that could help.

    Many Compose files mount configuration without ``:ro``, and Gary has to treat such a mount as data.
    """
    sources = specs.sources(service)
    uploaded = {mount.source: mount for mount in service.mounts if has_initial_contents(service, mount)}
    files, trees = (
        [shown_path(mount.beside) for _, mount in sorted(uploaded.items()) if mount.imprint.startswith(kind)]
        for kind in (FILE, TREE)
    )
    data = [source for source in sources if source not in uploaded or not uploaded[source].imprint.startswith(FILE)]
    causes = [f"its data {'will be' if set(data) <= new else 'is'} on that host ({listed(data)})"] if data else []
    causes += [f"it may write to {listed(files)}"] if files else []
    if not files and not trees:
        return causes[0]
    # A service without writable mounts fails over by default.
    gain = "it can fail over" if len(files + trees) == len(sources) else "no write keeps your edits out"
    return f"{' and '.join(causes)}; if it only reads {listed(files + trees)}, add ':ro' so that {gain}"


def _replicated(spec: Spec) -> list[Service]:
    return [service for service in spec.services if service.mode is Mode.REPLICATED and service.replicas]
