"""Stores a spec as a deployment's first or next generation. Other nodes get it only after it is on disk."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.access.trust.credentials import Credential
from gary.core.commands.access.grants import parse_credential
from gary.core.commands.command import Command
from gary.core.commands.deploy import restored_specs
from gary.core.commands.deploy.disk_estimate import disk_notes
from gary.core.commands.deploy.earlier_specs import refusing_bad_specs
from gary.core.commands.deploy.given_spec import limited
from gary.core.commands.deploy.plan import DeployPlan, plan_change
from gary.core.commands.deploy.spec_checks import check_spec
from gary.core.commands.deployment_lookup import check_not_purging, to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled, wait_for_sync
from gary.core.commands.replies import status_json
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import add_generation, following
from gary.core.deployments.generations.history_records import DEPLOYS, SOME_SERVICES, Cause, Release
from gary.core.deployments.generations.overrides import describe, overrides_of
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.generations.registers import states
from gary.core.deployments.generations.releases import automatic_rollbacks
from gary.core.deployments.jobs.done_jobs import still_done
from gary.core.deployments.jobs.restored_jobs import split_done_jobs
from gary.core.deployments.scheduling.assignment import resilience
from gary.core.deployments.volumes.missing_mount_directories import without_used_directories
from gary.core.images.found_images import unresolved
from gary.core.tasks import TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, Generation, next_clock
from gary.protocol import operations as ops
from gary.spec import Spec, encode
from gary.spec.hooks import due_hooks
from gary.spec.restarts import MARK_SIZE_BYTES, restarted
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployDetails, DeployReply

DURABLE_WAIT_S = 20.0
MERGE_WAIT_S = 10.0
_POLL_S = 0.05
INSTANCE_SIZE_BYTES = 16
"""Large enough that an instance ID cannot be guessed, so knowing it proves access to the deployment's document."""


async def create(here: CommandedNode, plan: DeployPlan, command: Command) -> DeployReply:
    """Create a new deployment, with this node as its first member."""
    id, (spec, done_jobs) = here.enrolment.id_of(plan.spec.name), split_done_jobs(plan.spec)
    checked = await check_spec(here, command, None, spec, locations=plan.locations)
    to_deploy(here, spec.name)  # Raises if another node has created it meanwhile.
    planned = plan_change(here, command, id, None, checked, plan, {})
    if command.has_flag("dry_run"):
        return {**planned, "notes": planned["notes"] + await disk_notes(here, None, checked.spec)}
    # A key that has signed the command has a grant in the ledger, and must not get one that outlasts it.
    operator = parse_credential(command) if command.arguments.get("operator") and not command.operator else None
    document = first_document(here, id, checked, done_jobs, operator, plan, command)
    deployment, change = store_new(here, id, document)
    return await _when_decided(here, deployment, change, _stamped_until_pinned(planned, deployment.state), command)


def _stamped_until_pinned(answer: DeployReply, state: State) -> DeployReply:
    """A client that waits for the generation's number would take a later pin for another deploy."""
    return {**answer, "stamp": status_json.current_stamp(state)} if unresolved(state) else answer


def first_document(
    here: CommandedNode,
    id: DeploymentId,
    checked: CheckedSpec,
    done_jobs: tuple[str, ...],
    operator: Credential | None,
    plan: DeployPlan,
    command: Command,
) -> Document:
    """Create the document of a new deployment, with its first spec and this node as the only member.

    ``operator``, if given, is granted access to the deployment.
    """
    spec, document = checked.spec, here.blank_document()
    draft = document.draft()
    for instance in here.tombstones.instances(id):
        draft.remove(instance, here.tombstones.received(id))
    earlier = max(
        (plan.choice.earlier_clock if plan.choice else 0, *(home.since for home in here.retained_data.of(id)))
    )
    generation = Generation(here.random_hex(INSTANCE_SIZE_BYTES), next_clock(here.clock.wall_s(), earlier), here.node)
    cause = _cause(here, command, None)
    add_generation(
        draft,
        State(),
        here.cluster.view(State()),
        generation,
        checked,
        cause,
        [each.name for each in spec.services],
        done_jobs,
    )
    plan.record(State(), generation, spec, draft)
    if operator is not None:
        draft.grant(generation.instance, operator.key, operator.watchword)
    if command.is_confined and here.key_access.patterns(command.operator, spec.name):
        draft.name_creator(generation.instance, command.operator)
    draft.stay(here.node)
    document.commit(draft)
    return document


