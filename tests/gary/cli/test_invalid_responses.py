"""A malformed response gives a clear error or is shown as text, and never a traceback."""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gary.protocol.operations import OPERATIONS
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import a_node, an_event
from tests.gary.cli.support import WHOLE, a_listing, a_summary, gary
from tests.gary.protocol.reply_faults import faults_in

RESPONSES: dict[str, Any] = {
    "nodes": {"nodes": [a_node("node-a", labels={"zone": "a"}, conditions={"engine": False}, declines=["all"])]},
    "events": an_event("it runs"),
    "ps": a_listing(a_summary()),
    "status": WHOLE,
}
ABSENT = object()
ODD_VALUES = (ABSENT, None, True, 7, 0.5, "\x1b[2J", [], [None], ["\x1b[2J"], [{}], {}, {"\x1b[2J": []})


def _places(value: Any) -> Iterator[tuple[Any, Any]]:
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from _places(value[key])


@pytest.mark.parametrize("command", RESPONSES)
def test_the_sample_responses_have_their_types(command: str) -> None:
    assert faults_in(OPERATIONS[command], RESPONSES[command]) == []


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(command=st.sampled_from(sorted(RESPONSES)), odd=st.sampled_from(ODD_VALUES), data=st.data())
def test_any_field_may_be_missing_or_have_another_type(
    agent: AgentDouble, commands: PreparedCommands, command: str, odd: object, data: st.DataObject
) -> None:
    response = copy.deepcopy(RESPONSES[command])
    parent, key = data.draw(st.sampled_from(list(_places(response))))
    if odd is ABSENT:
        del parent[key]
    else:
        parent[key] = odd
    commands.answers = {command: [response]}
    result = gary(agent, command, *["shop", "-v"] * (command == "status"))
    assert "\x1b" not in result.output
    assert result.exit_code == 0 or f"invalid response from the agent to '{command}'" in result.stderr


def test_the_error_names_the_field(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"nodes": {"nodes": [a_node("node-a"), a_node("node-b", runtimes=[7])]}}
    result = gary(agent, "nodes")
    assert result.exit_code == 1
    assert "invalid response from the agent to 'nodes': nodes[1].runtimes[0]: must be a string\n" in result.stderr


def test_a_script_gets_the_error_as_json(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"test_receivers": {"node_name": "node-a"}}
    error = json.loads(gary(agent, "notify", "test", "--json").stdout)["error"]
    assert (error["code"], error["message"].endswith("results: this required key is missing")) == ("internal", True)


def test_a_bug_of_the_cli_is_not_blamed_on_a_valid_response(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gary.cli.nodes.nodes_output.nodes_table", lambda reply: reply["misspelt"])
    commands.answers = {"nodes": RESPONSES["nodes"] | {"of_a_later_version": 1}}
    with pytest.raises(KeyError, match="misspelt"):
        gary(agent, "nodes")
