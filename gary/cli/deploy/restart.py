"""``gary restart``: restart the containers of an application or a service, one replica at a time."""

from typing import Annotated

import typer

from gary.cli.deploy.deploy_steps import WAIT_TIMEOUT_S, Detach, Timeout, change_services, wait_and_report
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client, split_source
from gary.cli.subcommands import subcommand
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command


@subcommand("gary restart shop", "gary restart shop/web", "gary restart shop/web --recreate")
def restart(
    context: typer.Context,
    target: Annotated[str, typer.Argument(metavar="APP[/SERVICE]", help="Application or single service to restart.")],
    recreate: Annotated[
        bool,
        typer.Option("--recreate", help="Replace the containers. Their files outside the mounts are deleted."),
    ] = False,
    new_data: Annotated[
        bool, typer.Option("--new-data", help="Replace containers even if they have a database outside their mounts.")
    ] = False,
    detach: Detach = False,
    timeout_s: Timeout = WAIT_TIMEOUT_S,
    as_json: AsJson = False,
) -> None:
    """Restart containers, one replica of each service at a time.

    As in a rolling update, each replica waits until the previous one is healthy. Different services restart in
    parallel. Finished programs and jobs run again too, but pre_start hooks do not.
    """
    app, service, index = split_source(target)
    agent, app = client(context), app.lower()
    if index is not None:
        command = shell_command("gary restart {}/{}", app, service)
        raise BadInput(
            "cannot restart a single replica",
            hint=f"to restart all replicas of the service, one at a time, run: {command}",
        )
    answer = change_services(
        agent, ops.RESTART, app, f"restarting {target}", as_json, service=service, recreate=recreate, new_data=new_data
    )
    if not detach:
        wait_and_report(agent, answer, timeout_s, as_json, "")
