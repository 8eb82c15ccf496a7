"""Tests of how ``gary deploy`` refuses and asks about moved tags, and of ``--keep-image``."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from gary.model.formats import READS
from tests.gary.agent_double import CLUSTER, AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, gary

MOVED = {"service": "db", "image": "postgres", "from": "0" * 12, "to": "1" * 12, "pull_policy_keeps": True}


@pytest.fixture
def file(commands: PreparedCommands, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A Compose file whose ``db`` has a moved tag, on a machine without Docker."""
    monkeypatch.setenv("PATH", str(tmp_path))
    commands.answers = {
        "version": {"cluster": CLUSTER.hex(), "settled": READS},
        "resolve": [{"node": "a", "services": {}, "notes": [], "moved_tags": [MOVED], "kept": True}],
        "deploy": DEPLOYED,
    }
    (tmp_path / "app.yaml").write_text("name: shop\nservices:\n  db: {image: postgres}\n  web: {image: nginx}\n")
    return tmp_path / "app.yaml"


def steps(commands: PreparedCommands) -> list[tuple[str, object]]:
    return [(op, arguments.get("kept")) for op, arguments in commands.asked if op in ("resolve", "deploy")]


@pytest.mark.parametrize(
    ("row", "setting"),
    [
        (MOVED, "'pull_policy: missing'"),
        (MOVED | {"pull_policy_keeps": False, "from_digest": "sha256:00"}, "'image: postgres@sha256:00'"),
        (MOVED | {"pull_policy_keeps": False}, "the old version instead of postgres"),
    ],
)
def test_without_a_terminal_nothing_is_deployed_and_the_error_says_how_to_choose(
    agent: AgentDouble, commands: PreparedCommands, file: Path, row: dict[str, object], setting: str
) -> None:
    commands.answers["resolve"] = [{"node": "a", "services": {}, "notes": [], "moved_tags": [row]}]
    result = gary(agent, "deploy", file, "--detach")
    assert (result.exit_code, steps(commands)) == (5, [("resolve", None)])
    assert ("nothing was deployed" in result.stderr, "[y/N]" in result.stderr) == (True, False)
    assert "the tag postgres has moved to another image (111111111111)" in result.stderr
    assert f"set {setting} in the file, or add '--keep-image db'" in result.stderr
    assert "set 'pull_policy: always', or add '--yes'" in result.stderr


@pytest.mark.parametrize(("policy", "flag"), [("always", "--detach"), ("daily", "--detach"), ("missing", "-dy")])
def test_the_file_or_a_flag_can_choose_the_new_image(agent: AgentDouble, file: Path, policy: str, flag: str) -> None:
    file.write_text(f"name: shop\nservices:\n  db: {{image: postgres, pull_policy: {policy}}}\n")
    answer = json.loads(gary(agent, "deploy", file, flag, "--json").stdout)
    assert (answer["moved_tags"], answer.get("warnings", [])) == ([MOVED], [])


def test_a_dry_run_shows_the_plan_and_that_the_deploy_needs_a_choice(agent: AgentDouble, file: Path) -> None:
    answer = json.loads(gary(agent, "deploy", file, "--dry-run", "--json").stdout)
    assert answer["moved_tags"] == [MOVED]
    assert "will ask, or refuse without a terminal: the tag postgres" in answer["warnings"][0]


@pytest.mark.long
@pytest.mark.parametrize(
    ("flag", "keys", "code", "asked"),
    [
        ("--detach", b"\n", 0, [("resolve", None), ("resolve", {"db": None}), ("deploy", None)]),
        ("--detach", b"y\n", 0, [("resolve", None), ("resolve", None), ("deploy", None)]),
        ("--detach", b"\x04", 5, [("resolve", None)]),
        ("-dy", b"", 0, [("resolve", None), ("deploy", None)]),
        ("--dry-run", b"", 0, [("resolve", None), ("deploy", None)]),
    ],
)
def test_on_a_terminal_the_user_decides_before_anything_is_deployed(
    agent: AgentDouble, commands: PreparedCommands, file: Path, flag: str, keys: bytes, code: int, asked: list[object]
) -> None:
    keyboard, line = pty.openpty()
    try:
        os.write(keyboard, keys)
        command = [sys.executable, "-m", "gary", "--socket", str(agent.socket_path), "deploy", str(file), flag]
        result = subprocess.run(command, stdin=line, stdout=line, stderr=line, timeout=120)
        shown = os.read(keyboard, 4096)
    finally:
        os.close(keyboard)
        os.close(line)
    assert (result.returncode, steps(commands)) == (code, asked)
    assert (shown.count(b"(111111111111)"), b"[y/N]" in shown) == (flag != "-dy", bool(keys))


def test_an_image_that_the_file_builds_is_no_moved_tag(agent: AgentDouble, file: Path) -> None:
    file.write_text("name: shop\nservices:\n  db: {image: postgres, build: .}\n")
    result = gary(agent, "deploy", file, "--detach", "--no-build")
    assert (result.exit_code, "has moved" in result.stderr) == (0, False)


def test_a_kept_image_is_not_built(agent: AgentDouble, commands: PreparedCommands, file: Path) -> None:
    file.write_text("name: shop\nservices:\n  db: {build: .}\n")
    assert gary(agent, "deploy", file, "--detach", "--keep-image", "db").exit_code == 0
    assert steps(commands) == [("resolve", {"db": None}), ("deploy", None)]


def test_a_misspelled_service_deploys_nothing(agent: AgentDouble, commands: PreparedCommands, file: Path) -> None:
    result = gary(agent, "deploy", file, "--keep-image", "bd")
    assert (result.exit_code, "available services: db, web" in result.stderr, steps(commands)) == (2, True, [])
