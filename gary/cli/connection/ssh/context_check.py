"""Keeps a context's commands from a host that is not in its cluster, such as one that was reinstalled.

Such a host runs an empty cluster of its own, where a deploy would start a second database.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.connection.contexts import load_contexts, save_contexts
from gary.cli.exit_codes import AgentUnreachable, BadInput
from gary.cli.terminal import print_stderr
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodesReply, VersionReply


def check_member(context: str, host: str, version: VersionReply, agent: Client) -> None:
    """Raise ``AgentUnreachable`` unless the agent on ``host``, which has answered ``version``, belongs to ``context``.

    A context that does not know its cluster learns it from an agent that has peers, which a new host lacks.
    """
    contexts, cluster = load_contexts(), version.get("cluster")
    if (known := contexts.clusters.get(context)) is not None:
        is_member = cluster == known
    elif not cluster:
        return
    elif _has_peers(agent.call(ops.NODES)):
        try:
            save_contexts(contexts.with_cluster(context, cluster))
        except BadInput as error:
            print_stderr(f"warning: {error}")
        return
    else:
        is_member = len(contexts.hosts.get(context, ())) == 1 or bool(agent.call(ops.PS)["deployments"])
    if not is_member:
        join, forget = shell_command("gary setup --context {}", context), shell_command("gary context rm {}", context)
        hint = f"if it was reinstalled, join it with: {join}; if the cluster was replaced, run: {forget}"
        raise AgentUnreachable(f"{host} is not in the cluster of the context {context}", hint)


def _has_peers(nodes: NodesReply) -> bool:
    return len(nodes["nodes"]) > 1 or bool(nodes.get("unseen"))