def store_new(here: CommandedNode, id: DeploymentId, document: Document) -> tuple[Deployment, bytes]:
    """Begin to save a ``first_document``. Return its deployment and its change. Raises ``CommandError``."""
    check_not_expelled(here)
    if here.advertising.is_leaving:
        raise CommandError(
            ErrorCode.REFUSED, "cannot deploy: this node is leaving the cluster", "deploy through another node"
        )
    check_not_purging(here, id, document.state.name)
    change = document.replica.heads()[0]
    deployment = here.adopt(id, document)
    deployment.store.save()
    here.events.tell("deploy", f"generation 1 was deployed by {here.settings.name}", deployment=deployment.name)
    return deployment, change


async def change(
    here: CommandedNode, deployment: Deployment, spec: Spec, command: Command, rollback: DeployDetails | None = None
) -> DeployReply:
    """Save a ``spec`` that was derived from the deployment's own. ``rollback`` is added to the reply."""
    return await update(here, deployment, DeployPlan(spec), command, rollback)


async def update(
    here: CommandedNode,
    deployment: Deployment,
    plan: DeployPlan,
    command: Command,
    rollback: DeployDetails | None = None,
) -> DeployReply:
    """Save ``plan`` as the deployment's next generation (version), unless nothing changed or this is a dry run."""
    spec = limited(here, command, deployment, plan.spec)
    state, action = deployment.state, _action(command)
    if action == SOME_SERVICES:
        from gary.core.commands.deploy.selected_services import keeping_other_services

        spec = keeping_other_services(command, state, spec)
    assert state.spec is not None
    # Deploying an unchanged spec retries the replicas that are failing or have failed permanently.
    spec, done_jobs = split_done_jobs(without_used_directories(state, spec))
    named = command.arguments.get("services") or state.services
    done_jobs += tuple(rollback["done_jobs"]) if rollback else still_done(state, action, spec, named)
    if action == ops.DEPLOY.name and state.original and not state.drill:
        from gary.core.commands.deploy.to_duplicate import unchanged_jobs

        done_jobs += unchanged_jobs(state, spec)
    if hooks := due_hooks(state.spec, spec).difference(done_jobs):
        with refusing_bad_specs():
            spec = restarted(spec, hooks, here.random_hex(MARK_SIZE_BYTES))
            encode(spec)
    checked = await check_spec(here, command, deployment, spec, locations=plan.locations)
    spec, state = checked.spec, deployment.state
    assert state.spec is not None
    assert state.effective is not None
    is_new = _differs(state.spec, spec) or state.is_failing or any(each.lender for each in plan.locations)
    is_new = is_new or bool(rollback and automatic_rollbacks(state))  # That ends the report of the failed update.
    is_version = is_new and action in (*DEPLOYS, ops.ROLLBACK.name)
    is_new = is_new or await _must_be_stated(here, deployment, command)
    planned = plan_change(here, command, deployment.id, state, checked, plan, rollback or {})
    planned["generation"] = number = state.number(state.effective) + is_new
    if command.has_flag("dry_run"):
        return {**planned, "notes": planned["notes"] + await disk_notes(here, deployment, spec)}
    # A repeated command finds its own earlier change in memory, even if the disk has refused it.
    may_be_unsaved = state.effective.author == here.node and deployment.store.unwritten
    planned = _stamped_until_pinned(planned, state)
    if not (is_new or may_be_unsaved):
        return planned
    if not is_new:
        return await _when_durable(here, deployment, deployment.document.replica.heads()[0], planned, command)
    check_not_expelled(here)
    generation = following(state, here.node)
    if is_version:
        generation = replace(generation, clock=next_clock(here.clock.wall_s(), state.clock | 0xFFFF))
    draft = deployment.document.draft()
    add_generation(draft, state, deployment.view(), generation, checked, _cause(here, command, state), named, done_jobs)
    plan.record(state, generation, spec, draft)
    if command.operation is ops.RESTORE:
        restored_specs.release_lost_slots(draft, state, deployment.view(), spec, here.node)
    change = deployment.write(draft, here.clock.now)
    here.events.tell("deploy", f"generation {number} was deployed by {here.settings.name}", deployment=spec.name)
    return await _when_decided(here, deployment, change, {**planned, "stamp": status_json.stamp(generation)}, command)


