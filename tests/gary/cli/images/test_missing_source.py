"""Tests a deploy of a service with ``image`` and ``build`` from a directory that lacks its sources."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, gary


@pytest.mark.parametrize(
    ("keys", "exit_code", "expected"),
    [
        ("image: x", 0, "web has no Dockerfile here, so x is used without a build"),
        ("image: x, pull_policy: build", 2, "does not exist"),
        ("user: app", 2, "does not exist"),
    ],
)
def test_only_an_image_that_may_be_pulled_needs_no_dockerfile(
    tmp_path: Path,
    agent: AgentDouble,
    commands: PreparedCommands,
    monkeypatch: pytest.MonkeyPatch,
    keys: str,
    exit_code: int,
    expected: str,
) -> None:
    monkeypatch.setenv("PATH", "")
    commands.answers["deploy"] = DEPLOYED
    (tmp_path / "compose.yaml").write_text(f"name: shop\nservices: {{web: {{build: ./source, {keys}}}}}")
    result = gary(agent, "deploy", tmp_path / "compose.yaml", "--dry-run")
    assert (result.exit_code, expected in " ".join(result.output.split())) == (exit_code, True)
