"""Gather all that the planner needs: what this node knows about the hosts, and one survey of them."""

from __future__ import annotations

from dataclasses import dataclass, field

from gary.core.commands.command import Command
from gary.core.commands.deploy.borrowed_data import OtherUsers, original_of, sought_users
from gary.core.commands.deploy.data_choice.copies import Findings
from gary.core.commands.deploy.data_choice.search import DataSearch, units_of
from gary.core.commands.deploy.new_data import is_under_compose
from gary.core.commands.deploy.plan import DeployPlan, max_rooms
from gary.core.commands.deployment_lookup import state_to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.survey import SALT_SIZE_BYTES, ask_hosts
from gary.core.commands.volumes.mounts.carry_over import has_new_data
from gary.core.commands.volumes.mounts.edit_search import search_edited
from gary.core.commands.volumes.mounts.edits import edited_mounts
from gary.core.commands.volumes.mounts.host_paths import host_paths_to_search
from gary.core.commands.volumes.mounts.hosts import Hosts
from gary.core.commands.volumes.mounts.initial_contents import relative_mounts_to_search
from gary.core.commands.volumes.mounts.path_search import PathSearchResult, paths_in, paths_question
from gary.core.commands.volumes.mounts.project_search import ProjectSearch, project_in, project_question
from gary.core.deployments.documents.state import State
from gary.core.volumes.data_users import read_uses, users_question
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, next_clock
from gary.spec import Mount, Spec
from gary.spec.replication_defaults import mentions_replication


@dataclass(frozen=True, slots=True)
class Survey:
    """The deployment's ``state`` after the survey, and the answers to each of its parts that was asked."""

    state: State
    hosts: Hosts
    users: OtherUsers
    paths: PathSearchResult = field(default_factory=PathSearchResult)
    project: ProjectSearch | None = None
    data: Findings | None = None


async def gather(here: CommandedNode, command: Command, state: State, given: Spec, plan: DeployPlan) -> Survey:
    """Survey the hosts for what is new in ``plan``, which follows from the user's spec ``given``.

    Raises ``CommandError`` if the deployment changes meanwhile, because the questions would then be others.
    """
    spec, take_over, cluster = plan.spec, plan.take_over, here.cluster
    id, salt = here.enrolment.id_of(spec.name), here.random_hex(SALT_SIZE_BYTES)
    hosts = known_hosts(here, command, id, state)
    if spec.drill:  # It uses only its own data, which stays on its host.
        return Survey(state, hosts, OtherUsers(id, "", state, hosts, {}, 0))

    asks_project = take_over is None and (has_new_data(state, given) or is_under_compose(here, command, state, spec))
    chooses = asks_project or (take_over is not None and state.spec is None)
    units = list(units_of(state, spec, hosts, PathSearchResult(), take_over)) if chooses else []
    judged = _paths_to_judge(state, spec)
    absolute = host_paths_to_search(state, spec, is_dry_run=command.has_flag("dry_run"))
    mounts = [*relative_mounts_to_search(state.spec, spec), *dict.fromkeys(absolute + judged)]
    # A key with the role deploy neither gets the data of another application nor learns of it.
    shared = {} if command.is_confined else sought_users(state, given)
    search = DataSearch(here, command, spec.name, salt)
    parts = {
        "project": asks_project and project_question(salt, given),
        "paths": mounts and paths_question(id, salt, spec, mounts, asks_shared=bool(judged)),
        "data": units and search.question(units),
        "users": shared and users_question(salt, shared),
    }
    questions = {name: question for name, question in parts.items() if question}
    asks_all = questions.keys() - {"users"} or any(shared.values())
    nodes = {*cluster.alive, here.node} if asks_all else set(state.holders).intersection(cluster.alive)

    replies = await ask_hosts(here, nodes, id, salt, questions) if questions else {}
    paths = paths_in(replies, spec, mounts) if mounts else PathSearchResult()
    units = list(units_of(state, spec, hosts, paths, take_over)) if units else []
    data = await search.findings(replies, units) if units else None
    if (edited := edited_mounts(state.spec, spec)) and id in here.deployments:
        paths.edited = await search_edited(here, here.deployments[id], edited)

    if (now := state_to_deploy(here, spec.name, None)).effective != state.effective:
        message = f"cannot deploy {spec.name}: the deployment changed while the hosts were checked for its data"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was deployed; try again")
    hosts, original = known_hosts(here, command, id, now), original_of(now) and here.enrolment.id_of(original_of(now))
    uses, clock = read_uses(replies.values(), list(shared)), next_clock(here.clock.wall_s(), now.clock)
    project = project_in(replies, hosts.away) if asks_project else None
    return Survey(now, hosts, OtherUsers(id, original, now, hosts, uses, clock), paths, project, data)


def known_hosts(here: CommandedNode, command: Command, id: DeploymentId, state: State) -> Hosts:
    cluster = here.cluster
    rooms = {node: room for node in cluster.alive if (room := cluster.room(node)) is not None}
    return Hosts(
        rooms,
        cluster.display_name,
        here.node,
        capacities=max_rooms(here, state),
        away=cluster.away(),
        other_rooms={node: cluster.room(node) for node in (*cluster.alive, *cluster.away()) if node not in rooms},
        client_node="" if command.operator else here.node,
        allows_new_data=command.has_flag("new_data"),
        owners=cluster.owners(id),
        retained=here.retained_data.of(id),
        stores=here.replicator.left_behind(id),
    )


def _paths_to_judge(state: State, spec: Spec) -> list[Mount]:
    """An agent without replicated data never loads that module."""
    if not any(map(mentions_replication, spec.services)):
        return []
    from gary.core.commands.volumes.mounts.coverage import paths_to_judge

    return paths_to_judge(state, spec)
