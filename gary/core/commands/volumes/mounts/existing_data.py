"""Plan a deploy around the data that its application already has outside Gary, usually from Docker Compose. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import product
from posixpath import normpath
from typing import Final

from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.carry_over import is_plain_volume, only_read_volumes, services_with_new_data
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.commands.volumes.mounts.project_search import ProjectSearch
from gary.core.deployments.containers.take_over import anonymous_volumes
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import objection, requirement
from gary.core.deployments.volumes.data_places import assigned_node, stored_data, volume_nodes
from gary.core.deployments.volumes.home_nodes import group_of, home_of, slots_on_same_host
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.runtime.base import volume_name
from gary.runtime.other_containers import OtherContainer, is_instance
from gary.spec import Mount, MountType, Service, Spec
from gary.spec.files import shown_path
from gary.spec.host_data import EMPTY, host_path_of, is_anonymous, is_network_volume, written_data
from gary.text.shell_commands import shell_command

_IF_NO_DATA: Final = (
    "; if it only reads there, add ':ro'; if all hosts share the files, list the path in x-gary.same_everywhere"
)


def check_no_other_instance(
    state: State, spec: Spec, search: ProjectSearch, hosts: Hosts, taken_over: Container[str]
) -> None:
    """Raise ``CommandError`` if a service could begin to write to data that another instance of it is writing.

    ``taken_over``: the IDs of the containers that stop first.
    """
    for service in services_with_new_data(state, spec):
        for node, container in search.containers():
            if container.id in taken_over or not is_instance(container, spec.name, service):
                continue
            shared = container.shared_with(spec.name, written_data(service))
            # On another host, the same name or path is other data.
            if hosts.can_run((service,), node) or any(map(is_network_volume, shared)):
                raise _instance_error(spec.name, container, hosts.name(node), shared[0])


def _instance_error(application: str, container: OtherContainer, host: str, mount: Mount) -> CommandError:
    data = shown_path(mount.beside) if mount.beside else host_path_of(mount) or volume_name(application, mount)
    verb = "is writing" if container.is_running else "starts again after a reboot, and would write"
    message = f"cannot deploy {application}: the container {container.name} on {host} {verb} to {data}"
    sharing = f"if both may use it at once, list {mount.target} in the service's x-gary.exclude_data"
    if container.is_in_stack:
        remove = shell_command("docker stack rm {}", container.project)
        hint = f"first remove the Swarm stack, which keeps its volumes: {remove}"
    elif container.project:
        name = {"--name": container.project} if container.project != application else {}
        hint = f"to replace Compose's containers and keep their data, add: {shell_command('--take-over {}', name)}"
    elif container.deployment:
        hint = f"it belongs to another application of Gary, so give this one its own data; {sharing}"
    else:
        hint = f"first stop that container, and remove it or its restart policy; {sharing}"
    return CommandError(ErrorCode.REFUSED, message, hint.rstrip())


def place_at_existing_volumes(state: State, spec: Spec, search: ProjectSearch, hosts: Hosts, plan: MountPlan) -> None:
    """Add to ``plan`` the hosts that have the data of new volumes. Raises ``CommandError`` if that is ambiguous."""
    if hosts.have_homes:
        return  # ``data_choice`` has compared these volumes with the data of the earlier deploy.
    coming = replace(state, specs={Generation("", 0, "0"): spec}, groups=())
    known = {name for service in state.services.values() for name in _volumes(spec.name, service)}
    having: dict[str, list[NodeId]] = {}
    for node, volume in search.volumes():
        if not volume.is_empty and volume.name not in known and not state.data.locations.claims_to((volume.name,), "1"):
            having.setdefault(volume.name, []).append(node)
    for name in sorted((only_read_volumes(spec) - only_read_volumes(state.spec)) & having.keys()):
        if len(having[name]) == 1:  # Otherwise each host may have its own on purpose.
            plan.read_volumes[name] = having[name][0]
            plan.notes.append(f"the volume {name} exists only on {hosts.named(having[name])}, so its readers run there")
    for groups in replicas_by_services(coming):
        services = [coming.services[service_of(slot)] for slot in groups[0]]
        names = sorted({name for service in services for name in _volumes(spec.name, service)} & having.keys())
        if not names:
            continue
        used = _place(coming, groups, {name: having[name] for name in names}, hosts, plan)
        for name in names:
            _report_volume(spec.name, name, having[name], used, services[0], hosts, plan)


def place_at_existing_directories(
    state: State, spec: Spec, found: PathSearchResult, hosts: Hosts, plan: MountPlan
) -> None:
    """Do the same for new absolute paths. Hosts do not disclose their files, so those may always differ."""
    coming = replace(state, specs={Generation("", 0, "0"): spec}, groups=())
    known = {host_path_of(mount) for service in state.services.values() for mount in service.mounts} | found.used
    for groups in replicas_by_services(coming):
        services = [coming.services[service_of(slot)] for slot in groups[0]]
        absolute = {host_path_of(mount) for each in services for mount in written_data(each) if not mount.beside}
        having = {
            path: [node for node, imprint in found.imprints.get(path, {}).items() if imprint != EMPTY]
            for path in sorted(absolute - known - {""})
        }
        for group, path in product(groups, sorted(absolute & known)):
            _check_one_copy(state, services, group, path, hosts)
        if hosts.have_homes:
            continue
        # A container does not start where its path is missing, but it does on an empty directory.
        used = _place(coming, groups, having, hosts, plan, _IF_NO_DATA)
        used = used or {node for node in hosts.rooms if hosts.can_run(services, node)}
        for path in (path for path, others in having.items() if others and used.isdisjoint(others)):
            if not used.isdisjoint(found.imprints[path]):
                _check_may_run_elsewhere(spec.name, path, having[path], services[0], hosts)


def _place(
    coming: State,
    groups: Sequence[Sequence[Slot]],
    having: Mapping[str, Sequence[NodeId]],
    hosts: Hosts,
    plan: MountPlan,
    other_fix: str = "",
) -> set[NodeId]:
    """Give each host that has some of the data one of the free ``groups``, and return ``planned_nodes``.

    Raises ``CommandError`` if there are more such hosts than groups.
    """
    services = [coming.services[service_of(slot)] for slot in groups[0]]
    free = [group for group in groups if plan.homes.keys().isdisjoint(group) and not _is_placed(coming, group)]
    eligible = sorted({node for nodes in having.values() for node in nodes if hosts.can_run(services, node)})
    if free and len(eligible) > len(free):
        copies = sorted((hosts.name(node), name, node) for name, nodes in having.items() for node in nodes)
        places = "; ".join(f"{name} on {host}{hosts.details.get((name, node), '')}" for host, name, node in copies)
        message = f"cannot deploy {coming.name}: several hosts have data of {services[0].name}: {places}"
        hint = f"{_how_to_choose(services[0])}, which you can remove after that deploy"
        if all(hosts.details.get((name, node)) for _, name, node in copies if node in eligible):
            hint += ", or with --use-data HOST; the other data is kept"
        raise CommandError(ErrorCode.CONFLICT, message, hint + other_fix)
    for group, node in zip(free, eligible, strict=False):
        plan.homes |= {slot: node for slot in group if coming.data.has_data(slot)}
    return planned_nodes(coming, groups, plan)


def planned_nodes(state: State, groups: Sequence[Sequence[Slot]], plan: MountPlan) -> set[NodeId]:
    """Return the nodes to which the plan or their data already ties some of ``groups``."""
    nodes = {plan.homes.get(slot, "") for group in groups for slot in group}
    for slot in (slot for group in groups if _is_placed(state, group) for slot in group):
        nodes.update((home_of(state, slot), assigned_node(state, slot) or ""), volume_nodes(state, slot))
        nodes.update(promise.node for promise in state.active_promises.get(slot, ()))
    return nodes - {""}


def _check_may_run_elsewhere(
    application: str, data: str, having: Sequence[NodeId], service: Service, hosts: Hosts
) -> None:
    cause = f"{data} has data on {hosts.named(having)}, but {why_apart([service], having, hosts)}"
    hosts.check_may_start_without(application, cause, "let it run there first; you can then use 'gary move'")


def _check_one_copy(state: State, services: Sequence[Service], group: Sequence[Slot], path: str, hosts: Hosts) -> None:
    """Raise if ``path`` becomes the shared data of slots that have so far written it on different hosts."""

    def has_own(slot: Slot) -> bool:
        before = state.service(slot) or Service("")
        return path in before.same_everywhere and any(m.source == path and not m.read_only for m in before.mounts)

    running = {promise.node for slot in filter(has_own, group) for promise in state.active_promises.get(slot, ())[:1]}
    if len(nodes := [node for node in running if hosts.can_run(services, node)]) > 1:
        message = f"cannot deploy {state.name}: its services have written {path} on {hosts.named(nodes)}"
        hint = f"{_how_to_choose(services[0])}; if all hosts share the files, list the path in x-gary.same_everywhere"
        raise CommandError(ErrorCode.CONFLICT, message, hint)


def _how_to_choose(service: Service) -> str:
    return f"choose one with the constraint 'node.hostname == HOST' in deploy.placement of {service.name}"


def _volumes(application: str, service: Service) -> set[str]:
    return {volume_name(application, mount) for mount in written_data(service) if is_plain_volume(mount)}


def replicas_by_services(state: State) -> Iterable[list[tuple[Slot, ...]]]:
    """Return, for each set of stateful services that run together, the groups of slots that share a host."""
    found: dict[frozenset[str], list[tuple[Slot, ...]]] = {}
    for first in dict.fromkeys(group_of(state, slot) for slot in state.current_replicas if state.data.has_data(slot)):
        group = (first, *slots_on_same_host(state, first))
        found.setdefault(frozenset(map(service_of, group)), []).append(group)
    return found.values()


def _is_placed(state: State, group: Sequence[Slot]) -> bool:
    """Whether the group already has data on a host. A service without data goes where its new volume is."""
    has_anonymous_data = any(p.has_anonymous_data for slot in group for p in state.by_slot.get(slot, ()))
    is_assigned = any(assigned_node(state, slot) is not None for slot in group)
    return (
        has_anonymous_data
        or is_assigned
        or any(slot in stored_data(state) or volume_nodes(state, slot) for slot in group)
    )


def why_apart(services: Sequence[Service], nodes: Iterable[NodeId], hosts: Hosts) -> str:
    """Say why ``services`` will not run on ``nodes``, which have their data."""
    for service, node in product(services, nodes):
        if (room := hosts.rooms.get(node)) and (reason := objection(requirement(service), room)):
            return f"{service.name} cannot run on {hosts.name(node)}: {reason}"
    return f"the constraints or other data of {services[0].name} keep it away"


def _report_volume(
    application: str,
    name: str,
    having: Sequence[NodeId],
    used: Container[NodeId],
    service: Service,
    hosts: Hosts,
    plan: MountPlan,
) -> None:
    if chosen := [node for node in having if node in used]:
        plan.notes.append(f"the volume {name} already exists on {hosts.named(chosen)} and will be used as is")
    else:
        _check_may_run_elsewhere(application, f"the volume {name}", having, service, hosts)
    if unused := [node for node in having if node not in used]:
        plan.notes.append(f"the volume {name} on {hosts.named(unused)} is kept and not used")


def report_unused_projects(spec: Spec, search: ProjectSearch, hosts: Hosts, plan: MountPlan) -> None:
    """Check that a first deploy gets the data that Compose has for it. Raises ``CommandError``.

    It is only a guess that a project with another name is this application, so that is a warning.
    """
    for node, container in search.containers():
        if not container.is_of(spec.name, (each.name for each in spec.services)) or container.is_in_stack:
            continue
        service = spec.service(container.service)
        assert service is not None
        if not (container.number and (targets := _targets_left_behind(spec.name, container, service))):
            continue
        cause = f"Compose's container {container.name} on {hosts.name(node)} has data at {listed(targets)}"
        # A take-over leaves the container stopped, and its data may have become Gary's.
        if hosts.have_homes and not container.is_running:
            remove = shell_command("gary remove {}", spec.name)
            plan.warnings.append(f"{cause}; if that is newer than Gary's, run '{remove}' and deploy with --take-over")
        else:
            hosts.check_may_start_without(spec.name, f"{cause}, which {service.name} would not get", "add --take-over")
    keys = {mount.source for service in spec.services for mount in written_data(service) if _is_prefixed(mount)}
    names = {f"{spec.name}_{key}" for key in keys}
    if not keys or hosts.have_homes or any(each.name in names and not each.is_empty for _, each in search.volumes()):
        return
    projects: dict[tuple[str, NodeId], set[str]] = {}
    for node, volume in search.volumes():
        if volume.project not in ("", spec.name) and not volume.is_empty:
            projects.setdefault((volume.project, node), set()).add(volume.key)
    plan.warnings += [
        f"{spec.name} starts with empty volumes, and the project {project} on {hosts.name(node)} has volumes with the "
        f"same names ({listed(sorted(keys))}); if that is this application, run "
        f"'{shell_command('gary remove {}', spec.name)}' and deploy with {shell_command('--name {}', project)}"
        for (project, node), found in sorted(projects.items())
        if keys <= found
    ]


def _is_prefixed(mount: Mount) -> bool:
    """Whether the name of the mount's volume begins with that of the application."""
    return mount.type is MountType.VOLUME and bool(mount.source) and not mount.external_name


def _targets_left_behind(application: str, container: OtherContainer, service: Service) -> list[str]:
    """Return where ``container`` has an anonymous volume, or another directory than the relative one of the file.

    Compose would give those to the service's next container, unless the file now has another mount there.
    """
    relative = {normpath(mount.target) for mount in written_data(service) if mount.beside}
    replaced = {normpath(mount.target) for mount in service.mounts if not is_anonymous(mount)}
    anonymous = anonymous_volumes(container).keys() - replaced
    return [
        each.target
        for each in container.mounts
        if each.is_writable and (each.target in anonymous or (each.target in relative and not each.volume))
        if not any(each.has_source_of(application, mount) for mount in service.mounts)
    ]


def report_unasked(spec: Spec, search: ProjectSearch, hosts: Hosts, plan: MountPlan) -> None:
    by_reason: dict[str, list[NodeId]] = {}
    for node, reason in search.unasked.items():
        if any(hosts.can_run((service,), node) for service in spec.services):
            by_reason.setdefault(reason, []).append(node)
    plan.warnings += [
        f"cannot check for existing volumes and containers of {spec.name} on {hosts.named(nodes)} ({reason})"
        for reason, nodes in sorted(by_reason.items())
    ]
