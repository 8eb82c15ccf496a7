"""``gary restart``: restart the containers of an application or a service, one replica at a time."""

from functools import partial
from typing import Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.deploy.deploy_steps import WAIT_TIMEOUT_S, Detach, Timeout, change_services, wait_and_report
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client, split_source
from gary.cli.subcommands import subcommand
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command


@subcommand("gary restart shop", "gary restart shop/web", "gary restart shop/web --recreate")
def restart(
    context: typer.Context,
    target: Annotated[str, typer.Argument(metavar="APP[/SERVICE]", help="Application or single service to restart.")],
    recreate: Annotated[
        bool,
        typer.Option("--recreate", help="Replace the containers. Their logs and files outside the mounts are deleted."),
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
    change = partial(change_services, agent, ops.RESTART, app, f"restarting {target}", as_json, service=service)
    try:
        answer = change(recreate=recreate)
    except CommandError as error:
        if error.code is not ErrorCode.BAD_REQUEST or not _always_recreates(agent):
            raise
        if not recreate:
            hint = "upgrade Gary there; or add --recreate, which deletes the logs and the files outside the mounts"
            message = f"cannot restart {target}: the agent is too old to keep containers"
            raise CommandError(ErrorCode.REFUSED, message, hint) from error
        answer = change()
    if not detach:
        wait_and_report(agent, answer, timeout_s, as_json, "")


def _always_recreates(agent: Client) -> bool:
    """Whether the agent is older than the field ``recreate``, and so rejects it."""
    from gary.spec.restarts import keeps_containers

    return not keeps_containers(agent.call(ops.VERSION)["version"])
