"""``gary remove`` follows the containers as they stop."""

from __future__ import annotations

import pytest

from gary.cli.commands import remove
from gary.errors import CommandError, ErrorCode
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

BOTH = {"here": True, "removal": [{"service": "db", "waits_for": ["web"]}, {"service": "web", "waits_for": []}]}


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remove, "QUIET_S", 0.0)
    monkeypatch.setattr(remove, "POLL_INTERVAL_S", 0.0)


@pytest.mark.parametrize("end", [{"holders": []}, {"here": True}, CommandError(ErrorCode.UNAVAILABLE, "all are away")])
def test_each_step_is_shown_once(agent: AgentDouble, commands: PreparedCommands, end: object) -> None:
    commands.answers = {"remove": {"removed": "shop"}, "holders": [BOTH, BOTH, {"holders": [{"name": "b"}]}, end]}
    result = gary(agent, "remove", "shop")
    assert (result.exit_code, result.stdout) == (0, "removed shop\n")
    assert result.stderr.splitlines() == ["stopping web; then db", "stopping containers on b"]


@pytest.mark.parametrize(("flag", "said"), [("--detach", ""), ("--timeout=0", "the removal continues: stopping web")])
def test_the_wait_can_be_cut_short(agent: AgentDouble, commands: PreparedCommands, flag: str, said: str) -> None:
    commands.answers = {"remove": {"removed": "shop"}, "holders": BOTH}
    result = gary(agent, "remove", "shop", flag)
    assert (result.exit_code, result.stdout) == (0, "removed shop\n")
    assert said in result.stderr
