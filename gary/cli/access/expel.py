"""``gary expel``: remove a node from the cluster permanently."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, Yes, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import confirm, is_interactive, print_result, print_stderr, print_warnings, progress_message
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
            _warn_without(node, agent.call(ops.PLAN_EXPULSION, node=node)["warnings"])
        except CommandError as error:  # Nothing may prevent the expulsion of a compromised node.
            print_stderr(f"warning: cannot check which services need {node}: {error.message}")
        confirm(f"Remove {node} from the cluster permanently? It can rejoin only as a new node.")
    if dry_run:
        with progress_message(f"checking {node}"):
            plan = agent.call(ops.PLAN_EXPULSION, node=node)
        print_result(plan, f"would expel {plan['name']} ({plan['node']})", as_json=as_json)
        _warn_without(node, [] if as_json else plan["warnings"])
    else:
        with progress_message(f"expelling {node}"):
            answer = agent.call(ops.EXPEL, node=node)
        print_result(answer, f"expelled {answer['name']} ({answer['expelled']})", as_json=as_json)
        print_warnings(() if as_json else answer.get("warnings", ()))


def _warn_without(node: str, warnings: list[str]) -> None:
    print_warnings(f"without {node}: {warning}" for warning in warnings)
