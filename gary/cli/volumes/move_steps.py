"""Begin a data move and follow it to its end, for ``gary move`` and for ``--move-data``.

The agents perform the move, so it continues if the command is interrupted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, TypeVar

from gary.cli.connection.client import Client
from gary.cli.exit_codes import TRANSIENT_ERRORS, NotConverged
from gary.cli.terminal import print_result, print_stderr, print_stdout, progress_message
from gary.cli.volumes import move_output as output
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import DrainReply
    from gary.protocol.replies.replication import OperationState
    from gary.protocol.replies.volumes import MoveRow, NeedlessMove

POLL_S = 0.25
AMOUNT_S = 5.0
"""The interval between the lines that show how much is copied."""
UNKNOWN_S_MAX = 60.0
"""How long the move's state may be unavailable, for example while the application's nodes are unreachable."""
START_S_MAX = 300.0
"""How long the command waits for the replicas to become healthy on the target."""
S = TypeVar("S", bound="OperationState")


def begin_move(agent: Client, app: str, slot: str, to: str = "", *, is_dry_run: bool = False) -> MoveRow | NeedlessMove:
    """Begin the move of ``slot``, and return its description. If it is already being moved, return that move."""
    with progress_message(f"measuring the data of {app}/{slot}"):
        while True:
            move = agent.call(ops.MOVE, app=app, slot=slot, to=to or None, dry_run=is_dry_run)
            if "to" in move:
                return move


def follow_move(agent: Client, app: str, move: MoveRow, *, is_quiet: bool) -> MoveRow:
    """Show the progress of ``move`` on stderr, and return its last state: ``done`` or ``failed``.

    Raises ``NotConverged`` if the replicas have moved but do not become healthy.
    """
    shown, shown_at, starting_since = "", 0.0, None
    for state in chain([move], states(move["id"], lambda: agent.call(ops.MOVES, app=app)["moves"])):
        step, now = state["step"], time.monotonic()
        if step in ("done", "failed"):
            return state
        if step == "superseded":
            raise NotConverged(f"the service does not run on {state['to']}: {state['reason']}")
        if step == "starting" and starting_since is None:
            starting_since = now
        if step == "failing" or (starting_since is not None and now > starting_since + START_S_MAX):
            raise _not_healthy(app, state)
        line, amount = output.step_line(app, state), output.amount(state)
        if not is_quiet and line != shown:
            print_stderr(line)
            shown, shown_at = line, now
        elif not is_quiet and amount and now >= shown_at + AMOUNT_S:
            print_stderr(f"  {amount}")
            shown_at = now
    raise CommandError(
        ErrorCode.UNAVAILABLE,
        f"cannot get the state of the move for {UNKNOWN_S_MAX:g} s; it may still be in progress",
        f"see '{shell_command('gary status {}', app)}'",
    )


def finish_move(agent: Client, app: str, move: MoveRow, *, is_quiet: bool) -> MoveRow:
    """Follow ``move`` until its replicas are healthy on the target. Raises ``CommandError`` if it has failed."""
    last = follow_move(agent, app, move, is_quiet=is_quiet)
    if last["step"] == "failed":
        message = f"cannot move {output.slots_of(last)}: {last['reason']}"
        hint = f"the service and its data stay on {last['from']}"
        if last.get("is_replicated"):  # A shutdown or a fault that ends a move can pass the service on by itself.
            hint += ", unless that host shuts down or fails"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint, {"move": last})
    return last


def move_staying(agent: Client, drained: DrainReply, *, as_json: bool) -> None:
    """Move the stateful replicas that a finished drain has listed, one group at a time.

    A failed move does not stop the others. Raises ``NotConverged`` at the end if any replica stays.
    """
    pending = [(row["application"], row["slot"]) for row in drained.get("staying", ())]
    problems = [f"you have no access to deployment {id!s:.8}" for id in drained.get("withheld", ())]
    while pending:
        app, slot = pending.pop(0)
        try:
            move = begin_move(agent, app, slot)
            if "id" not in move:
                raise CommandError(ErrorCode.INTERNAL, f"cannot move {slot}: the agent has chosen no other host")
            pending = [other for other in pending if other[0] != app or other[1] not in move["slots"]]
            if not as_json:
                print_stdout(*output.plan_lines(app, move))
            move = finish_move(agent, app, move, is_quiet=as_json)
        except (CommandError, NotConverged) as error:
            if isinstance(error, CommandError) and error.details.get("follows") is True:
                continue  # The application whose data it uses is on the list too.
            problems.append(f"{app}: {error.message if isinstance(error, CommandError) else error.lines[0]}")
            continue
        print_result({"application": app, **move}, *output.result_lines(app, move), as_json=as_json)
    if problems:
        name = drained["name"]
        raise NotConverged(f"cannot move all data; {name} stays drained:", *(f"  {problem}" for problem in problems))


def states(id: str, fetch: Callable[[], Iterable[S]]) -> Iterator[S]:
    """Yield the current state of the operation ``id`` again and again, until it has been unavailable for too long."""
    known_at = time.monotonic()
    while time.monotonic() < known_at + UNKNOWN_S_MAX:
        time.sleep(POLL_S)
        try:
            rows = fetch()
        except CommandError as error:
            if error.code not in TRANSIENT_ERRORS or error.details.get("was_removed"):
                raise
            continue
        for row in rows:
            if row["id"] == id:
                known_at = time.monotonic()
                yield row


def _not_healthy(app: str, move: MoveRow) -> NotConverged:
    slot, reason = move["slots"][0], move["reason"]
    return NotConverged(
        f"the data has moved to {move['to']}, but the service is not healthy there" + (f": {reason}" if reason else ""),
        f"      see its logs: {shell_command('gary logs {}', app)}",
        f"      or move it back: {shell_command('gary move {}/{} --to {}', app, slot, move['from'])}",
    )
