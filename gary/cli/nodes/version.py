"""``gary version``: print the versions of the CLI and the agent."""

import typer

from gary.cli.exit_codes import AgentUnreachable
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout
from gary.protocol import operations as ops


@subcommand("gary version")
def version(context: typer.Context, as_json: AsJson = False) -> None:
    """Show the versions of the CLI and of the agent."""
    from gary import __version__

    try:
        answer = client(context).call(ops.VERSION)
    except AgentUnreachable as error:
        if as_json:
            print_json({"version": __version__})
        else:
            print_stdout(f"gary {__version__}")
            print_stderr(error.message)
        return
    if as_json:
        print_json(answer)
        return
    print_stdout(f"gary {__version__}")
    print_stdout(f"agent {answer['version']}, protocol {answer['protocol']}, node {answer['name']}")
    print_stdout(f"node id {answer['node']}")
