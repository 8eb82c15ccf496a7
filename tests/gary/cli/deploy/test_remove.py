"""``gary remove`` reports progress while the containers stop."""

from __future__ import annotations

import pytest

from gary.cli.deploy import remove
from gary.model.errors import CommandError, ErrorCode
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

REMOVED = {"removed": "shop", "has_replicated_data": False, "data_hosts": [], "kept_data": []}
GONE = {"deployment": "0", "here": False, "holders": []}
BOTH_STOPPING = GONE | {
    "here": True,
    "removal": [{"service": "db", "waits_for": ["web"]}, {"service": "web", "waits_for": []}],
}


@pytest.fixture(autouse=True)
def _no_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remove, "QUIET_S", 0.0)
    monkeypatch.setattr(remove, "POLL_INTERVAL_S", 0.0)


@pytest.mark.parametrize(
    "end", [GONE, GONE | {"here": True}, CommandError(ErrorCode.UNAVAILABLE, "all nodes are down")]
)
def test_each_step_is_shown_once(agent: AgentDouble, commands: PreparedCommands, end: object) -> None:
    commands.answers = {
        "remove": REMOVED,
        "holders": [BOTH_STOPPING, BOTH_STOPPING, GONE | {"holders": [{"name": "b"}]}, end],
    }
    result = gary(agent, "remove", "shop")
    assert (result.exit_code, result.stdout) == (0, "removed shop\n")
    assert result.stderr.splitlines() == ["stopping web; then db", "stopping containers on b"]


@pytest.mark.parametrize(
    ("flag", "message"), [("--detach", ""), ("--timeout=0", "the removal continues: stopping web")]
)
def test_the_wait_can_be_cut_short(agent: AgentDouble, commands: PreparedCommands, flag: str, message: str) -> None:
    commands.answers = {"remove": REMOVED, "holders": BOTH_STOPPING}
    result = gary(agent, "remove", "shop", flag)
    assert (result.exit_code, result.stdout) == (0, "removed shop\n")
    assert message in result.stderr


def test_an_interrupted_command_can_be_repeated(agent: AgentDouble, commands: PreparedCommands) -> None:
    missing = CommandError(ErrorCode.NOT_FOUND, "no such deployment")
    commands.answers = {"remove": missing, "holders": [BOTH_STOPPING, BOTH_STOPPING, GONE]}
    result = gary(agent, "remove", "shop")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "removed shop\n", "stopping web; then db\n")
    commands.answers = {"remove": missing, "holders": GONE}
    assert gary(agent, "remove", "shop").exit_code == 4


def test_the_kept_data_is_listed(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"remove": REMOVED | {"kept_data": [{"node_name": "b", "names": ["/srv/a", "data"]}]}}
    assert gary(agent, "remove", "shop", "--detach").stderr == "data kept on b: /srv/a, data\n"
