"""Follow a promotion or the restore of a snapshot to its end. The agents continue if the command is interrupted."""

from __future__ import annotations

import time

from gary.cli.connection.client import Answer, Client
from gary.cli.exit_codes import NotConverged
from gary.cli.output.cells import as_mapping, as_strings, cell, rows_of
from gary.cli.replication.replication_output import operation_line, snapshot_phrase
from gary.cli.terminal import confirm, print_json, print_stderr, print_stdout
from gary.cli.volumes.move_output import slots_of
from gary.cli.volumes.move_steps import UNKNOWN_S_MAX, states
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command


def finish_operation(
    agent: Client, app: str, begun: Answer, start_s_max: float, verb: str, hint: str, *, is_quiet: bool
) -> Answer:
    """Show the progress of the operation ``begun`` on stderr, and return its state once the services are healthy.

    Raises ``CommandError`` with ``hint`` if it fails, and ``NotConverged`` if the services do not become healthy.
    """

    def fetch() -> list[Answer]:
        groups = rows_of(agent.call(ops.REPLICATION, app=app), "groups")
        return [operation for group in groups for operation in rows_of(group, "operations")]

    shown, starting_since = "", None
    for current in states(begun, fetch):
        state, now = {**begun, **current}, time.monotonic()
        step, reason = state.get("step"), cell(state.get("reason"))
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
                f"the data is ready on {cell(state.get('to'))}, but the service is not healthy there"
                + (f": {reason}" if reason else ""),
                f"      see its logs: {shell_command('gary logs {}', app)}",
                *(f"      {line}" for line in _kept_lines(app, state)),
            )
        if not is_quiet and (line := operation_line(state)) and line != shown:
            print_stderr(line)
            shown = line
    lost = f"cannot get the progress for {UNKNOWN_S_MAX:g} s; the agent on {cell(begun.get('to'))} may have stopped"
    status = f"see '{shell_command('gary status {}', app)}'"
    if starting_since is not None:
        lines = (lost, status, *_kept_lines(app, state))
        raise NotConverged(
            f"the data is ready on {cell(state.get('to'))}, but the service has not been seen to be healthy",
            *(f"      {line}" for line in lines),
        )
    raise CommandError(ErrorCode.UNAVAILABLE, lost, f"the command may still have taken effect; {status}")


def restore_snapshot(
    agent: Client, app: str, slot: str, id: str, wait_s: float | None, *, is_dry_run: bool, asks: bool, as_json: bool
) -> None:
    """Take ``slot`` back to the snapshot ``id``. Without ``wait_s``, return once that has begun."""
    state: Answer = agent.call(ops.RESTORE_SNAPSHOT, app=app, slot=slot, id=id, dry_run=True)
    what = f"{slots_of(state)} of {app}"
    if not as_json:
        print_stdout(f"{what}: {snapshot_phrase(as_mapping(state.get('snapshot')))}")
        if len([*as_strings(state.get("slots"))]) > 1:
            print_stdout("these are one group, so the data of all of them goes back")
    if not is_dry_run:
        if asks and not as_json:
            confirm(f"Stop {what}, keep its present state as a snapshot, and go back to this one?")
        state = agent.call(ops.RESTORE_SNAPSHOT, app=app, slot=slot, id=id)
        lines = [f"the restore has begun; to follow it: {shell_command('gary status {} --watch', app)}"]
        if wait_s is not None:
            state = finish_operation(agent, app, state, wait_s, "restore", "see 'gary status'", is_quiet=as_json)
            lines = [f"restored {what} from snapshot {id}", *_kept_lines(app, state)]
        if not as_json:
            print_stdout(*lines)
    if as_json:
        print_json(state)


def _kept_lines(app: str, state: Answer) -> list[str]:
    if not (kept := cell(state.get("kept"))):
        return []
    undo = shell_command("gary restore {}/{} --snapshot {}", app, slots_of(state).partition(", ")[0], kept)
    return [f"the state before is kept as snapshot {kept}; to return to it, run: {undo}"]
