"""Plan ``gary deploy --take-over``, or refuse it. No IO."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from posixpath import normpath
from typing import NoReturn

from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.deploy.take_over_health import check_health
from gary.core.commands.deploy.take_over_plan import TakeOverPlan, is_data
from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.carry_over import only_read_volumes, with_mounts, with_sources
from gary.core.commands.volumes.mounts.existing_data import check_no_other_instance
from gary.core.commands.volumes.mounts.hosts import Hosts
from gary.core.commands.volumes.mounts.project_search import ProjectSearch
from gary.core.deployments.containers.take_over import anonymous_volumes, stop_order
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import after, per_node_max, refusal, requirement
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.runtime.base import volume_name
from gary.runtime.other_containers import OtherContainer, OtherMount
from gary.spec import Mode, Mount, MountType, RestartCondition, Service, Spec, has_home
from gary.spec.files import shown_path
from gary.spec.host_data import FILE, has_initial_contents, is_system_path, written_data
from gary.text.shell_commands import shell_command


def plan_take_over(state: State, before: DeployPlan, search: ProjectSearch, hosts: Hosts) -> DeployPlan:
    """Return the plan with Compose's directories and host, and with the take-over. Raises ``CommandError``.

    There is none if Gary already runs the application, so that a script can repeat its command.
    """
    spec, services = before.spec, {service.name: service for service in before.spec.services}
    found: dict[NodeId, list[OtherContainer]] = {}
    for node, container in search.containers():
        if container.is_of(spec.name, services):
            found.setdefault(node, []).append(container)
    if state.runs_under_gary:
        _check_nothing_runs(spec, found, hosts)
        return before.telling([f"Gary already runs {spec.name}, so there is nothing to take over"])
    node = _choose_host(spec, found, search, hosts)
    if any(container.is_in_stack for container in found[node]):
        hint = f"run '{shell_command('docker stack rm {}', spec.name)}', and then deploy without --take-over"
        refuse(spec, "it is a Swarm stack", hint)
    ordered = [container for step in stop_order(found[node], services) for container in step]
    replaced = _assign_slots(spec, node, found[node], hosts)
    check_health(spec, replaced)
    spec = _with_directories(spec, replaced)
    for slot, container in replaced.items():
        _check_same_data(spec, container, spec.service(service_of(slot)) or Service(""))
    directories = {mount.beside for each in spec.services for mount in _directories(each, replaced)}
    take_over = TakeOverPlan(node, hosts.name(node), ordered, replaced, _finished(spec, replaced), directories)
    plan = replace(before, spec=spec, take_over=take_over).telling(_leftovers(spec, take_over, search, hosts))
    check_no_other_instance(state, spec, search, hosts, {container.id for container in ordered})
    if state.spec is not None:
        return plan
    mounted = {mount.volume for container in replaced.values() for mount in container.mounts}
    return replace(
        plan,
        hostnames={**take_over.hostnames, **plan.hostnames},
        home_nodes={slot: node for slot in replaced if has_home(services[service_of(slot)])},
        read_volumes={name: node for name in only_read_volumes(spec) if name in mounted},
    )


def refuse(spec: Spec, cause: str, hint: str, code: ErrorCode = ErrorCode.REFUSED) -> NoReturn:
    raise CommandError(code, f"cannot take over {spec.name}: {cause}; nothing was changed", hint)


def _check_nothing_runs(spec: Spec, found: Mapping[NodeId, Sequence[OtherContainer]], hosts: Hosts) -> None:
    for node, containers in found.items():
        if names := sorted(container.name for container in containers if container.is_running):
            hint = (
                f"stop one of the two; '{shell_command('gary remove {}', spec.name)}' keeps its volumes and bind mounts"
            )
            cause = f"Gary has already deployed it, and Compose runs {listed(names)} on {hosts.name(node)}"
            refuse(spec, cause, hint, ErrorCode.CONFLICT)


def _choose_host(
    spec: Spec, found: Mapping[NodeId, Sequence[OtherContainer]], search: ProjectSearch, hosts: Hosts
) -> NodeId:
    """Return the host on which the project runs, or else the only one on which it is stopped."""
    if not found:
        _refuse_without_containers(spec, search, hosts)
    nodes = [node for node, containers in found.items() if any(each.is_running for each in containers)] or list(found)
    if len(nodes) > 1:
        stateful = [service for service in spec.services if written_data(service)] or spec.services
        suitable = [node for node in nodes if hosts.can_run(stateful, node)]
        if len(suitable) != 1:
            hint = f"choose one with the constraint 'node.hostname == HOST' in deploy.placement of {stateful[0].name}"
            refuse(spec, f"Compose has it on several hosts ({hosts.named(nodes)})", hint, ErrorCode.CONFLICT)
        return suitable[0]
    return nodes[0]


def _refuse_without_containers(spec: Spec, search: ProjectSearch, hosts: Hosts) -> NoReturn:
    declining = (node for node, report in search.found.items() if report.declines)
    unasked = {**search.unasked, **dict.fromkeys(declining, "it declines foreign-resources")}
    cause = "no host has containers of a Compose project with this name"
    if unasked:
        cause += f", but {listed(sorted(f'{hosts.name(n)} ({why})' for n, why in unasked.items()))} could not be asked"
    names = {service.name for service in spec.services}
    projects: dict[tuple[str, str], set[str]] = {}
    for node, container in search.containers():
        if container.project and container.service in names:
            projects.setdefault((container.project, hosts.name(node)), set()).add(container.service)
    hint = "after 'docker compose down', deploy without --take-over, which finds the volumes"
    if projects:
        project, host = max(sorted(projects), key=lambda key: len(projects[key]))
        similar = f"the project {project} on {host} has the services {listed(sorted(projects[project, host]))}"
        hint = f"{similar}; if that is this application, add {shell_command('--name {}', project)}"
    refuse(spec, cause, hint, ErrorCode.NOT_FOUND)


def _assign_slots(
    spec: Spec, node: NodeId, containers: Sequence[OtherContainer], hosts: Hosts
) -> dict[Slot, OtherContainer]:
    """Give each container's service a slot on its host. One without data can also start elsewhere."""
    if (room := hosts.rooms.get(node)) is None:
        refuse(spec, f"{hosts.name(node)} has not reported its resources yet", "try again", ErrorCode.UNAVAILABLE)
    room, replaced = replace(room, ports=frozenset()), {}
    for service in spec.services:
        own = (each for each in containers if each.service == service.name and each.number)
        slots = [f"{service.name}/{index + 1}" for index in range(min(service.replicas, len(containers)))]
        slots = [f"{service.name}/{node}"] if service.mode is Mode.GLOBAL else slots[: per_node_max(service) or None]
        for slot, container in zip(slots, sorted(own, key=lambda c: (not c.is_running, c.number)), strict=False):
            if (reason := refusal(requirement(service), room)) is None:
                replaced[slot], room = container, after(room, requirement(service))
            elif any(map(is_data, container.mounts)):
                hint = "let it run there first; you can then use 'gary move'"
                refuse(spec, f"{service.name} has its data on {room.name}, where it cannot run ({reason})", hint)
    if not replaced:
        refuse(spec, f"none of its services can run on {room.name}", "let them run there first")
    return replaced


