"""``gary exec``: run a command in a replica's container, on any node."""

from typing import Annotated

import typer

from gary.cli.containers.container_commands import Env, EnvFile, TakesCommand, User, Workdir, check_text, environment
from gary.cli.exit_codes import BadInput
from gary.cli.options import Replica, client
from gary.cli.subcommands import subcommand


@subcommand(
    "gary exec shop/web -it -- sh",
    "gary exec shop/db -u postgres -- pg_dump shop > dump.sql",
    "gary exec shop/db -i -u postgres -- psql shop < dump.sql",
    name="exec",
    cls=TakesCommand,
)
def execute(
    context: typer.Context,
    replica: Replica,
    command: Annotated[list[str], typer.Argument(metavar="[--] COMMAND...", help="Command and its arguments.")],
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Pass standard input on.")] = False,
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Allocate a terminal.")] = False,
    no_tty: Annotated[
        bool,
        typer.Option("--no-tty", "--no-TTY", "-T", help="Pass standard input on without a terminal, as Compose does."),
    ] = False,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Start the command and do not wait for it.")] = False,
    env: Env = None,
    env_file: EnvFile = None,
    user: User = None,
    workdir: Workdir = None,
    privileged: Annotated[
        bool, typer.Option("--privileged", help="Give the command all capabilities, if the node allows that.")
    ] = False,
    index: Annotated[int | None, typer.Option(min=1, metavar="N", help="Same as /INDEX.")] = None,
) -> None:
    """Run a command in a running container, and exit with its exit code."""
    from gary.cli.containers import process_streams
    from gary.cli.containers.container_streams import request_target
    from gary.transfer.base import StreamKind

    if index is not None and replica.count("/") > 1:
        raise BadInput(f"cannot use --index with {replica!r}, which already has an index")
    check_text("argument", [*command, user or "", workdir or ""])
    variables = environment(env_file or (), env or ())
    options = process_streams.ExecOptions(command, variables, user or "", workdir or "", detach)
    stdio = process_streams.Stdio(has_input=(interactive or no_tty) and not detach, is_terminal=tty and not no_tty)
    stdio.check()
    name = replica if index is None else f"{replica}/{index}"
    target = request_target(client(context), name, StreamKind.EXEC, is_privileged=privileged)
    raise typer.Exit(process_streams.execute(target, options, stdio))