async def _must_be_stated(here: CommandedNode, deployment: Deployment, command: Command) -> bool:
    """Whether a command counts although it changes nothing here. Raises ``CommandError``.

    It may settle what was overridden. And a member that does not answer may have got another value.
    """
    state, names = deployment.state, command.arguments.get("services")
    if state.is_network or state.drill:
        return False
    unsettled = (each.key for each, is_open in state.overrides.items() if is_open)
    named = (key for key in unsettled if not names or key.service in names)
    if any(command.operation is ops.DEPLOY or states(_action(command), key.setting) for key in named):
        return True
    if not set(state.holders).issubset(deployment.view().alive):
        return True
    if len(state.holders) == 1 or command.has_flag("dry_run") or deployment.store.failure:
        return False
    deployment.sync.ask_all(here.clock.now)
    await wait_for_sync(here, deployment)
    if deployment.state.effective != state.effective:
        message = f"cannot change {state.name}: it has just been changed"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")
    return not deployment.sync.has_heard_all


def _differs(old: Spec, new: Spec) -> bool:
    """Whether ``new`` differs enough from ``old`` to need a new generation of the deployment.

    In ``new_directories``, a removed entry does not count as a change, but a new permission to create a directory does.
    Dropping a finished restore does not count either.
    """
    allowed = {directory for directory in new.new_directories if directory.may_create}
    kept = replace(new, new_directories=old.new_directories, restore=new.restore or old.restore)
    return kept != old or not allowed.issubset(old.new_directories)


def _action(command: Command) -> str:
    return SOME_SERVICES if command.operation is ops.DEPLOY and command["services"] else command.operation.name


def _cause(here: CommandedNode, command: Command, state: State | None) -> Cause:
    key = command.operator
    if not key and command.arguments.get("operator"):
        with contextlib.suppress(CommandError):  # An update does not need the credential, so it may be invalid.
            key = parse_credential(command).key
    host = here.cluster.display_name(command.asker or here.node)
    # Other arguments than the operation's fields are not validated.
    fields = {field.name for field in command.operation.fields}.intersection(Release._fields)
    release = Release(**{name: command[name] for name in fields if command.arguments.get(name)})
    # Anyone at the socket can claim a key.
    key_name = here.key_access.name_of(command.operator, state) if command.operator else ""
    return Cause(_action(command), host, int(here.clock.wall_s()), key.hex(), key_name, release)


async def _when_decided(
    here: CommandedNode, deployment: Deployment, change: bytes, answer: DeployReply, command: Command
) -> DeployReply:
    """Return ``answer`` once the generation in ``change`` is durable, unless it has lost. Raises ``CommandError``.

    A member sends its own changes before it acknowledges this one, so two commands in contact learn of each other.
    """
    generation, name = deployment.state.effective, deployment.name
    assert generation is not None
    answer = await _when_durable(here, deployment, change, answer, command)
    until = here.clock.now + MERGE_WAIT_S
    while len(deployment.state.heads) > 1 and here.clock.now < until:
        await here.tasks.sleep(_POLL_S)
    state = deployment.state
    if generation.instance in state.removed:
        message = f"cannot change {name}: it has just been removed"
        raise CommandError(ErrorCode.CONFLICT, message, "deploy it again if you need it", {"was_removed": True})
    if not (lost := overrides_of(state, generation)):
        return {**answer, "generation": state.number(generation)}
    if generation in state.history and here.deployments.get(deployment.id) is deployment:
        draft = deployment.document.draft()
        draft.record_history(replace(state.history[generation], has_failed=True))
        deployment.write(draft, here.clock.now)
    hint = "everything else in this command applies; run it again if you still want it"
    details = {"overridden_by": status_json.override_rows(state, lost)}
    raise CommandError(ErrorCode.CONFLICT, f"{name}: {describe(state, lost)}", hint, details)


async def _when_durable(
    here: CommandedNode, deployment: Deployment, change: bytes, answer: DeployReply, command: Command
) -> DeployReply:
    """Return ``answer`` once enough live members have saved ``change`` to disk. Raises ``CommandError``."""
    command.responder.has_acted = True

    def enough() -> int:
        return max(1, resilience(deployment.state, deployment.view()))

    # The wait makes this node send the change again, so it continues without the client.
    durable = here.tasks.shield(here.tasks.timeout(deployment.sync.durable(change, enough), DURABLE_WAIT_S))
    deployment.evaluate(here.clock.now)
    with contextlib.suppress(TimedOut):
        return {**answer, "durable_on": sorted(map(here.cluster.display_name, await durable))}
    message = f"the change is not saved on {enough()} nodes yet; this node keeps trying"
    hint = f"'{shell_command('gary status {}', deployment.name)}' shows what is missing"
    if deployment.store.failure:
        message = f"this node cannot write to its disk: {deployment.store.failure}"
        hint = "free up disk space; the agent retries automatically"
    raise TimedOut("\n".join([message, *answer["warnings"]]), hint)
