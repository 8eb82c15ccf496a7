"""Tests of the input and output of ``gary secret``."""

from __future__ import annotations

from typing import Any

import pytest

from gary.model.errors import CommandError, ErrorCode
from gary.spec import SpecError, from_json, to_json
from gary.spec.external import VALUE_BYTES_MAX, secret
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, a_listing, a_summary, gary


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        ({"created": True}, "created"),
        ({"durable_on": ["a"]}, "updated"),
        ({"durable_on": []}, "already has this value"),
    ],
)
def test_set_sends_its_input_unchanged_and_reports_the_result(
    agent: AgentDouble, commands: PreparedCommands, answer: dict[str, Any], message: str
) -> None:
    commands.answers = {"deploy": DEPLOYED | {"created": False} | answer}
    assert message in gary(agent, "secret", "set", "DB.key", text="hunter2\r\n").output
    assert from_json(commands.given[-1][1]["spec"]) == secret("DB.key", b"hunter2\r\n")


@pytest.mark.parametrize(
    ("typed", "size"), [("key hunter2", 1), ("key=hunter2", 1), ("k" * 65, 1), ("key", 0), ("key", VALUE_BYTES_MAX + 1)]
)
def test_invalid_input_is_rejected_and_not_echoed(
    agent: AgentDouble, commands: PreparedCommands, typed: str, size: int
) -> None:
    result = gary(agent, "secret", "set", *typed.split(), text="x" * size)
    assert (result.exit_code, commands.asked) == (2, [])
    assert "hunter2" not in result.output


@pytest.mark.parametrize("more", [{"name": "shop"}, {"value": None}, {"services": {"web": {"image": "nginx"}}}])
def test_a_spec_cannot_be_both_a_secret_and_an_application(more: dict[str, Any]) -> None:
    with pytest.raises(SpecError, match="value"):
        from_json(to_json(secret("key", b"x")) | more)


def test_ls_lists_the_applications_that_use_a_secret_and_ps_hides_secrets(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    users = [{"id": "1", "current": False}, {"id": "abcdef0123", "current": True}]
    row = a_summary("secret.token", generation=2, members=["a"], secret={"name": "token", "users": users})
    commands.answers = {"ps": a_listing(row, a_summary("shop", id="1"))}
    assert "token 2 abcdef01, shop (older value) a" in " ".join(gary(agent, "secret", "ls").output.split())
    assert "token" not in gary(agent, "ps").output


def test_rm_reports_a_secret_that_does_not_exist(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"remove": CommandError(ErrorCode.NOT_FOUND, "no such deployment")}
    result = gary(agent, "secret", "rm", "key")
    assert result.exit_code == 4
    assert "no such secret: 'key'" in result.output
