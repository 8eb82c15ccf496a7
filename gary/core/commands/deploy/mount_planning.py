"""Plan where a deploy's volumes and bind mounts get their data, and search the hosts for it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy import restored_specs
from gary.core.commands.deploy import warnings as deploy_warnings
from gary.core.commands.deploy.database_check import check_uploads_arrive
from gary.core.commands.deploy.earlier_specs import (
    check_name_available,
    with_carried_over,
)
from gary.core.commands.deployment_lookup import still_to_deploy, to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.application_directory import with_planned_sources
from gary.core.commands.volumes.mounts.carry_over import (
    newly_read_data,
    services_with_new_data,
    with_host_paths,
    without_empty_checkouts,
    writable_relative_mounts,
)
from gary.core.commands.volumes.mounts.edits import edited_mounts
from gary.core.commands.volumes.mounts.host_paths import host_paths_to_search, with_new_directories
from gary.core.commands.volumes.mounts.initial_contents import (
    Hosts,
    MountPlan,
    absent_paths,
    plan_initial_contents,
    relative_mounts_to_search,
    report_host_paths,
)
from gary.core.commands.volumes.mounts.path_search import PathSearchResult, search_paths
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.borrowed_data import named_data
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.core.deployments.volumes.data_places import with_retained
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId
from gary.spec import Mount, Spec
from gary.spec.files import shown_path
from gary.spec.host_data import FILE, TREE
from gary.spec.replication_defaults import mentions_replication

if TYPE_CHECKING:
    from gary.core.commands.deploy.take_over_plan import TakeOverPlan
    from gary.core.commands.volumes.mounts.project_search import ProjectSearch


async def plan_data(
    here: CommandedNode, spec: Spec, granted: Deployment | None, command: Command
) -> tuple[Spec, MountPlan, TakeOverPlan | None]:
    """Plan the mounts, first those of data that other applications use too."""
    id, deployment, seeding = here.enrolment.id_of(spec.name), still_to_deploy(here, spec.name, granted), MountPlan()
    if spec.drill:  # It uses only its own data, which stays on its host.
        spec = await plan_mounts(here, spec, deployment, command, seeding, None, found=PathSearchResult())
        return spec, replace(seeding, notes=[], warnings=[]), None
    # A key with the role deploy neither gets the data of another application nor learns of it.
    if command.is_confined or not named_data(spec):
        return await _plan_own_data(here, spec, granted, command, seeding)
    from gary.core.commands.deploy.borrowed_data import search_users

    state = State() if deployment is None else deployment.state
    users = await search_users(here, state, spec, _hosts(here, id, command))
    if not command.has_flag("take_over") or state.runs_under_gary:
        users.plan_loans(spec, seeding, "")
    spec, seeding, take_over = await _plan_own_data(here, spec, granted, command, seeding)
    if take_over is not None:
        users.plan_loans(spec, seeding, take_over.node)
    seeding.locations += seeding.loans
    users.plan_lending(spec, seeding)
    return spec, seeding, take_over


async def _plan_own_data(
    here: CommandedNode, spec: Spec, granted: Deployment | None, command: Command, seeding: MountPlan
) -> tuple[Spec, MountPlan, TakeOverPlan | None]:
    """If there is new data, first search the hosts for what the application has outside Gary."""
    id, deployment = here.enrolment.id_of(spec.name), still_to_deploy(here, spec.name, granted)
    take_over, state = None, State() if deployment is None else deployment.state
    has_new_data = services_with_new_data(state, spec) or any(newly_read_data(state, spec, s) for s in spec.services)
    if command["use_data"] and not has_new_data:
        seeding.notes.append("--use-data has no effect, because this deploy adds no volume or path")
    # The file does not show an image's volumes, and a search here would delay every stateless application.
    others = (here.engines.other_writers or ()) if deployment is None else ()
    is_under_compose = command.has_flag("under_compose") or any(each.project == spec.name for each in others)
    if not (has_new_data or is_under_compose or command.has_flag("take_over")):
        return await plan_mounts(here, spec, deployment, command, seeding, None), seeding, None
    from gary.core.commands.volumes.mounts import existing_data, project_search

    search = await project_search.search_project(here, id, spec)
    deployment, hosts = still_to_deploy(here, spec.name, granted), _hosts(here, id, command)
    state = State() if deployment is None else deployment.state
    if command.has_flag("take_over"):
        from gary.core.commands.deploy.take_over_plan import plan_take_over

        spec, take_over = plan_take_over(state, spec, search, hosts, seeding)
    stopping = {container.id for container in take_over.containers} if take_over else ()
    existing_data.check_no_other_instance(state, spec, search, hosts, stopping)
    if take_over is not None:
        if deployment is None:
            from gary.core.commands.deploy.left_files import with_left_files
            from gary.core.commands.networks.name_check import check_take_over

            await check_take_over(here, command, spec, take_over.node)
            take_over = await with_left_files(here, spec, take_over)
            deployment = still_to_deploy(here, spec.name, granted)
        return await plan_mounts(here, spec, deployment, command, seeding, None, take_over), seeding, take_over
    existing_data.report_unasked(spec, search, hosts, seeding)
    if deployment is None and not command.is_confined:
        existing_data.report_unused_projects(spec, search, hosts, seeding)
    return await plan_mounts(here, spec, deployment, command, seeding, search), seeding, None


async def plan_mounts(
    here: CommandedNode,
    given: Spec,
    deployment: Deployment | None,
    command: Command,
    seeding: MountPlan,
    search: ProjectSearch | None,
    take_over: TakeOverPlan | None = None,
    found: PathSearchResult | None = None,
) -> Spec:
    """Return the spec with its bind mounts as planned, and add to ``seeding``. ``search`` has the hosts' volumes.

    ``found`` is what the hosts have at the mounted paths. If it is None and those paths or any new data matter, the
    hosts are searched, and the plan is made again from the state after that.
    """
    id, spec = here.enrolment.id_of(given.name), given
    state = with_locations(State() if deployment is None else deployment.state, seeding.loans)
    spec = restored_specs.with_unfinished_restore(state, spec)
    spec = with_planned_sources(here, command, state, without_empty_checkouts(state, spec))
    if deployment is not None:
        check_name_available(deployment, spec, command)
        spec = with_host_paths(state, spec, partial(with_carried_over, here, state))
    is_dry_run = command.has_flag("dry_run")
    absolute = host_paths_to_search(state, spec, is_dry_run=is_dry_run)
    judged = _paths_to_judge(state, spec)
    mounts = [*relative_mounts_to_search(state.spec, spec), *dict.fromkeys(absolute + judged)]
    chooses = search is not None or (take_over is not None and deployment is None)
    edited = edited_mounts(state.spec, spec)
    if found is None and (mounts or chooses or edited):
        _check_contents_included(mounts, command)
        found, nodes = PathSearchResult(), _nodes_to_search(here, state, mounts)
        if mounts:
            found = await search_paths(here, id, spec, mounts, nodes, asks_shared=bool(judged))
        if edited and deployment is not None:
            from gary.core.commands.volumes.mounts.edit_search import search_edited

            found.edited = await search_edited(here, deployment, edited)
        if chooses:
            from gary.core.commands.deploy.data_choice.search import choose_data

            await choose_data(here, command, state, spec, _hosts(here, id, command), found, take_over, seeding)
        deployment = to_deploy(here, spec.name)
        if state.effective != (None if deployment is None else deployment.state.effective):
            message = f"cannot deploy {spec.name}: the deployment changed while the hosts were checked for its data"
            raise CommandError(ErrorCode.CONFLICT, message, "nothing was deployed; try again")
        if take_over is not None:  # The services get Compose's directories, not those of an earlier deploy.
            found.former.clear()
        return await plan_mounts(here, given, deployment, command, seeding, search, take_over, found)
    state = with_locations(state, seeding.locations)
    spec, waiting, warnings = _covered(here, state, spec, found or PathSearchResult(), command)
    spec, notes = _grouped(here, state, spec, found or PathSearchResult(), waiting)
    if search is not None:
        from gary.core.commands.volumes.mounts.existing_data import place_at_existing_volumes

        place_at_existing_volumes(state, spec, search, _hosts(here, id, command), seeding)
    if writable_relative_mounts(spec):
        spec = plan_initial_contents(state, spec, found or PathSearchResult(), _hosts(here, id, command), seeding)
        check_uploads_arrive(state, spec, found or PathSearchResult(), _hosts(here, id, command), seeding)
        _check_contents_included([mount for mount in edited if mount.beside not in seeding.needless], command)
    if search is not None and found is not None:
        from gary.core.commands.volumes.mounts.existing_data import place_at_existing_directories

        place_at_existing_directories(state, spec, found, _hosts(here, id, command), seeding)
    if judged and found is not None:
        from gary.core.commands.volumes.mounts.existing_paths import place_at_existing_paths

        place_at_existing_paths(state, spec, found, _hosts(here, id, command), seeding)
    if absolute and found is not None:
        hosts = _hosts(here, id, command)
        spec = with_new_directories(state, spec, found, hosts, seeding, is_dry_run=is_dry_run)
        seeding.absent_paths = absent_paths(state, spec, found)
    else:
        spec = replace(spec, new_directories=())
    report_host_paths(state, given, spec, seeding)
    bound = deploy_warnings.anonymous_volume_warnings(
        with_retained(state, here.retained_data.of(id), here.node), spec, seeding.adopted
    )
    seeding.waiting, seeding.warnings = waiting.union(bound), [*seeding.warnings, *warnings, *bound.values()]
    seeding.notes += notes
    return spec


def _covered(
    here: CommandedNode, state: State, spec: Spec, found: PathSearchResult, command: Command
) -> tuple[Spec, set[str], list[str]]:
    """Return the fields of the deploy's ``Coverage``. An agent without replicated data never loads that module."""
    if not any(map(mentions_replication, (*spec.services, *state.services.values()))):
        return spec, set(), []
    from gary.core.commands.volumes.mounts.coverage import plan_coverage
    from gary.core.commands.volumes.mounts.path_owners import PathOwners

    plan = plan_coverage(state, spec, PathOwners(found, (*here.cluster.alive, *here.cluster.away())))
    return plan.spec, plan.waiting, plan.warnings


