"""``gary ps``: list the deployed applications. The table is in ``gary.cli.status.ps_output``."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, Verbose, client
from gary.cli.status.status import status
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, print_stdout, progress_message, show
from gary.protocol import operations as ops


@subcommand("gary ps")
def ps(
    context: typer.Context,
    app: Annotated[
        str | None,
        typer.Argument(metavar="[APP]", help="Show this application in detail, like 'gary status'."),
    ] = None,
    as_json: AsJson = False,
    verbose: Verbose = False,
) -> None:
    """List the deployed applications.

    HEALTHY counts healthy and desired replicas. NODE LOSS is the worst that the loss of one node would do, according to
    'gary what-if'. --verbose shows the MEMBERS instead, which store the deployment. STATE is one of:

      \b
      whole       all replicas are healthy and up to date, and clients can reach them
      converging  replicas are starting, updating or stopping
      degraded    a replica is failing or has no node, a host that it needs has a fault,
                  a scheduled run is overdue, or data cannot be replicated
      stopped     'gary stop' has stopped all services

    (!) marks an application with another problem, such as a failed backup. The lines below the table name it.
    """
    if app is not None:
        status.run(context, app, as_json=as_json, verbose=verbose)
        return
    answer = client(context).call(ops.PS)
    if as_json:
        print_json(answer)
        return
    from gary.cli.status.problems_output import degraded_lines, lost_lines, other_lines, silent_ids
    from gary.cli.status.protection import worst_outcomes
    from gary.cli.status.ps_output import overview_table, ps_table

    with progress_message("checking what the loss of a node would do"):
        table = ps_table(answer) if verbose else overview_table(answer, worst_outcomes(client(context).call, answer))
    show(table)
    print_stdout(*degraded_lines(answer), *(line for row in answer["deployments"] for line in other_lines(row)))
    print_stdout(*lost_lines(answer))
    if unanswered := silent_ids(answer):
        print_stderr(f"{len(unanswered)} more not shown: their nodes did not respond in time")
    if withheld := answer.get("withheld"):
        print_stderr(
            f"{len(withheld)} more {'deployment is' if len(withheld) == 1 else 'deployments are'} not shown: your "
            "operator key has no access; 'gary status APP' shows the command that grants it"
        )
