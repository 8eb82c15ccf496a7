"""Recognizes the dead nodes that the hosts of ``gary setup`` replace. No IO."""

from __future__ import annotations

from collections.abc import Sequence

from gary.cli.setup.facts import DeadNode, HostFacts


def predecessors(host: HostFacts, hosts: Sequence[HostFacts]) -> list[DeadNode]:
    """Return the nodes that had the name of ``host``, and that no agent of ``hosts`` can reach.

    A host with a stopped agent may still be one of them. An address proves nothing, because it may be reassigned.
    """
    if host.agent is None and host.has_state:
        return []
    agents = [each.agent for each in hosts if each.agent is not None]
    live = {node for agent in agents for node in (agent.node, *(agent.peers - agent.dead_peers))}
    named = {dead.node: dead for agent in agents for dead in agent.dead_nodes if dead.name == host.name}
    return [named[node] for node in sorted(named.keys() - live)]
