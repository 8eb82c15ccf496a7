"""What a deploy does about absolute paths that hosts lack: have them created, or say why not. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from gary.core.commands.mounts.initial_contents import Hosts, Seeding
from gary.core.commands.mounts.path_search import Found
from gary.core.commands.node_names import listed
from gary.core.deployments.new_directories import known_paths, without_used_directories
from gary.core.deployments.placement import suits
from gary.core.deployments.state import State
from gary.identity import NodeId, service_of
from gary.spec import Mode, Mount, MountType, NewDirectory, Service, Spec
from gary.spec.data import belongs_to_system, host_sources, lies_in
from gary.spec.limits import CREATE_HOST_PATH


@dataclass(frozen=True, slots=True)
class _Survey:
    """One path on the hosts that may run its ``services``. ``unsure``: why the others have not said."""

    path: str
    services: Sequence[Service]
    having: Sequence[NodeId]
    lacking: Sequence[NodeId]
    unsure: Sequence[str]

    @property
    def mounts(self) -> list[Mount]:
        return [one for service in self.services for one in service.mounts if one.source == self.path]

    @property
    def users(self) -> str:
        return listed([service.name for service in self.services])


def host_paths_to_search(state: State, spec: Spec, *, is_dry_run: bool) -> list[Mount]:
    """A mount for each path that ``with_new_directories`` has to know about. One that works needs no search."""
    paths = _mounted(spec.services)
    if not is_dry_run and not state.is_failing:
        paths -= _mounted(state.services.values()) - _unused(state)
    return [Mount(MountType.BIND, path, path) for path in sorted(paths)]


def with_new_directories(
    state: State, spec: Spec, found: Found, hosts: Hosts, plan: Seeding, *, is_dry_run: bool
) -> Spec:
    """What to deploy for ``spec``, whose ``new_directories`` are those that Compose would create."""
    asked = {one.path for one in spec.new_directories}
    earlier, new = known_paths(state) - _unused(state), list[NewDirectory]()
    for mount in host_paths_to_search(state, spec, is_dry_run=is_dry_run):
        seen = _survey(mount.source, spec, found, hosts)
        is_old = seen.path in found.used or any(lies_in(one, seen.path) for one in earlier)
        if seen.having and not (_missed_on(state, seen) if is_old else seen.lacking):
            plan.notes += [f"{seen.path} is on {hosts.named(seen.having)}, and is used as it is there"] * is_dry_run
        elif all(CREATE_HOST_PATH in one.flags for one in seen.mounts):
            plan.notes.append(f"{seen.path} is created wherever it is missing, because of create_host_path: true")
        elif obstacle := _obstacle(seen, hosts, is_old=is_old, is_asked=seen.path in asked):
            _tell_of_obstacle(state, seen, obstacle, hosts, plan)
            new += [] if is_old or seen.having else [NewDirectory(seen.path)]
        elif seen.lacking:
            _tell_of_creation(seen, spec, plan)
            is_global = any(service.mode is Mode.GLOBAL for service in seen.services)
            new.append(NewDirectory(seen.path, may_create=True, nodes=tuple(seen.lacking) if is_global else ()))
        else:  # No host may run it yet.
            new.append(NewDirectory(seen.path))
    return replace(spec, new_directories=tuple(new))


def _mounted(services: Iterable[Service]) -> set[str]:
    return {source for service in services for source in host_sources(service)}


def _unused(state: State) -> set[str]:
    """The paths that an earlier deploy has introduced, and with which nothing has run since."""
    new = () if state.spec is None else without_used_directories(state, state.spec).new_directories
    return {one.path for one in new}


def _survey(path: str, spec: Spec, found: Found, hosts: Hosts) -> _Survey:
    services = [service for service in spec.services if path in host_sources(service)]

    def is_eligible(node: NodeId) -> bool:
        room = hosts.rooms.get(node) or hosts.other_rooms.get(node)
        return room is None or any(suits(service, room, is_kept=True) for service in services)

    def silence(node: NodeId) -> str:
        if node in hosts.away:
            return "is away"
        return "did not answer" if node in found.silent else "cannot look there"

    nodes = sorted(filter(is_eligible, {*hosts.rooms, *hosts.other_rooms, *hosts.away}))
    having = [node for node in nodes if node in found.imprints.get(path, ())]
    lacking = [node for node in nodes if node in found.lacking.get(path, ())]
    said = {*having, *lacking}
    unsure = sorted(f"{hosts.name(node)} {silence(node)}" for node in nodes if node not in said)
    return _Survey(path, services, having, lacking, unsure)


def _missed_on(state: State, seen: _Survey) -> bool:
    """Whether a host lacks the path on which a slot needs it."""
    names = {service.name for service in seen.services}
    promises = (promise for slot, some in state.standing.items() if service_of(slot) in names for promise in some)
    return any(promise.node in seen.lacking for promise in promises)


def _obstacle(seen: _Survey, hosts: Hosts, *, is_old: bool, is_asked: bool) -> str:
    """Why the path is not created, and what to do; empty: nothing is against it."""
    if any(seen.path in service.same_everywhere for service in seen.services):
        return "it is under same_everywhere; mount the shared storage there"
    if all(map(belongs_to_system, seen.mounts)):
        return "the host's system has to provide it; check the path, or choose other hosts with a constraint"
    if is_old:
        return (
            "an earlier deploy has mounted it, and an empty directory would hide that data are missing; "
            "restore them, or create the directory yourself to start empty"
        )
    if seen.having:
        return (
            f"it is on {hosts.named(seen.having)}, and may hold data there; "
            f"keep {seen.users} there with a constraint, or create it on the other hosts yourself"
        )
    if not is_asked:
        return "Compose would not either; create it yourself, or mount it with the short syntax, SOURCE:TARGET"
    if seen.unsure:
        return (
            f"{listed(seen.unsure)}, and may have data in it; "
            "deploy again when all hosts can tell, exclude them with a constraint, or create it yourself"
        )
    return ""


def _tell_of_obstacle(state: State, seen: _Survey, obstacle: str, hosts: Hosts, plan: Seeding) -> None:
    if seen.lacking:
        missing = f"{seen.path} is missing on {hosts.named(seen.lacking)}, so {seen.users} cannot start there"
        # A deploy that changes nothing shows its notes, but no warnings.
        told = plan.notes if seen.path in _mounted(state.services.values()) else plan.warnings
        told.append(f"{missing}. Gary does not create it: {obstacle}")
    elif seen.unsure:
        plan.notes.append(f"{seen.path} has to exist, and Gary cannot check that: {listed(seen.unsure)}")


def _tell_of_creation(seen: _Survey, spec: Spec, plan: Seeding) -> None:
    note = f"{seen.path} is on no host: Gary creates it, empty, for the first start of {seen.users}, and never again"
    written = (one.source for service in spec.services for one in service.mounts if not one.read_only)
    if not any(lies_in(one, seen.path) or lies_in(seen.path, one) for one in written if one):
        note += "; no service writes there, so put the files there yourself"
    plan.notes.append(note)
