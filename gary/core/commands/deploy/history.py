"""Handles ``gary history`` and ``gary rollback``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy import restored_specs
from gary.core.commands.deploy.generations import change
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_is_application
from gary.core.commands.replies import status_json
from gary.core.commands.volumes.mounts.rolled_back_edits import plan_edits
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations import history, releases
from gary.core.deployments.generations.history_records import AUTOMATIC_ROLLBACK, DEPLOYS, MERGE, Outcome, Release
from gary.core.deployments.generations.overrides import overrides_of
from gary.core.deployments.generations.serial_order import missed_by, spec_at
from gary.core.deployments.updates.manual_rollback import (
    default_target,
    jobs_done_in,
    old_secrets,
    rolled_back,
    steady_target,
)
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.spec import Spec, SpecError, encode, fingerprint
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import (
        ChangeRow,
        ConfigReply,
        DeployDetails,
        DeployReply,
        GenerationOrigin,
        GenerationRow,
        HistoryReply,
    )


async def generations(here: CommandedNode, command: Command, deployment: Deployment) -> HistoryReply:
    """Reply with the latest generations, newest first."""
    check_is_application(deployment)
    state = deployment.state
    every, targets = releases.generations(state), history.rollback_targets(state)
    rows: list[GenerationRow] = [
        {
            "generation": state.number(generation),
            "stamp": status_json.stamp(generation),
            "current": not index,
            "outcome": _outcome(deployment, generation).value,
            "overridden_by": status_json.override_rows(state, overrides_of(state, generation)),
            "can_roll_back": generation in targets,
            **_origin(here, state, generation, next(iter(every[index + 1 :]), None)),
        }
        for index, generation in enumerate(every[: history.HISTORY_MAX])
    ]
    return {"name": state.name, "generations": rows}


async def config(here: CommandedNode, command: Command, deployment: Deployment) -> ConfigReply:
    """Reply with the spec of a generation that is kept."""
    from gary.core.commands.deploy.shown_spec import shown_spec

    check_is_application(deployment)
    state, number = deployment.state, command["generation"]
    kept = {state.number(each): each for each in (*history.rollback_targets(state), state.effective) if each}
    if number not in kept:
        message = f"the configuration of generation {number} of {state.name} is not kept"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"these are: {', '.join(map(str, sorted(kept)))}")
    with_values = not command.operator or here.key_access.has_role(command.operator, Role.DEPLOY, state)
    spec = shown_spec(state.specs[kept[number]], with_values=with_values)
    return {"name": state.name, "generation": number, "has_values": with_values, "config": spec}


def _outcome(deployment: Deployment, generation: Generation) -> Outcome:
    state = deployment.state
    if releases.judged_as(state, generation) == state.effective:
        return history.current_outcome(state, deployment.view())
    if overrides_of(state, generation):
        return Outcome.OVERRIDDEN
    outcome, record = releases.past_outcome(state, generation), state.history.get(generation)
    is_second_merge = outcome is Outcome.UNKNOWN and record is not None and record.cause.action == MERGE
    return Outcome.REPLACED if is_second_merge else outcome


def _origin(here: CommandedNode, state: State, generation: Generation, before: Generation | None) -> GenerationOrigin:
    """Return when, why and how ``generation`` came about. A generation without a record has only its spec."""
    if (record := state.history.get(generation)) is not None:
        cause, rows = record.cause, _change_rows(record.changes)
        return {
            "at": cause.at_s,
            "action": cause.action,
            "host": cause.host,
            "operator": cause.operator or None,
            "key_name": cause.key_name or None,
            "user": cause.release.user or None,
            "message": cause.release.message or None,
            "commit": cause.release.commit or None,
            "has_changes": cause.release.has_changes,
            "changes": rows,
        }
    is_known = generation in state.specs and (before is None or before in state.specs)
    old = None if before is None else state.specs.get(before)
    rows = _change_rows(history.summary(old, state.specs[generation]) if is_known else ())
    host = here.cluster.display_name(generation.author)
    return {"at": min(generation.wall_s, 2**37), "action": None, "host": host, "operator": None, "changes": rows}


def _change_rows(changes: Iterable[Sequence[str]]) -> list[ChangeRow]:
    return [{"service": service, "action": action, "detail": detail} for service, action, detail in changes]


async def rollback(here: CommandedNode, command: Command, deployment: Deployment) -> DeployReply:
    """Deploy an earlier generation again. With ``expected``, the current generation must have that stamp.

    Without a number, the concurrent generations before the target stay in effect.
    """
    check_is_application(deployment)
    state = deployment.state
    assert state.spec is not None
    assert state.effective is not None
    stamp, listing = status_json.stamp(state.effective), shell_command("gary history {}", state.name)
    message = f"cannot roll back {state.name}: it has just been changed"
    just_changed = CommandError(ErrorCode.CONFLICT, message, f"nothing was rolled back; see '{listing}'")
    if command["expected"] not in (None, stamp):
        raise just_changed
    try:
        steady = steady_target(state, here.clock.wall_s())
        target = _target(state, command["generation"], steady, f"'{listing}' lists the generations")
        missed = missed_by(state, target) if command["generation"] is None else []
        earlier = spec_at(state, target) if missed else state.specs[target]
        spec = restored_specs.with_unfinished_restore(state, rolled_back(state, earlier))
        edits = await plan_edits(here, deployment, spec)
        encode(spec := edits.spec)
    except SpecError as error:
        message = f"cannot roll back {state.name}: {error}"
        raise CommandError(ErrorCode.CONFLICT, message, "deploy the earlier Compose file instead") from error
    if here.deployments.get(deployment.id) is not deployment or deployment.state.effective != state.effective:
        raise just_changed
    plan: DeployDetails = {
        "to_generation": state.number(target),
        "from_stamp": stamp,
        "old_secrets": old_secrets(state.spec, spec),
        "done_jobs": list(jobs_done_in(state, (target, *missed), earlier)),
    }
    if missed:
        plan["merged_with"] = sorted(map(state.number, missed))
    if edits.left:
        plan["left_edits"], plan["kept_mounts"] = edits.left, sorted({row["path"] for row in edits.left})
    notes = [*_job_notes(state, spec, plan), *edits.notes, *_crash_notes(state, target, steady)]
    origin = _release_of(state, target)
    command = replace(
        command, arguments={**command.arguments, "commit": origin.commit, "has_changes": origin.has_changes}
    )
    answer = await change(here, deployment, spec, command, plan)
    return {**answer, "notes": [*answer["notes"], *notes]}


def _release_of(state: State, generation: Generation) -> Release:
    """Return the origin of the files of ``generation``. A scale or a restart has those of the deploy before it."""
    earlier = (state.history.get(each) for each in releases.generations(state) if each.order <= generation.order)
    for record in earlier:
        if record is None or record.cause.action == AUTOMATIC_ROLLBACK:
            break
        if record.cause.action in (*DEPLOYS, ops.ROLLBACK.name):
            return record.cause.release
    return Release()


def _crash_notes(state: State, target: Generation, steady: Generation | None) -> Iterator[str]:
    """Yield a note if the last release that has worked has crashed. ``steady``: the last one that has not."""
    if (last := default_target(state)) is not None and last != steady and target == (steady or last):
        crashed = f"generation {state.number(last)} has a version of a service that has crashed or failed"
        if steady is None:
            yield f"{crashed}, but no earlier release that has worked without a crash is kept"
        else:
            command = shell_command("gary rollback {} {}", state.name, str(state.number(last)))
            yield f"{crashed}, so the rollback passes over it; to choose it anyway, run: {command}"


def _job_notes(state: State, spec: Spec, plan: DeployDetails) -> Iterator[str]:
    """Yield a note for each job that a deploy of ``spec`` would run, and that the rollback does not."""
    completed = {status.fingerprint for status in state.exits.last.values() if not status.reason}
    for job in spec.services:
        if job.name in plan["done_jobs"] and fingerprint(job) not in completed:
            command = shell_command("gary restart {}/{}", state.name, job.name)
            cause = f"it has completed in generation {plan['to_generation']}"
            yield f"the job {job.name} does not run again, because {cause}; to repeat it, run: {command}"


def _target(state: State, number: int | None, steady: Generation | None, hint: str) -> Generation:
    if number is None:
        target = steady or default_target(state)
        if target is None:
            message = (
                f"cannot roll back {state.name}: no earlier release is kept that has worked, and differs from this one"
            )
            raise CommandError(ErrorCode.NOT_FOUND, message, hint)
        return target
    assert state.effective is not None
    if not 1 <= number <= state.number(state.effective):
        raise CommandError(ErrorCode.NOT_FOUND, f"no such generation of {state.name}: {number!r:.20}", hint)
    kept = {state.number(generation): generation for generation in (*history.rollback_targets(state), state.effective)}
    if number not in kept:
        message = f"cannot roll back {state.name}: the images and files of generation {number} are no longer kept"
        raise CommandError(ErrorCode.NOT_FOUND, message, f"deploy its Compose file again; {hint}")
    return kept[number]
