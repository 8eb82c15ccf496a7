"""The root of the ``gary`` command line: its global options. ``command_table`` lists the subcommands."""

import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from gary import __version__
from gary.cli.connection.agent_choice import AgentChoice
from gary.cli.exit_codes import BAD_INPUT, fail
from gary.cli.options import CHOICE
from gary.cli.suggestions import Commands
from gary.cli.terminal import print_stdout, suggesting
from gary.system.default_paths import CONTEXT_VARIABLE, HOST_VARIABLE, default_socket
from gary.text.shell_commands import shell_command

_LINUX_COMMANDS = ("agent", "demo")
_LOCAL_COMMANDS = (*_LINUX_COMMANDS, "simulate")
_REMOTE_VARIABLES = (HOST_VARIABLE, CONTEXT_VARIABLE)

app = typer.Typer(
    name="gary",
    cls=Commands,
    help="Run Docker Compose applications on a cluster of hosts, without a control plane.",
    epilog=(
        "Run 'gary COMMAND --help' for details and examples. Exit codes: 0 success; 1 the operation failed, or "
        "the deployment did not become healthy; 2 invalid input; 3 cannot connect to the agent; 4 not found; 5 "
        "refused."
    ),
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)


def _print_version(is_requested: bool) -> None:
    if is_requested:
        print_stdout(f"gary {__version__}")
        raise typer.Exit


@app.callback()
def gary(
    context: typer.Context,
    socket: Annotated[
        Path | None,
        typer.Option(
            metavar="PATH",
            help=(
                "Path of the agent's socket. Default: GARY_SOCKET, or agent.sock in the state directory or in "
                "/run/gary."
            ),
        ),
    ] = None,
    hosts: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            "-H",
            metavar="ADDRESS",
            help=(
                "Use the agent of another host, given as ssh://[USER@]HOST[:PORT][/SOCKET]. Repeat the option, or "
                "separate hosts with commas, to use the first whose agent answers. Default: GARY_HOST."
            ),
        ),
    ] = None,
    context_name: Annotated[
        str | None,
        typer.Option(
            "--context",
            metavar="NAME",
            help=(
                "Use the hosts of this context; see 'gary context'. Default: GARY_CONTEXT, or the current context if "
                "this machine has no agent."
            ),
        ),
    ] = None,
    show_version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    context.meta[CHOICE] = AgentChoice(socket, hosts or (), context_name)
    if (hosts or context_name) and context.invoked_subcommand in _LOCAL_COMMANDS:
        option = "--host" if hosts else "--context"
        message = f"{option} cannot be used with the {context.invoked_subcommand} command, which runs on this machine"
        fail(BAD_INPUT, [message], f"omit {option}, or log in to the host and run the command there")
    if context.invoked_subcommand in _LINUX_COMMANDS and os.uname().sysname != "Linux":
        hint = "to use a cluster from this machine, pass --host ssh://USER@HOST to the other commands"
        fail(BAD_INPUT, [f"the {context.invoked_subcommand} command needs Linux"], hint)
    if context.invoked_subcommand in _LOCAL_COMMANDS and sys.version_info >= (3, 15):
        hint = "run 'pipx reinstall --python 3.14 --fetch-missing-python gary', or 'uv tool upgrade --python 3.14 gary'"
        fail(BAD_INPUT, [f"the {context.invoked_subcommand} command needs Python 3.11 to 3.14"], hint)
    if hosts:
        context.with_resource(suggesting(shell_command("gary --host {}", ",".join(hosts))))
    elif context_name:
        context.with_resource(suggesting(shell_command("gary --context {}", context_name)))
    elif socket is not None and (socket != default_socket(os.environ) or any(map(os.environ.get, _REMOTE_VARIABLES))):
        context.with_resource(suggesting(shell_command("gary --socket {}", socket)))
