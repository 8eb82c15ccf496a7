"""``gary nodes``: list the nodes of the cluster. The table is in ``gary.cli.nodes.nodes_output``."""

from collections import Counter

import typer

from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_json, print_stderr, show
from gary.protocol import operations as ops


@subcommand("gary nodes")
def nodes(context: typer.Context, as_json: AsJson = False) -> None:
    """List the nodes of the cluster, as seen from this node.

    STATUS is one of:

      \b
      alive     the node responds
      suspect   the node has stopped responding, and may soon be declared dead
      dead      the node is down or unreachable
      unseen    the node has been unreachable since this agent started, or for days
      left      the node left with 'gary leave'
      expelled  the node was removed with 'gary expel'

    'missed by N' means that N nodes report that they cannot reach the node.
    'drained' means that the node accepts no new replicas until 'gary undrain'.
    'draining' means that it is leaving the cluster or shutting down.

    A node declines a replica that would exceed one of its limits:

      \b
      CONTAINERS  its containers, and its containers_max setting
      CPUS        the CPUs that its containers reserve, and the host's CPUs
      MEMORY      the memory that its containers reserve, and the host's memory

    A container without reservations counts as 32 MiB and no CPU. The containers and memory of other nodes are rounded.
    Lines below the table show what else restricts a node.
    """
    answer = client(context).call(ops.NODES)
    if as_json:
        print_json(answer)
        return
    from gary.cli.nodes.nodes_output import nodes_table

    show(nodes_table(answer))
    names = Counter(node["name"] for node in answer["nodes"] if node["status"] == "alive")
    for name, count in names.items():
        if count > 1:
            warn_about_duplicate_name(f"{count} nodes are named {name!r}")


def warn_about_duplicate_name(problem: str) -> None:
    fix = "give each node a unique name ('name' in gary.toml, or --name) and restart its agent"
    print_stderr(f"warning: {problem}, so tables and placement constraints cannot tell them apart; {fix}")
