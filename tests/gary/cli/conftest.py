"""Fixtures for CLI tests: a fake agent that returns prepared responses, and a Compose file to deploy."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import COMPOSE


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentDouble]:
    with AgentDouble(tmp_path_factory.mktemp("agent") / "agent.sock", PreparedCommands()) as agent:
        yield agent


@pytest.fixture
def commands(agent: AgentDouble) -> PreparedCommands:
    agent.commands.answers = {}
    agent.commands.endless = frozenset()
    agent.commands.asked.clear()
    return agent.commands


@pytest.fixture
def compose_file(tmp_path: Path) -> Path:
    file = tmp_path / "app.yaml"
    file.write_text(COMPOSE)
    return file
