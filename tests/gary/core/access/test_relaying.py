"""Tests that a real agent relays commands for a deployment it does not store, and keeps none of them in memory."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.engines.canaries import canary, found, memory
from tests.gary.real_agents import REPOSITORY, RealAgent

pytestmark = pytest.mark.long

CANARIES = {where: canary(where) for where in ("name", "command", "value", "label", "line")}
APPLICATION = f"""
name: {CANARIES["name"]}
x-gary: {{resilience: 1}}
services:
  web:
    x-gary: {{runtime: process}}
    command: sh -c 'echo {CANARIES["line"]} $$0; exec sleep 1000' {CANARIES["command"]}
    environment: {{SECRET: {CANARIES["value"]}}}
    labels: {{secret: {CANARIES["label"]}}}
    stop_grace_period: 0s
    deploy:
      replicas: 1
      placement: {{constraints: [node.labels.role == worker]}}
"""


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[RealAgent, RealAgent]]:
    """A member that runs the application, and an agent of the same cluster that is not a member."""
    directory = tmp_path_factory.mktemp("relaying")
    member, outside = RealAgent(directory / "member", "--label", "role=worker"), RealAgent(directory / "outside")
    with member, outside:
        token = gary(member, "invite").strip()
        gary(outside, "join", "--token-file", "-", given=token)
        gary(member, "deploy", "-", "--detach", given=APPLICATION)
        member.until(lambda: CANARIES["line"] in gary(member, "logs", CANARIES["name"]), "nothing was written")
        yield member, outside
        member.lose_host()


def gary(agent: RealAgent, *words: str, given: str | None = None) -> str:
    done = agent.gary(*words, given=given)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_an_unauthorized_operator_is_refused_with_a_hint(agents: tuple[RealAgent, RealAgent]) -> None:
    member, outside = agents
    own = gary(outside, "key").strip()
    for words in (["status"], ["scale", "web=2"], ["logs"], ["events"], ["remove"]):
        done = outside.gary(words[0], CANARIES["name"], *words[1:])
        assert done.returncode == 5, done.stdout
        assert f"the key {own} is not authorized for" in done.stderr
        assert " grant " in done.stderr
    seen = outside.gary("ps")
    assert "1 more deployment is not shown: your operator key has no access" in seen.stderr
    assert CANARIES["name"] not in seen.stdout
    assert f"refused a command: the key {own}" in gary(member, "events", CANARIES["name"])
    assert outside.gary("status", "nowhere").returncode == 4


def test_a_granted_operator_can_use_any_agent_and_the_relay_retains_no_data(
    agents: tuple[RealAgent, RealAgent],
) -> None:
    member, outside = agents
    name = CANARIES["name"]
    gary(member, "grant", name, gary(outside, "key", name).strip())
    assert json.loads(gary(outside, "status", name, "--json"))["state"] in ("whole", "converging")
    assert CANARIES["command"] in gary(outside, "logs", name, "--tail", "5")
    assert name in gary(outside, "ps")
    assert "generation 1 was deployed" in gary(outside, "events", name)
    assert gary(outside, "promises", name)
    gary(outside, "deploy", "-", "--dry-run", given=APPLICATION.replace("replicas: 1", "replicas: 2"))
    gary(outside, "scale", name, "web=2", "--detach")
    assert outside.gary("release", f"{name}/web/1").returncode == 5
    with started(outside, "logs", name, "-f") as (logs, line), started(outside, "events", name, "-f") as (events, _):
        assert line[: line.index(CANARIES["line"])] in (f"web/{index} | " for index in (1, 2))
        gary(outside, "grant", name, gary(outside, "key").strip(), "--revoke", "--json")
        for follower in (logs, events):
            assert "is no longer authorized" in follower.communicate(timeout=60)[1]
            assert follower.returncode == 5
    assert outside.gary("status", name).returncode == 5
    shown = found(CANARIES, memory(member.pid))
    assert {"name", "command", "value", "label"} <= set(shown), "the search finds what is there"
    assert found(CANARIES, memory(outside.pid)) == []
    for file in outside.state_dir.rglob("*"):
        assert not file.is_file() or found(CANARIES, file.read_bytes()) == []
    assert found(CANARIES, outside.log.read_bytes()) == []


@contextmanager
def started(agent: RealAgent, *words: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start a command that follows a stream, and yield its process and its first line."""
    command = [sys.executable, "-m", "gary", "--socket", str(agent.client.socket_path), *words]
    with subprocess.Popen(
        command, cwd=REPOSITORY, env=agent.environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        try:
            yield process, process.stdout.readline()
        finally:
            process.terminate()


def test_the_operator_key_file_must_be_private(agents: tuple[RealAgent, RealAgent], tmp_path: Path) -> None:
    _, outside = agents
    assert outside.gary("key").returncode == 0
    file = outside.directory / "home" / ".config" / "gary" / "operator.key"
    assert file.stat().st_mode & 0o777 == 0o600
    assert file.parent.stat().st_mode & 0o777 == 0o700
    file.chmod(0o640)
    try:
        done = outside.gary("key")
    finally:
        file.chmod(0o600)
    assert (done.returncode, done.stdout) == (1, "")
    assert "chmod 600" in done.stderr
