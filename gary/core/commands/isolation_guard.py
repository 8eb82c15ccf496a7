"""Keeps an instance isolated, whatever a command asks of it. Only a full deploy to a duplicate ends the isolation."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.deployments.backups.restores import restore_of, unfinished
from gary.core.deployments.documents.state import State
from gary.core.isolation.isolated_spec import Isolated, isolate
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Spec, SpecError
from gary.spec.drills import Drill
from gary.text.shell_commands import shell_command

_REFUSED_IN_DRILL: dict[Operation, str] = {
    **dict.fromkeys((ops.BACKUP, ops.BACKUPS, ops.BACKUP_FILES, ops.READ_BACKUP, ops.RESTORE), "has no backups"),
    **dict.fromkeys((ops.MOVE, ops.RELEASE), "stays on its host"),
    **dict.fromkeys((ops.GRANT, ops.GRANT_ROLE), "only the admins of that application can use it"),
}


def check_applies(command: Command, state: State) -> None:
    """Raise ``CommandError`` if ``command`` does not apply to the isolated instance with ``state``."""
    cause = f"{state.name} is an isolated copy of {state.original}"
    if state.drill:
        _check_applies_to_drill(command, state.drill)
    elif command.operation in (ops.DEPLOY, ops.RESOLVE) and command.arguments.get("services"):
        message = f"cannot deploy only some services: {cause}, and its first deploy must have all of them"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was deployed; deploy the whole application")
    elif command.operation in (ops.RUN, ops.RESOLVE_RUN) and command.arguments.get("spec") is not None:
        hint = "run one of its services, or first deploy a file for it"
        raise CommandError(ErrorCode.REFUSED, f"cannot run a service from a file: {cause}", hint)


def _check_applies_to_drill(command: Command, drill: Drill) -> None:
    if reason := _REFUSED_IN_DRILL.get(command.operation):
        raise _refusal(drill, reason)
    if command.has_flag("privileged"):
        raise _refusal(drill, "runs nothing privileged")
    if command.has_flag("take_over") or command.arguments.get("use_data"):
        raise _refusal(drill, "uses only its own data")


def _refusal(drill: Drill, reason: str) -> CommandError:
    message = f"cannot run the command on {drill.name}: it is a drill of {drill.original}, and {reason}"
    hint = f"'{shell_command('gary remove {}', drill.name)}' removes the drill and its copy of the data"
    return CommandError(ErrorCode.REFUSED, message, hint)


def checked_isolation(spec: Spec, drill: Drill) -> Isolated:
    """Like ``isolate``, with the spec as a document stores it. Raises ``CommandError`` if none could store it."""
    isolated = isolate(spec, drill.name, drill)
    if not isolated.spec.services:
        reasons = "".join(f"; {each.service}: {each.reason}" for each in isolated.left_out)
        raise CommandError(ErrorCode.REFUSED, f"cannot isolate any service of {drill.original}{reasons}")
    try:
        return replace(isolated, spec=specs.decode(specs.encode(isolated.spec)))
    except SpecError as error:
        raise CommandError(ErrorCode.REFUSED, f"cannot isolate {drill.original}: {error}") from error


def isolated_change(state: State, command: Command, spec: Spec) -> Isolated:
    """Isolate a new ``spec`` for the drill with ``state``. Raises ``CommandError``."""
    assert state.drill is not None
    check_applies(command, state)
    if unfinished(state):
        raise _refusal(state.drill, "its data is not restored")
    return checked_isolation(replace(spec, restore=restore_of(state)), state.drill)
