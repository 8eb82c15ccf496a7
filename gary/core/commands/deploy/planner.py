"""The planner: decides where a deploy's services get their data, or refuses the deploy. No IO."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from gary.core.commands.command import Command
from gary.core.commands.deploy.data_choice.choice import Choice
from gary.core.commands.deploy.data_choice.search import choose_data, units_of
from gary.core.commands.deploy.database_check import check_uploads_arrive
from gary.core.commands.deploy.gathering import Survey
from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.volumes.mounts import existing_data
from gary.core.commands.volumes.mounts.carry_over import has_new_data
from gary.core.commands.volumes.mounts.edits import edited_mounts
from gary.core.commands.volumes.mounts.existing_paths import place_at_existing_paths
from gary.core.commands.volumes.mounts.host_paths import with_new_directories
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.initial_contents import (
    absent_paths,
    plan_initial_contents,
    relative_mounts_to_search,
)
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec
from gary.spec.files import shown_path
from gary.spec.host_data import FILE, TREE
from gary.spec.replication_defaults import mentions_replication


def plan_data(command: Command, given: Spec, before: DeployPlan, survey: Survey) -> DeployPlan:
    """Complete ``before``, which follows from the user's spec ``given``, with ``survey``. Raises ``CommandError``.

    Each step keeps the hosts that the earlier ones have chosen.
    """
    state, hosts, users, spec, take_over = survey.state, survey.hosts, survey.users, before.spec, before.take_over
    plan = MountPlan(dict(before.home_nodes), dict(before.read_volumes))

    # Who else uses the data: other applications, and containers outside Gary.
    users.check_apart_from_original(given)
    loans = [] if take_over else list(users.plan_loans(given, plan, ""))
    if command["use_data"] and not has_new_data(state, given):
        plan.notes.append("--use-data has no effect, because this deploy adds no volume or path")
    if survey.project is not None:
        existing_data.check_no_other_instance(state, given, survey.project, hosts, ())
        existing_data.report_unasked(given, survey.project, hosts, plan)
        if state.spec is None and not command.is_confined:
            existing_data.report_unused_projects(given, survey.project, hosts, plan)
    state = with_locations(state, loans)

    # Which copy is meant, if earlier deploys have left data or the user has chosen.
    choice = Choice(survey.paths)
    if survey.data is not None and (units := list(units_of(state, spec, hosts, survey.paths, take_over))):
        choice = choose_data(state, spec, units, survey.data, survey.paths, hosts, command, plan)
    # The services get Compose's directories, not those of an earlier deploy.
    paths = replace(choice.paths, former={}) if take_over else choice.paths
    state, hosts = with_locations(state, plan.locations), replace(hosts, details=choice.details)

    spec, waiting, notes, warnings = _replicated(state, spec, hosts, paths)

    # The remaining slots go to the hosts that have their volumes, uploads and directories.
    if survey.project is not None:
        existing_data.place_at_existing_volumes(state, spec, survey.project, hosts, plan)
    spec, edits = plan_initial_contents(state, spec, paths, hosts, plan, take_over.directories if take_over else ())
    check_uploads_arrive(state, spec, paths, hosts, plan)
    if not command.has_flag("dry_run"):
        _check_contents_included(state, before.spec, edits.needless)
    if survey.project is not None:
        existing_data.place_at_existing_directories(state, spec, paths, hosts, plan)
    place_at_existing_paths(state, spec, paths, hosts, plan)
    spec = with_new_directories(state, spec, paths, hosts, plan, is_dry_run=command.has_flag("dry_run"))
    plan.locations += users.plan_loans(spec, plan, take_over.node) if take_over else loans
    users.plan_lending(spec, plan)

    uploads = {"seeds_needless": sorted(edits.needless), "kept_mounts": edits.kept, "updated_mounts": edits.updated}
    return replace(
        before.telling([*plan.notes, *notes], [*plan.warnings, *warnings]),
        spec=spec,
        home_nodes=plan.homes,
        read_volumes=plan.read_volumes,
        locations=plan.locations,
        choice=choice,
        waiting=waiting,
        uploads={**before.uploads, **uploads, "absent_paths": absent_paths(state, spec, paths)},
    )


def _replicated(
    state: State, spec: Spec, hosts: Hosts, paths: PathSearchResult
) -> tuple[Spec, Collection[str], list[str], list[str]]:
    """Return ``spec`` with its coverage and groups, the services that wait for their host, notes and warnings.

    An agent without replicated data never loads those modules.
    """
    if not any(map(mentions_replication, (*spec.services, *state.services.values()))):
        return spec, (), [], []
    from gary.core.commands.deploy.replicated_groups import plan_replication

    coverage, notes = plan_replication(state, spec, hosts, paths)
    return coverage.spec, coverage.waiting, notes, coverage.warnings


def _check_contents_included(state: State, spec: Spec, needless: Collection[str]) -> None:
    """Raise ``CommandError`` if a bind mount has content on the user's machine that the deploy does not include."""
    for mount in (*relative_mounts_to_search(state.spec, spec), *edited_mounts(state.spec, spec)):
        if mount.payload is None and mount.imprint.startswith((FILE, TREE)) and mount.beside not in needless:
            message = f"invalid spec: missing the contents of the bind mount {shown_path(mount.beside)}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "run 'gary deploy' again to upload the contents")
