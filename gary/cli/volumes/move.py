"""``gary move``: move a replica and its data to another host."""

import time
from typing import Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput, NotConverged
from gary.cli.options import AsJson, Yes, client, split_service
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, print_json, print_result, print_stdout, progress_message
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

_FORCE_QUESTION = (
    "The target may already run the service. If it does, both hosts run it until they reach each other, and what it "
    "wrote on the target is not used. Start the service on its old host again?"
)


@subcommand("gary move shop/db --dry-run", "gary move shop/db --to node-3", "gary move shop/db --cancel")
def move(
    context: typer.Context,
    name: Annotated[
        str,
        typer.Argument(metavar="APP/SERVICE[/INDEX]", help="Service or replica, such as shop/db."),
    ],
    to: Annotated[
        str, typer.Option("--to", metavar="NODE", help="Move it to this node. By default, Gary chooses one.")
    ] = "",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be moved, and where.")] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return once the move has begun.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel the move that is in progress.")] = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="With --cancel: start the service again without waiting for a lost target."),
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Move a service to another host, with its data.

    The volumes and writable bind mounts are copied while the service runs. Then it is stopped, the rest is copied, and
    it starts on the target. Services that share the data move with it. The old data stays until you remove it.
    Replicated data is moved as snapshots, by default to a host that already has a copy. A service without data
    can be moved if it has only loopback ports or uses host-gateway, which otherwise keep it on its host.

    The move continues if this command is interrupted. Run it again to see the progress.
    """
    app, slot = split_service(name)
    if force and not cancel:
        raise BadInput("--force can be used only with --cancel")
    if cancel and (to or dry_run):
        raise BadInput("--cancel cannot be used with --to or --dry-run")
    if force and not (yes or as_json):
        confirm(_FORCE_QUESTION)
    if cancel:
        _cancel(client(context), app, slot, is_forced=force, waits=not detach, as_json=as_json)
    else:
        _move(client(context), app, slot, to, is_dry_run=dry_run, waits=not (detach or dry_run), as_json=as_json)


def _move(agent: Client, app: str, slot: str, to: str, *, is_dry_run: bool, waits: bool, as_json: bool) -> None:
    from gary.cli.volumes.move_output import plan_lines, result_lines, slots_of
    from gary.cli.volumes.move_steps import begin_move, finish_move

    state = begin_move(agent, app, slot, to, is_dry_run=is_dry_run)
    if "id" not in state:
        if state["step"] == "unchanged":
            print_result(state, f"{slots_of(state)} is already on {state['to']}", as_json=as_json)
            return
        if waits:
            _await_handover(agent, app, slot, state["to"])
        verb = "moved" if waits else "would move" if is_dry_run else "moving"
        line = f"{verb} {slots_of(state)} of {app} from {state['from']} to {state['to']}"
        print_result({**state, "step": "done"} if waits else state, line, as_json=as_json)
        return
    if not as_json:
        print_stdout(*plan_lines(app, state))
    if waits:
        state = finish_move(agent, app, state, is_quiet=as_json)
        if not as_json:
            print_stdout(*result_lines(app, state))
    if as_json:
        print_json(state)


def _await_handover(agent: Client, app: str, slot: str, to: str) -> None:
    """Wait until a replica without data runs only on ``to``. Raises ``NotConverged``."""
    from gary.cli.volumes.move_steps import POLL_S, START_S_MAX

    until = time.monotonic() + START_S_MAX
    with progress_message(f"starting on {to}"):
        while agent.call(ops.MOVE, app=app, slot=slot, to=to, dry_run=True)["step"] != "unchanged":
            if time.monotonic() >= until:
                raise NotConverged(f"{slot} has not moved to {to} yet; see '{shell_command('gary status {}', app)}'")
            time.sleep(POLL_S)


def _cancel(agent: Client, app: str, slot: str, *, is_forced: bool, waits: bool, as_json: bool) -> None:
    from gary.cli.volumes.move_output import slots_of, step_line
    from gary.cli.volumes.move_steps import follow_move

    state = agent.call(ops.CANCEL_MOVE, app=app, slot=slot, force=is_forced)
    if waits:
        state = follow_move(agent, app, state, is_quiet=as_json)
    if state["step"] == "done":
        message = f"cannot cancel the move: {slots_of(state)} already runs on {state['to']}"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary move' with --to moves it back")
    if as_json:
        print_json(state)
    elif state["step"] == "failed":
        print_stdout(f"cancelled the move; {slots_of(state)} stays on {state['from']}")
    else:
        print_stdout(step_line(app, state))
