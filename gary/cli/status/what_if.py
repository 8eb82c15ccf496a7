"""``gary what-if``: predict what the loss of a host or a zone would do."""

from typing import Annotated

import typer

from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_warnings, progress_message, show


@subcommand("gary what-if", "gary what-if node-2", "gary what-if --zone rack-1")
def what_if(
    context: typer.Context,
    nodes: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NODE]...", help="Nodes that die together. Default: a summary for each."),
    ] = None,
    zones: Annotated[
        list[str] | None, typer.Option("--zone", metavar="ZONE", help="All nodes of this zone die. Repeatable.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Predict what happens to each replica and address if a host dies now. Nothing is changed.

    The outcome for a replica is one of:

    \b
        stays down    it waits for its data or for you
        does not fit  no other host can take it
        fails over    it starts from a copy of its data
        moves         it starts on another host
        ends          its service is global

    The prediction uses the agents' own rules, for all applications that you may see. The target host is only likely.
    It knows only the faults that the agents have noticed. It assumes that the new host can get the image, and can run a
    claim command. It does not follow dependencies: a web server counts as running even if its database stays down.
    """
    from gary.cli.status.what_if_facts import cluster_facts
    from gary.cli.status.what_if_output import loss_page, losses_table

    with progress_message("asking the applications' nodes"):
        facts = cluster_facts(client(context).call)
    lost = facts.lost_nodes(nodes or (), zones or ())
    loss, losses = (facts.detailed_loss(lost), []) if lost else (None, facts.each_loss())
    if as_json:
        print_json({**(loss or {"losses": losses}), "left_out": facts.left_out})
        return
    show(loss_page(loss) if loss else losses_table(losses))
    print_warnings(facts.left_out)
    if facts.left_out:
        print_warnings(["not checked: whether what is left out needs the same free capacity"])
