"""``gary restore --snapshot`` says what it knows about the data when the home stops answering."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace

import pytest

from gary.cli.volumes import move_steps
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

SNAPSHOT = {"id": "abcd1234", "taken_at": 0.0, "age_s": 5, "size_bytes": 1, "is_damaged": False, "before_update_of": []}
RESTORE = {"id": "1", "kind": "restore", "slots": ["db/1"], "to": "n1", "step": "running"}


@pytest.mark.parametrize(
    ("last_step", "said"),
    [("running", "the command may still have taken effect"), ("starting", "the data is ready on n1")],
)
def test_a_restore_whose_home_exits_is_not_called_a_failure(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch, last_step: str, said: str
) -> None:
    clock = SimpleNamespace(monotonic=count(step=move_steps.UNKNOWN_S_MAX / 4).__next__, sleep=lambda seconds: None)
    monkeypatch.setattr(move_steps, "time", clock)
    last = {**RESTORE, "from": "n1", "step": last_step, "reason": "", "down": [], "kept": None}
    commands.answers = {
        "restore_snapshot": {**RESTORE, "snapshot": {**SNAPSHOT, "node_name": "n1"}},
        "replication": [{"groups": [{"operations": [last]}]}, {"groups": []}],
    }
    result = gary(agent, "restore", "shop/db", "--snapshot", "abcd1234", "--yes")
    assert result.exit_code == 1
    assert said in result.stderr