def _grouped(
    here: CommandedNode, state: State, spec: Spec, found: PathSearchResult, waiting: set[str]
) -> tuple[Spec, list[str]]:
    """Return ``spec`` with its replicated groups, and notes about them."""
    if not any(service.replicate for service in spec.services):
        return spec, []
    from gary.core.commands.deploy.replicated_groups import Surroundings, plan_groups

    cluster, id = here.cluster, here.enrolment.id_of(spec.name)
    retained = here.retained_data.of(id)
    may_join = bool(retained) or len(cluster.owners(id)) < 2
    around = Surroundings(may_join, max_rooms(here, state), found, waiting, here.replicator.left_behind(id))
    return plan_groups(with_retained(state, retained, here.node), spec, around)


def _nodes_to_search(here: CommandedNode, state: State, mounts: Sequence[Mount]) -> list[NodeId]:
    """Return the other live nodes to search for the host paths of ``mounts``.

    A path that is new to the deployment could be on any host. For known paths, only its members are searched.
    """
    cluster, known = here.cluster, writable_relative_mounts(state.spec)
    nodes = state.holders if all(mount.beside in known for mount in mounts) else sorted(cluster.alive)
    return [node for node in nodes if node != here.node and node in cluster.alive]


def _hosts(here: CommandedNode, id: DeploymentId, command: Command) -> Hosts:
    cluster = here.cluster
    rooms = {node: room for node in cluster.alive if (room := cluster.room(node)) is not None}
    have_homes = bool(cluster.owners(id) or here.retained_data.of(id))
    others = {node: cluster.room(node) for node in (*cluster.alive, *cluster.away()) if node not in rooms}
    client_node = "" if command.operator else here.node
    allows_new_data = command.has_flag("new_data")
    return Hosts(rooms, cluster.display_name, cluster.away(), client_node, have_homes, others, allows_new_data)


def max_rooms(here: CommandedNode, state: State | None) -> list[AvailableResources]:
    """Return the capacity of each live node. What the deployment uses, according to ``state``, counts as free."""
    cluster, rooms = here.cluster, []
    for node in sorted(cluster.alive):
        if (profile := cluster.profile(node)) is not None:
            kept = () if state is None else map(state.versions.promised, state.promises_of(node))
            rooms.append(deploy_warnings.max_free_capacity(profile, filter(None, kept)))
    return rooms


def _paths_to_judge(state: State, spec: Spec) -> list[Mount]:
    if not any(map(mentions_replication, spec.services)):
        return []
    from gary.core.commands.volumes.mounts.coverage import paths_to_judge

    return paths_to_judge(state, spec)


def _check_contents_included(mounts: Sequence[Mount], command: Command) -> None:
    """Raise ``CommandError`` if a bind mount has content on the user's machine that the deploy does not include."""
    for mount in mounts:
        if mount.payload is None and mount.imprint.startswith((FILE, TREE)) and not command.has_flag("dry_run"):
            message = f"invalid spec: missing the contents of the bind mount {shown_path(mount.beside)}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "run 'gary deploy' again to upload the contents")
