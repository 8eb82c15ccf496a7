"""Tests of what ``gary drain``, ``undrain``, ``rebalance``, ``nodes`` and ``status`` print about maintenance."""

from __future__ import annotations

import json

from tests.gary.agent_double import EMPTY_CLUSTER, AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import a_node
from tests.gary.cli.support import a_status, gary

DRAINED = {"node": "ab", "name": "n1", "drained": True, "staying": [{"application": "shop", "slot": "db/1"}]}
MOVE = {"slot": "web/1", "from": "n0", "to": "n1", "reason": "uneven"}
VIOLATION = {"slot": "web/2", "node_name": "n0", "reason": "constraint a == b is not satisfied", "stateful": False}


def test_drain_prints_its_progress_and_the_replicas_that_stay(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = EMPTY_CLUSTER | {"drain": [{"message": "1 replica to move or stop"}, DRAINED]}

    result = gary(agent, "drain", "n1", "--timeout", "5")

    assert commands.given[2:] == [("drain", {"node": "n1", "timeout_s": 5.0, "dry_run": False})]
    assert (result.exit_code, result.stderr) == (0, "1 replica to move or stop\n")
    assert result.stdout.splitlines()[::2] == ["drained n1", "  shop/db/1"]
    assert json.loads(gary(agent, "drain", "--json").stdout.splitlines()[-1]) == DRAINED


def test_nodes_tells_a_drained_node_from_one_that_leaves(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {
        "nodes": {"nodes": [a_node("n1", accepting=False, drained=True), a_node("n2", accepting=False)]}
    }
    _, _, first, second, *_ = gary(agent, "nodes").stdout.splitlines()
    assert "alive, drained" in first
    assert "alive, draining" in second


def test_rebalance_fails_only_if_a_stateless_replica_should_move_and_does_not(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    commands.answers = {"rebalance": [{"moves": [MOVE], "failed": [], "violations": [{**VIOLATION, "stateful": True}]}]}
    result = gary(agent, "rebalance", "shop")
    assert (result.exit_code, result.stdout) == (0, "moved shop/web/1 from n0 to n1: uneven\n")
    assert "warning: shop/web/2 stays on n0" in result.stderr

    commands.answers = {"rebalance": [{"moves": [MOVE], "failed": [], "violations": [VIOLATION]}]}
    assert gary(agent, "rebalance", "shop").exit_code == 1
    result = gary(agent, "rebalance", "shop", "--dry-run")
    assert (result.exit_code, result.stdout) == (0, "would move shop/web/1 from n0 to n1: uneven\n")


def test_status_lists_violated_constraints(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"status": a_status("whole", violations=[VIOLATION])}
    page = gary(agent, "status", "shop").stdout
    assert "web/2 on n0: constraint a == b is not satisfied" in page
    assert "rebalance shop" in page