def _finished(spec: Spec, replaced: Mapping[Slot, OtherContainer]) -> tuple[Slot, ...]:
    """Return the slots whose programs have finished, and whose restart policy lets them stay so.

    Servers exit with 0 too when ``docker compose stop`` ends them, and the engine soon forgets that. So in a project
    of which nothing runs, the exit code counts only for a job.
    """
    is_up = any(container.is_running for container in replaced.values())
    return tuple(
        slot
        for slot, container in replaced.items()
        if (service := spec.service(service_of(slot))) and container.has_succeeded
        if service.restart.condition is not RestartCondition.ANY and not service.schedule
        if is_up or container.has_exited_by_itself or is_job(spec, service)
    )


def _mount_at(container: OtherContainer, mount: Mount) -> OtherMount | None:
    return next((each for each in container.mounts if each.target == normpath(mount.target)), None)


def _directories(service: Service, replaced: Mapping[Slot, OtherContainer]) -> list[Mount]:
    """Return the service's writable relative mounts that the host has, except single files."""
    own = [container for slot, container in replaced.items() if service_of(slot) == service.name]
    return [
        mount
        for mount in service.mounts
        if has_initial_contents(service, mount) and not mount.imprint.startswith(FILE)
        if any(_mount_at(container, mount) for container in own)
    ]


