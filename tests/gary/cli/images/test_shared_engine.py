"""Tests of when the CLI lets the agent describe the images of the user's engine."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.cli.connection.client import Client
from gary.cli.images.docker import Docker
from gary.cli.images.early_connection import local_engine_url
from gary.cli.images.shared_engine import images_from_agent
from gary.core.client.local_artifacts import inspected_out
from gary.docker_client import socket_identity
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Origin, Pin, Variant
from tests.gary.agent_double import FIRST_QUESTIONS, AgentDouble, PreparedCommands

PIN = Pin(Origin.LOCAL, (Variant("linux/amd64", f"sha256:{'0' * 64}"),), volumes=("/data",))


@pytest.fixture(autouse=True)
def _failing_docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "docker").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "docker").chmod(0o755)
    for name in ("PATH", "DOCKER_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def client(agent: AgentDouble, commands: PreparedCommands, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Client:
    (tmp_path / "engine").touch()
    (tmp_path / "link").symlink_to("engine")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/link")
    commands.answers = {
        "version": {**FIRST_QUESTIONS["version"], "engine_socket": socket_identity(f"unix://{tmp_path}/engine")},
        "inspect_images": {"images": {"web": inspected_out(PIN), "db": inspected_out(None)}},
    }
    return Client(agent.socket_path, tmp_path / "key")


def test_an_agent_with_the_same_engine_describes_the_images(client: Client) -> None:
    found = images_from_agent(client, "shop", ["db", "web"])
    assert found == {"web": PIN}
    assert found["web"].volumes == ("/data",)


@pytest.mark.parametrize(
    "answers",
    [
        {"version": FIRST_QUESTIONS["version"]},
        {"version": {**FIRST_QUESTIONS["version"], "engine_socket": "1:2:3"}},
        {"holders": {"here": False, "holders": [{"node": "other"}]}},
    ],
    ids=["older", "with another engine", "not a member"],
)
def test_other_agents_learn_no_names(client: Client, commands: PreparedCommands, answers: dict[str, object]) -> None:
    commands.answers |= answers
    assert images_from_agent(client, "shop", ["web"]) is None
    assert "web" not in str(commands.asked)
    assert "shop" not in str(commands.asked)


def test_the_engine_is_asked_if_the_agent_refuses(client: Client, commands: PreparedCommands) -> None:
    commands.answers["inspect_images"] = CommandError(ErrorCode.REFUSED, "no")
    assert images_from_agent(client, "shop", ["web"]) is None


def test_an_image_that_disappears_before_its_upload_is_an_error() -> None:
    with pytest.raises(CommandError, match="changed during the deploy"):
        Docker().require("web", PIN.variants[0])


@pytest.mark.parametrize(
    ("variables", "config", "url"),
    [
        ({}, "{}", "unix:///var/run/docker.sock"),
        ({}, '{"currentContext": "far"}', ""),
        ({}, "[", ""),
        ({"DOCKER_HOST": "unix:///a"}, '{"currentContext": "far"}', "unix:///a"),
        ({"DOCKER_HOST": "ssh://far"}, "{}", ""),
        ({"DOCKER_HOST": "unix:///a", "DOCKER_CONTEXT": "far"}, "{}", ""),
    ],
)
def test_contexts_and_remote_engines_are_left_to_the_docker_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], config: str, url: str
) -> None:
    (tmp_path / "config.json").write_text(config)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert local_engine_url() == url
