"""``gary drill`` passes on its options, shows both instances side by side, and exits with the result."""

from __future__ import annotations

import json

import pytest

from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

PASSED = {
    "passed": True,
    "name": "shop",
    "instance": "shop-drill",
    "node_name": "n1",
    "source": "copy",
    "backup": None,
    "data_age_s": 5,
    "healthy_after_s": 1.5,
    "is_kept": False,
    **{key: [] for key in ("failures", "volumes", "checks", "left_out", "not_checked", "logs")},
}


@pytest.mark.parametrize(
    ("line", "backup"),
    [("shop", None), ("shop --backup", "newest"), ("--backup shop", "newest"), ("shop --backup 3fa9c2d1", "3fa9c2d1")],
)
def test_the_backup_id_is_optional(agent: AgentDouble, commands: PreparedCommands, line: str, backup: str) -> None:
    commands.answers = {"drill": [PASSED]}
    assert gary(agent, "drill", *line.split()).exit_code == 0
    assert commands.given[-1][1]["backup"] == backup


def test_a_short_backup_id_is_not_blamed_on_another_argument(agent: AgentDouble) -> None:
    done = gary(agent, "cp", "--backup", "3655", "shop/db:/data/.", "out")
    assert (done.exit_code, "invalid --backup '3655'" in done.output) == (2, True), done.output


def test_a_snapshot_is_named_with_its_generation(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"drill_snapshot": [{**PASSED, "source": "snapshot", "snapshot": "9c41e07b", "generation": 3}]}
    assert "from snapshot 9c41e07b, with generation 3" in gary(agent, "drill", "shop", "--snapshot", "9c41e07b").output
    assert commands.given[-1][1]["id"] == "9c41e07b"
    for options in (("--snapshot", ""), ("--snapshot", "9c41e07b", "--backup")):
        assert gary(agent, "drill", "shop", *options).exit_code == 2


def test_a_check_runs_in_a_shell_unless_it_is_a_json_array(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"drill": [PASSED]}
    gary(agent, "drill", "shop", "--check", "db=[ a = a ]", "--check", 'db/2=["count"]')
    assert commands.given[-1][1]["checks"] == [
        {"service": "db", "command": ["/bin/sh", "-c", "[ a = a ]"]},
        {"service": "db/2", "command": ["count"]},
    ]
    assert gary(agent, "drill", "shop", "--check", "psql --user=x").exit_code == 2


def test_a_failed_drill_has_a_report_and_exits_with_1(agent: AgentDouble, commands: PreparedCommands) -> None:
    outcomes = {"drill": {"output": "0\n", "error": ""}, "live": {"output": "12\x1b\n", "error": ""}}
    check = {"service": "db", "command": ["count"], **outcomes, "failure": "why"}
    volume = {"name": "shop_data", "slot": "db/1", "size_bytes": 2048, "files": 0}
    volume |= {"live_size_bytes": None, "live_files": None, "unavailable": None}
    report = {**PASSED, "passed": False, "failures": ["why"], "checks": [check], "volumes": [volume]}
    commands.answers = {"drill": [{"progress": "choosing a host"}, report]}
    shown, as_json = gary(agent, "drill", "shop"), gary(agent, "drill", "shop", "--json")
    lines = {" ".join(line.split()) for line in shown.stdout.splitlines()}
    assert lines >= {"shop_data db/1 2 KiB - 0 -", "0 12\\x1b", "shop: the drill FAILED", "why"}
    assert (shown.exit_code, as_json.exit_code, json.loads(as_json.stdout)) == (1, 1, report)
