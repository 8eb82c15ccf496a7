"""``gary restore --snapshot`` says what it knows about the data when the home stops answering."""

from __future__ import annotations

import pytest

from gary.cli.volumes import move_steps
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

RESTORE = {"id": "1", "kind": "restore", "slots": ["db/1"], "to": "n1", "snapshot": {"id": "abcd1234"}}


@pytest.mark.parametrize(
    ("last_step", "said"),
    [("running", "the command may still have taken effect"), ("starting", "the data is ready on n1")],
)
def test_a_restore_whose_home_exits_is_not_called_a_failure(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch, last_step: str, said: str
) -> None:
    monkeypatch.setattr(move_steps, "POLL_S", 0.0)
    monkeypatch.setattr(move_steps, "UNKNOWN_S_MAX", 0.0)
    commands.answers = {"restore_snapshot": {**RESTORE, "step": last_step}}
    result = gary(agent, "restore", "shop/db", "--snapshot", "abcd1234", "--yes")
    assert result.exit_code == 1
    assert said in result.stderr
