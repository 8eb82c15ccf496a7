"""Follow a promotion or the restore of a snapshot to its end. The agents continue if the command is interrupted."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.exit_codes import NotConverged
from gary.cli.replication.replication_output import operation_line, snapshot_phrase
from gary.cli.terminal import confirm, print_result, print_stderr, print_stdout
from gary.cli.volumes.move_output import slots_of
from gary.cli.volumes.move_steps import UNKNOWN_S_MAX, states
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import OperationRow, OperationTarget


def finish_operation(
    agent: Client, app: str, begun: OperationTarget, start_s_max: float, verb: str, hint: str, *, is_quiet: bool
) -> OperationRow:
    """Show the progress of the operation ``begun`` on stderr, and return its state once the services are healthy.

    Raises ``CommandError`` with ``hint`` if it fails, and ``NotConverged`` if the services do not become healthy.
    """

    def fetch() -> list[OperationRow]:
        groups = agent.call(ops.REPLICATION, app=app)["groups"]
        return [operation for group in groups for operation in group["operations"]]

    shown, starting_since = "", None
    for state in states(begun["id"], fetch):
        step, reason, now = state["step"], state["reason"], time.monotonic()
        if step == "done":
            return state
        if step in ("failed", "superseded"):
            raise CommandError(ErrorCode.UNAVAILABLE, f"cannot {verb} {slots_of(state)}: {reason}", hint)
        if step == "running":  # A copy takes as long as the data needs.
            starting_since = None
        elif step == "starting" and starting_since is None:
            starting_since = now
        if step == "failing" or (starting_since is not None and now > starting_since + start_s_max):
            raise NotConverged(
                f"the data is ready on {state['to']}, but the service is not healthy there"
                + (f": {reason}" if reason else ""),
                f"      see its logs: {shell_command('gary logs {}', app)}",
                *(f"      {line}" for line in _kept_lines(app, state)),
            )
        if not is_quiet and (line := operation_line(state)) and line != shown:
            print_stderr(line)
            shown = line
    lost = f"cannot get the progress for {UNKNOWN_S_MAX:g} s; the agent on {begun['to']} may have stopped"
    status = f"see '{shell_command('gary status {}', app)}'"
    if starting_since is not None:
        lines = (lost, status, *_kept_lines(app, state))
        raise NotConverged(
            f"the data is ready on {state['to']}, but the service has not been seen to be healthy",
            *(f"      {line}" for line in lines),
        )
    raise CommandError(ErrorCode.UNAVAILABLE, lost, f"the command may still have taken effect; {status}")


def restore_snapshot(
    agent: Client,
    app: str,
    slot: str,
    id: str,
    wait_s: float | None,
    secrets: Mapping[str, str],
    *,
    new_data: bool,
    is_dry_run: bool,
    asks: bool,
    as_json: bool,
) -> None:
    """Take ``slot`` back to the snapshot ``id``. Without ``wait_s``, return once that has begun."""
    state = agent.call(
        ops.RESTORE_SNAPSHOT, app=app, slot=slot, id=id, secrets=secrets, new_data=new_data, dry_run=True
    )
    what = f"{slots_of(state)} of {app}"
    if not as_json:
        print_stdout(f"{what}: {snapshot_phrase(state['snapshot'])}")
        if len(state["slots"]) > 1:
            print_stdout("these are one group, so the data of all of them goes back")
    if is_dry_run:
        print_result(state, as_json=as_json)
        return
    if asks and not as_json:
        confirm(f"Stop {what}, keep its present state as a snapshot, and go back to this one?")
    begun = agent.call(ops.RESTORE_SNAPSHOT, app=app, slot=slot, id=id, secrets=secrets, new_data=new_data)
    if wait_s is None:
        follow = shell_command("gary status {} --watch", app)
        print_result(begun, f"the restore has begun; to follow it: {follow}", as_json=as_json)
        return
    done = finish_operation(agent, app, begun, wait_s, "restore", "see 'gary status'", is_quiet=as_json)
    print_result({**begun, **done}, f"restored {what} from snapshot {id}", *_kept_lines(app, done), as_json=as_json)


def _kept_lines(app: str, state: OperationRow) -> list[str]:
    if not (kept := state["kept"]):
        return []
    undo = shell_command("gary restore {}/{} --snapshot {}", app, state["slots"][0], kept)
    return [f"the state before is kept as snapshot {kept}; to return to it, run: {undo}"]
