"""Tests that an agent describes the images of its engine exactly as the CLI would."""

from __future__ import annotations

import pytest

from gary.cli.client import Client
from gary.cli.images.docker import Docker
from gary.cli.images.shared_engine import images_from_agent
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine


def test_an_agent_answers_only_for_its_own_engine(hosts: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    (host,), names = hosts.start_agents(1), [IMAGE, "missing"]
    for name, value in host.agent.docker_environment.items():
        monkeypatch.setenv(name, value)
    client, expected = Client(host.agent.socket, host.agent.directory / "operator.key"), Docker().local_images(names)
    assert list(expected) == [IMAGE]
    hosts.eventually(lambda: images_from_agent(client, "shop", names) == expected, 30.0, "the agent knows its engine")
    monkeypatch.setenv("DOCKER_HOST", hosts.hosts[1].engine.url)
    assert images_from_agent(client, "shop", names) is None
