"""``gary scale``: set the number of replicas of services."""

from typing import Annotated

import typer

from gary.cli.deploy.deploy_steps import (
    INTERRUPTED_CHANGE,
    WAIT_TIMEOUT_S,
    Detach,
    Timeout,
    explain_ctrl_c,
    print_changes,
    wait_and_report,
)
from gary.cli.options import App, AsJson, client, split_replicas
from gary.cli.subcommands import subcommand
from gary.cli.terminal import progress_message
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command


@subcommand("gary scale shop web=5 worker=2")
def scale(
    context: typer.Context,
    app: App,
    services: Annotated[
        list[str], typer.Argument(metavar="SERVICE=N…", help="Service name and its new number of replicas.")
    ],
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Set the number of replicas of one or more services."""
    replicas = split_replicas(services)
    with progress_message(f"scaling {app}"), explain_ctrl_c(INTERRUPTED_CHANGE, app):
        answer = client(context).call(ops.SCALE, app=app.lower(), services=replicas)
    print_changes(answer, as_json, dry_run=False)
    if not detach:
        before = [f"{name}={count}" for name, count in answer["replicas_before"].items() if name in replicas]
        rollback_plan = f"To undo this, run: {shell_command('gary scale {} {}', app, before)}" if before else ""
        wait_and_report(client(context), answer, timeout_s, as_json, rollback_plan)
