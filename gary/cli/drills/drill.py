"""``gary drill``: test that an application comes back from a copy or a backup of its data."""

import contextlib
import json
import re
from typing import Annotated

import typer

from gary.cli.application_names import application
from gary.cli.backups.saved_data_options import OptionalBackupId, check_choice
from gary.cli.exit_codes import FAILED, BadInput
from gary.cli.options import AsJson, OptionalApp, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr
from gary.model.identity import normalized_name
from gary.protocol import operations as ops


@subcommand(
    "gary drill shop",
    "gary drill shop --backup",
    "gary drill shop --backup 3fa9c2d1",
    "gary drill shop --snapshot 9c41e07b --keep",
    "gary drill shop --check 'cache=redis-cli dbsize'",
    cls=OptionalBackupId,
)
def drill(
    context: typer.Context,
    app: OptionalApp = None,
    backup: Annotated[
        str | None, typer.Option(metavar="[ID]", help="Use the newest backup, or this one, instead of a copy.")
    ] = None,
    snapshot: Annotated[
        str | None, typer.Option(metavar="ID", help="Use this snapshot, with the services as they were at its time.")
    ] = None,
    check: Annotated[
        list[str] | None,
        typer.Option(
            metavar="SERVICE=COMMAND", help="Run a shell command in the drill and in the original. Repeatable."
        ),
    ] = None,
    keep: Annotated[bool, typer.Option("--keep", help="Leave the instance running, until 'gary remove'.")] = False,
    timeout_s: Annotated[
        float, typer.Option("--timeout", min=1, metavar="SECONDS", help="Maximum time for the whole drill.")
    ] = ops.DRILL_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Test that an application comes back from a replicated copy, a snapshot or a backup.

    Starts a second instance, APP-drill, from that data, waits until it is healthy, reports, and removes it. The
    instance has no published ports, cannot connect out, and writes only to its own copies.

    A check must succeed in the drill. Its output may differ from the original's, but must not be empty or 0 where that
    is not. It also runs in the original, so it should only read.

    Exits with 0 if the drill has passed, and with 1 if it has failed.
    """
    from gary.cli.backups.backup_steps import result_of
    from gary.cli.drills.drill_output import print_report

    check_choice(snapshot, backup)
    checks, name = list(map(_check, check or ())), application(client(context), app)
    operation, data = (ops.DRILL_SNAPSHOT, {"id": snapshot}) if snapshot else (ops.DRILL, {"backup": backup})
    items = client(context).stream(operation, app=name, checks=checks, keep=keep, timeout_s=timeout_s, **data)
    try:
        report = result_of(items, lambda item: item if "passed" in item else None, is_quiet=as_json)
    except KeyboardInterrupt:
        print_stderr("interrupted; the agent removes the drill's instance and its data")
        raise
    (print_json if as_json else print_report)(report)
    if keep and not report["is_kept"]:
        print_stderr("the instance is not kept, because it did not get all its data")
    if not report["passed"]:
        raise typer.Exit(FAILED)


def _check(text: str) -> dict[str, object]:
    """Parse ``SERVICE=COMMAND``. As in a Dockerfile, a command that is a JSON array runs without a shell."""
    if not (found := re.fullmatch(r"([\w./-]+)=(\s*\S.*)", text, re.DOTALL)):
        raise BadInput("invalid --check: expected SERVICE=COMMAND, such as 'cache=redis-cli dbsize'")
    (service, slash, index), command = found[1].partition("/"), ["/bin/sh", "-c", found[2]]
    with contextlib.suppress(ValueError):
        command = words if isinstance(words := json.loads(found[2]), list) else command
    return {"service": normalized_name(service) + slash + index, "command": command}
