"""Decides whether a deploy creates missing absolute bind mount paths on hosts, and explains why not. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.data_mounts import is_replicated_path
from gary.core.deployments.volumes.missing_mount_directories import (
    excluded_directories,
    known_paths,
    without_used_directories,
)
from gary.model.identity import Generation, NodeId, service_of
from gary.spec import Mode, Mount, MountType, NewDirectory, Service, Spec
from gary.spec.host_data import belongs_to_system, host_sources
from gary.spec.limits import CREATE_HOST_PATH
from gary.spec.path_index import PathIndex


@dataclass(frozen=True, slots=True)
class _PathPresence:
    """Which of the hosts that can run ``services`` have the bind mount ``path``, and which lack it.

    ``unsure`` has an explanation for each host that did not report.
    """

    path: str
    services: Sequence[Service]
    having: Sequence[NodeId]
    lacking: Sequence[NodeId]
    unsure: Sequence[str]

    @property
    def mounts(self) -> list[Mount]:
        return [mount for service in self.services for mount in service.mounts if mount.source == self.path]

    @property
    def is_excluded(self) -> bool:
        """Whether every service excludes the path from its data, so that each host creates it."""
        return all(self.path in excluded_directories(service) for service in self.services)

    @property
    def users(self) -> str:
        return listed([service.name for service in self.services])


def host_paths_to_search(state: State, spec: Spec, *, is_dry_run: bool) -> list[Mount]:
    """Return a mount for each absolute path that must be looked up on the hosts before ``with_new_directories``.

    A path that the deployment already uses is skipped, unless this is a dry run or the deployment is failing. So is
    a path in replicated data, which hosts do not have.
    """
    paths = {path for path in _mounted(spec.services) if not is_replicated_path(state, path)}
    if not is_dry_run and not state.is_failing:
        paths -= _mounted(state.services.values()) - _unused(state)
    return [Mount(MountType.BIND, path, path) for path in sorted(paths)]


def with_new_directories(
    state: State, spec: Spec, found: PathSearchResult, hosts: Hosts, plan: MountPlan, *, is_dry_run: bool
) -> Spec:
    """Return ``spec`` with the host directories that Gary may create, and add notes and warnings to ``plan``.

    On input, ``spec.new_directories`` lists the directories that Docker Compose would create.
    """
    asked = {directory.path for directory in spec.new_directories}
    earlier, new = PathIndex(set(known_paths(state)) - _unused(state)), list[NewDirectory]()
    written = PathIndex(m.source for service in spec.services for m in service.mounts if m.source and not m.read_only)
    coming = State(specs={Generation("", 0, "0"): spec})
    for mount in host_paths_to_search(state, spec, is_dry_run=is_dry_run):
        presence = _presence(mount.source, spec, found, hosts)
        is_old = presence.path in found.used or bool(earlier.inside(presence.path))
        if presence.having and not (_is_missing_where_needed(state, presence) if is_old else presence.lacking):
            plan.notes += [
                f"{presence.path} exists on {hosts.named(presence.having)} and will be used as is"
            ] * is_dry_run
        elif all(CREATE_HOST_PATH in bind.flags for bind in presence.mounts):
            plan.notes.append(f"{presence.path} will be created on any host that lacks it (create_host_path: true)")
        elif presence.is_excluded:
            plan.notes.append(f"{presence.path} will be created on any host that lacks it, because it is excluded")
        elif presence.having and not is_old and is_replicated_path(coming, presence.path):
            plan.notes.append(f"{presence.path} exists on {hosts.named(presence.having)}; other hosts use a copy")
        elif presence.having and not is_old and all(each.mode is Mode.REPLICATED for each in presence.services):
            having = hosts.named(presence.having)
            plan.notes.append(
                f"{presence.path} exists on {having} and may contain data, so {presence.users} runs there"
            )
        elif obstacle := _obstacle(presence, hosts, is_old=is_old, is_asked=presence.path in asked):
            _report_obstacle(state, presence, obstacle, hosts, plan)
            new += [] if is_old or presence.having else [NewDirectory(presence.path)]
        elif presence.lacking:
            _report_creation(presence, written, plan)
            is_global = any(service.mode is Mode.GLOBAL for service in presence.services)
            new.append(NewDirectory(presence.path, may_create=True, nodes=tuple(presence.lacking) if is_global else ()))
        else:  # No host can run the service yet.
            new.append(NewDirectory(presence.path))
    return replace(spec, new_directories=tuple(new))


def _mounted(services: Iterable[Service]) -> set[str]:
    return {source for service in services for source in host_sources(service)}


def _unused(state: State) -> set[str]:
    """Return the host paths that an earlier deploy added, but that no container has used yet."""
    new = () if state.spec is None else without_used_directories(state, state.spec).new_directories
    return {directory.path for directory in new}


def _presence(path: str, spec: Spec, found: PathSearchResult, hosts: Hosts) -> _PathPresence:
    services = [service for service in spec.services if path in host_sources(service)]

    def is_eligible(node: NodeId) -> bool:
        room = hosts.rooms.get(node) or hosts.other_rooms.get(node)
        return room is None or any(is_suitable(service, room, is_running_there=True) for service in services)

    def silence(node: NodeId) -> str:
        if node in hosts.away:
            return "is unreachable"
        return "did not respond" if node in found.silent else "cannot check the path"

    nodes = sorted(filter(is_eligible, {*hosts.rooms, *hosts.other_rooms, *hosts.away}))
    having = [node for node in nodes if node in found.imprints.get(path, ())]
    lacking = [node for node in nodes if node in found.lacking.get(path, ())]
    reported = {*having, *lacking}
    unsure = sorted(f"{hosts.name(node)} {silence(node)}" for node in nodes if node not in reported)
    return _PathPresence(path, services, having, lacking, unsure)


def _is_missing_where_needed(state: State, presence: _PathPresence) -> bool:
    """Whether the path is missing on a host to which a replica that mounts it is assigned."""
    names = {service.name for service in presence.services}
    promises = (
        promise for slot, active in state.active_promises.items() if service_of(slot) in names for promise in active
    )
    return any(promise.node in presence.lacking for promise in promises)


def _obstacle(presence: _PathPresence, hosts: Hosts, *, is_old: bool, is_asked: bool) -> str:
    """Return why Gary will not create a missing host path and how to fix that, or an empty string if it can."""
    if any(presence.path in service.same_everywhere for service in presence.services):
        return "the path is listed under same_everywhere; mount the shared storage at that path"
    if all(map(belongs_to_system, presence.mounts)):
        return "it is a system path that the host must provide; check the path, or select other hosts with a constraint"
    if is_old:
        return (
            "an earlier deploy mounted the path, and an empty directory would hide that data is missing; restore the "
            "data, or create the directory yourself to start empty"
        )
    if presence.having:
        return (
            f"the path exists on {hosts.named(presence.having)} and may contain data; add a constraint to run "
            f"{presence.users} there, or create the path on the other hosts yourself"
        )
    if not is_asked:
        return "Docker Compose would not create it either; create it yourself, or use the short syntax SOURCE:TARGET"
    if presence.unsure:
        return (
            f"{listed(presence.unsure)}, and may have data at that path; deploy again when all hosts can be checked, "
            "exclude those hosts with a constraint, or create the path yourself"
        )
    return ""


def _report_obstacle(state: State, presence: _PathPresence, obstacle: str, hosts: Hosts, plan: MountPlan) -> None:
    if presence.lacking:
        missing = (
            f"{presence.path} is missing on {hosts.named(presence.lacking)}, so {presence.users} cannot start there"
        )
        # A deploy that changes nothing shows notes but not warnings.
        messages = plan.notes if presence.path in _mounted(state.services.values()) else plan.warnings
        messages.append(f"{missing}. Gary will not create the path: {obstacle}")
    elif presence.unsure:
        plan.notes.append(
            f"{presence.path} must exist on the host, but Gary cannot verify that: {listed(presence.unsure)}"
        )


def _report_creation(presence: _PathPresence, written: PathIndex, plan: MountPlan) -> None:
    note = (
        f"{presence.path} does not exist on any host: Gary will create an empty directory, only for the first start "
        f"of {presence.users}"
    )
    if not written.overlaps(presence.path):
        note += "; no service writes to the directory, so add the files yourself"
    plan.notes.append(note)
