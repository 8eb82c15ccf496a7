"""The steps of ``gary remove --volumes``: list the data, ask, and delete it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.terminal import confirm, is_interactive, print_result, print_stderr, progress_message
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import PurgeReply


def remove_with_volumes(agent: Client, app: str, timeout_s: float, *, yes: bool, as_json: bool) -> None:
    with progress_message(f"listing the data of {app}"):
        plan = agent.call(ops.PURGE, app=app, dry_run=True)
    for line in _listing(plan):
        print_stderr(line)
    if not (yes or is_interactive()):
        hint = "nothing was removed; to delete that data, add --yes"
        raise CommandError(ErrorCode.REFUSED, f"cannot delete the data of {app} without asking", hint)
    if not yes:
        confirm(f"Remove {app}, and delete its data for ever?")
    with progress_message(f"removing {app} and its data"):
        answer = agent.call(ops.PURGE, app=app, expected=plan["instances"], timeout_s=timeout_s)
    is_data_left = answer["pending"] or any(row["kept"] for row in answer["hosts"])
    print_result(answer, f"removed {app}" + ("" if is_data_left else " and its data"), as_json=as_json)
    if answer["pending"]:
        print_stderr(
            f"its data is still to be deleted on {', '.join(answer['pending'])}; that needs no further command"
        )


def _listing(plan: PurgeReply) -> Iterator[str]:
    for row in plan["hosts"]:
        if row["error"]:
            yield f"to delete on {row['node_name']}: all its data, which cannot be listed now ({row['error']})"
        if row["names"]:
            yield f"to delete on {row['node_name']}: {', '.join(row['names'])}"
        yield from (f"kept on {row['node_name']}: {name} ({reason})" for name, reason in row["kept"].items())
    if not any(row["names"] or row["kept"] or row["error"] for row in plan["hosts"]):
        yield f"no host has data of {plan['removed']} to delete"