def _with_directories(spec: Spec, replaced: Mapping[Slot, OtherContainer]) -> Spec:
    """Return ``spec`` with its writable relative mounts where Compose has them, wherever the user's checkout is.

    A directory of that checkout is at best an old copy of the data, so it is not uploaded.
    """
    paths = {
        mount.beside: found.path
        for slot, container in replaced.items()
        if (service := spec.service(service_of(slot)))
        for mount in service.mounts
        if has_initial_contents(service, mount) and (found := _mount_at(container, mount)) and found.path
    }
    on_host = {mount.beside for service in spec.services for mount in _directories(service, replaced)}

    def without_upload(service: Service, mount: Mount) -> Mount:
        is_on_host = mount.beside in on_host and has_initial_contents(service, mount)
        return replace(mount, payload=None, imprint="") if is_on_host else mount

    return with_mounts(with_sources(spec, paths), without_upload)


def _check_same_data(spec: Spec, container: OtherContainer, service: Service) -> None:
    """Raise unless the service gets every volume and directory that the container has, at the same path."""
    mounts = {normpath(mount.target): mount for mount in service.mounts}
    anonymous, secrets = anonymous_volumes(container), {normpath(file.target) for file in service.files}
    for found in container.mounts:
        mount = mounts.get(found.target)
        if mount is None:
            is_system = bool(found.path) and is_system_path(Mount(MountType.BIND, found.path, found.target))
            is_same = found.target in anonymous or found.target in secrets or is_system or not is_data(found)
        elif mount.type is MountType.VOLUME and not volume_name(spec.name, mount):
            is_same = found.target in anonymous
        else:
            is_uploaded = bool(mount.beside) and mount.read_only
            is_same = is_uploaded or found.has_source_of(spec.name, mount)
        if not is_same:
            written = "nothing" if mount is None else _shown(spec.name, mount)
            cause = f"{container.name} has {found.volume or found.path} at {found.target}, but the file has {written}"
            hint = "use the file and the variables that Compose ran with, and a copy of each path that is only read"
            refuse(spec, cause, hint, ErrorCode.CONFLICT)


def _shown(application: str, mount: Mount) -> str:
    if mount.type is MountType.BIND:
        return shown_path(mount.beside) if mount.beside else mount.source
    return volume_name(application, mount) or f"a new {mount.type}"


def _leftovers(spec: Spec, take_over: TakeOverPlan, search: ProjectSearch, hosts: Hosts) -> Iterator[str]:
    """Yield notes about the containers that no slot replaces. Raises ``CommandError``."""
    others = (each for each in search.found[take_over.node].containers if each not in take_over.containers)
    if names := sorted(each.name for each in others if each.project == spec.name and each.is_running):
        cause = f"the file has no service for {listed(names)}, which could no longer reach the other containers"
        refuse(spec, cause, "if it belongs to a profile, add --profile; otherwise stop it first")
    for each in take_over.containers:
        if each.number and each not in take_over.replaced.values() and anonymous_volumes(each):
            cause = f"no replica on {take_over.host} gets the anonymous volumes of {each.name}"
            service = spec.service(each.service) or Service("")
            if sum(service_of(slot) == service.name for slot in take_over.replaced) < service.replicas:
                hosts.check_may_start_without(spec.name, cause, f"let all replicas of {service.name} run on one host")
            yield f"{cause}; they are kept"
