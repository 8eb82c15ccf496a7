"""Keeps the instance of a drill isolated, whatever a command asks of it."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.deployments.backups.restores import restore_of, unfinished
from gary.core.deployments.documents.state import State
from gary.core.drills.isolation import Isolated, isolate
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Spec, SpecError
from gary.spec.drills import Drill
from gary.text.shell_commands import shell_command

_REFUSED: dict[Operation, str] = {
    **dict.fromkeys((ops.BACKUP, ops.BACKUPS, ops.BACKUP_FILES, ops.READ_BACKUP, ops.RESTORE), "has no backups"),
    **dict.fromkeys((ops.MOVE, ops.RELEASE), "stays on its host"),
    **dict.fromkeys((ops.GRANT, ops.GRANT_ROLE), "only the admins of that application can use it"),
}


def check_applies(command: Command, drill: Drill) -> None:
    """Raise ``CommandError`` if ``command`` does not apply to the instance of a drill."""
    if reason := _REFUSED.get(command.operation):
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
    isolated = isolate(spec, drill)
    if not isolated.spec.services:
        reasons = "".join(f"; {each.service}: {each.reason}" for each in isolated.left_out)
        raise CommandError(ErrorCode.REFUSED, f"cannot isolate any service of {drill.original}{reasons}")
    try:
        return replace(isolated, spec=specs.decode(specs.encode(isolated.spec)))
    except SpecError as error:
        raise CommandError(ErrorCode.REFUSED, f"cannot isolate {drill.original}: {error}") from error


def isolated_change(state: State, command: Command, spec: Spec) -> Isolated:
    """Isolate a new ``spec`` for the instance with ``state``. Raises ``CommandError``."""
    assert state.drill is not None
    check_applies(command, state.drill)
    if unfinished(state):
        raise _refusal(state.drill, "its data is not restored")
    return checked_isolation(replace(spec, restore=restore_of(state)), state.drill)
