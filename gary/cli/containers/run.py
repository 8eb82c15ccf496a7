"""``gary run``: run a command in a new container of a service, and remove the container afterwards."""

import os
import shlex
from pathlib import Path
from typing import Annotated, Any

import typer

from gary.cli.containers.container_commands import Env, EnvFile, TakesCommand, User, Workdir, check_text, environment
from gary.cli.exit_codes import BadInput
from gary.cli.options import client, split_source
from gary.cli.subcommands import subcommand


@subcommand(
    "gary run shop/web -- ./manage.py migrate",
    "gary run shop/db -- psql -h db -U postgres",
    "gary run -d shop/web -- ./manage.py reindex",
    "gary run shop/seed -f compose.yaml",
    cls=TakesCommand,
)
def run(
    context: typer.Context,
    target: Annotated[
        str,
        typer.Argument(metavar="APP/SERVICE[/INDEX]", help="Service to run. INDEX selects a replica's node and data."),
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[--] [COMMAND]...", help="Command and its arguments. Default: the service's."),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Leave the container running, and print its name.")
    ] = False,
    interactive: Annotated[
        bool, typer.Option("--interactive/--no-interactive", "-i", help="Pass standard input on.")
    ] = True,
    tty: Annotated[
        bool | None,
        typer.Option(
            "--tty/--no-tty", "-t/-T", help="Allocate a terminal. Default: if standard input and output are terminals."
        ),
    ] = None,
    env: Env = None,
    env_from_file: EnvFile = None,
    user: User = None,
    workdir: Workdir = None,
    entrypoint: Annotated[
        str | None, typer.Option(metavar="COMMAND", help="Replace the entrypoint. '' clears it.")
    ] = None,
    files: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            metavar="FILE",
            help="Take the service from this Compose file instead of the deployed application. Repeatable.",
        ),
    ] = None,
    env_file: Annotated[
        list[Path] | None,
        typer.Option(metavar="FILE", help="File with variables for interpolating the Compose file. Repeatable."),
    ] = None,
    new_data: Annotated[
        bool,
        typer.Option("--new-data", help="Create a volume that only runs use, even if another host may have it."),
    ] = False,
    _as_always: Annotated[bool, typer.Option("--rm", "--no-deps", hidden=True)] = False,
) -> None:
    """Run a command once in a new container of a service, and exit with its exit code.

    The container has the service's image, networks, secrets and volumes, and runs on the node that has their data. It
    publishes no ports. It is removed when the command ends, or without --detach when this client does.

    A service that is not deployed, such as one behind a profile, is read from the Compose file in this directory.
    """
    from gary.cli.containers.one_offs import run_detached, run_one_off
    from gary.cli.containers.process_streams import Stdio
    from gary.cli.deploy.compose_files import ComposeSelection

    app, service, index = split_source(target)
    if service is None:
        raise BadInput(f"invalid name {target!r}: expected APP/SERVICE or APP/SERVICE/INDEX, such as shop/web")
    check_text("argument", [*(command or ()), user or "", workdir or "", entrypoint or ""])
    stdio = Stdio(interactive and not detach, not detach and os.isatty(0) and os.isatty(1) if tty is None else tty)
    if not detach:
        stdio.check()
    arguments: dict[str, Any] = {
        "app": app.lower(),
        "service": service,
        "index": index,
        "command": command or None,
        "entrypoint": None if entrypoint is None else _words(entrypoint),
        "environment": dict(entry.split("=", 1) for entry in environment(env_from_file or (), env or ())),
        "user": user or None,
        "working_dir": workdir or None,
        "tty": stdio.is_terminal,
        "stdin": stdio.has_input,
        "new_data": new_data,
    }
    choice = ComposeSelection(files or (), env_file or (), (), app.lower(), [service])
    if detach:
        run_detached(client(context), arguments, choice)
    else:
        raise typer.Exit(run_one_off(client(context), arguments, choice, stdio))


def _words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise BadInput(f"invalid entrypoint: {str(error).lower()}") from error
