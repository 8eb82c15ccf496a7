"""``gary expel``: remove a node from the cluster permanently."""

from typing import Annotated

import typer

from gary.cli.connection.client import Answer
from gary.cli.options import AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, is_interactive, print_json, print_stderr, print_stdout, progress_message
from gary.model.errors import CommandError
from gary.protocol import operations as ops


@subcommand("gary expel node-3")
def expel(
    context: typer.Context,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Name or ID prefix of the node.")],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show which replicated services cannot run without the node.")
    ] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Remove a node from the cluster permanently.

    All nodes reject its connections from then on, and its replicas are replaced on other nodes. The host can rejoin
    only as a new node, with a new token, after 'gary leave' there or with an empty state directory.
    """
    agent = client(context)
    if is_interactive() and not (yes or as_json or dry_run):
        try:
            _warn(agent.call(ops.PLAN_EXPULSION, node=node), f"without {node}: ")
        except CommandError as error:  # Nothing may prevent the expulsion of a compromised node.
            print_stderr(f"warning: cannot check which services need {node}: {error.message}")
        confirm(f"Remove {node} from the cluster permanently? It can rejoin only as a new node.")
    with progress_message(f"{'checking' if dry_run else 'expelling'} {node}"):
        answer = agent.call(ops.PLAN_EXPULSION if dry_run else ops.EXPEL, node=node)
    if as_json:
        print_json(answer)
    elif dry_run:
        print_stdout(f"would expel {answer.get('name')} ({answer.get('node')})")
        _warn(answer, f"without {node}: ")
    else:
        print_stdout(f"expelled {answer.get('name')} ({answer.get('expelled')})")
        _warn(answer)


def _warn(answer: Answer, condition: str = "") -> None:
    for warning in answer.get("warnings", ()):
        print_stderr(f"warning: {condition}{warning}")
