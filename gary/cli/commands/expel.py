"""``gary expel``: remove a node from the cluster permanently."""

from typing import Annotated

import typer

from gary.cli.exit_codes import reports_errors
from gary.cli.options import AsJson, Yes, client, example
from gary.cli.terminal import confirm, print_json, print_stderr, print_stdout, progress_message


def add_to(app: typer.Typer) -> None:
    app.command(epilog=example("gary expel node-3"))(expel)


@reports_errors
def expel(
    context: typer.Context,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Name or ID prefix of the node.")],
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Remove a node from the cluster permanently.

    All nodes reject its connections from then on, and its replicas are replaced on other nodes. The host can rejoin
    only as a new node, with a new token, after 'gary leave' there or with an empty state directory.
    """
    if not (yes or as_json):
        confirm(f"Remove {node} from the cluster permanently? It can rejoin only as a new node.")
    with progress_message(f"expelling {node}"):
        answer = client(context).call("expel", node=node)
    if as_json:
        print_json(answer)
    else:
        print_stdout(f"expelled {answer.get('name')} ({answer.get('expelled')})")
        for warning in answer.get("warnings", ()):
            print_stderr(f"warning: {warning}")
