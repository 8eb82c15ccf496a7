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
    with progress_message(f"removing {app} and the listed data"):
        answer = agent.call(ops.PURGE, app=app, expected=plan["instances"], timeout_s=timeout_s)
    # The list may lack data that stays, because a plain removal leaves no record of caches and global services.
    is_all = answer["hosts"] and not answer["pending"] and not any(row["kept"] for row in answer["hosts"])
    print_result(answer, f"removed {app}" + (" and the listed data" if is_all else ""), as_json=as_json)
    if answer["pending"]:
        print_stderr(
            f"its data is still to be deleted on {', '.join(answer['pending'])}; that needs no further command"
        )


def _listing(plan: PurgeReply) -> Iterator[str]:
    for row in plan["hosts"]:
        if row["error"]:
            yield f"to delete on {row['node_name']}: all its data, which cannot be listed now ({row['error']})"
        if row["names"]:
            yield f"to delete on {row['node_name']}: {', '.join(map(_explained, row['names']))}"
        yield from (f"kept on {row['node_name']}: {name} ({reason})" for name, reason in row["kept"].items())
    if not any(row["names"] or row["kept"] or row["error"] for row in plan["hosts"]):
        yield f"no host has data of {plan['removed']} to delete"


def _explained(name: str) -> str:
    if "@" in name:
        return f"the replicated data and snapshots in {name}"
    return name if "_" in name or "/" in name else f"the anonymous volume {name}"
