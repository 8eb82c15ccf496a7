"""Tests ``gary deploy`` of a Compose file with ``build``, using buildx."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.dockers import CLASSIC
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.images.support import own_tags

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0
RUN = "! grep -q broken /page && sleep 100000"
DOCKERFILE = f"""\
FROM {IMAGE}
ARG WORD
# what it says
COPY page \\
     /page
RUN test "$WORD" != wrong && echo "$WORD" >> /page
"""


@dataclass
class Project:
    """The application ``name``, which is built and deployed on ``host``."""

    name: str
    host: Host
    directory: Path

    def __post_init__(self) -> None:
        (self.directory / "Dockerfile").write_text(DOCKERFILE)
        (self.directory / "page").write_text("page\n")

    def deploy(self, word: str, *flags: str, exit_code: int = 0, **more: object) -> str:
        build = {"args": {"WORD": word}, "network": "none", **more}
        deploy = {"mode": "global", "update_config": {"failure_action": "rollback", "monitor": "1s"}}
        web = {"command": ["sh", "-c", RUN], "network_mode": "none", "stop_signal": "KILL", "deploy": deploy}
        file = self.directory / "compose.yaml"
        secrets = {"a": {"file": "page"}, "b": {"environment": "TOKEN"}}
        services = {"web": {**web, "build": build}}
        file.write_text(json.dumps({"name": self.name, "secrets": secrets, "services": services}))
        done = self.host.agent.run("deploy", str(file), *flags)
        assert done.exit_code == exit_code, done
        return done.talk + done.output

    def deploy_several(self) -> str:
        """Deploy two equal builds, and one whose Dockerfile names the second image."""
        equal = {"args": {"WORD": "1"}, "network": "none"}
        child = {"dockerfile_inline": "FROM several-two\nRUN echo child >> /page", "network": "none"}
        usual = {"command": ["sh", "-c", RUN], "network_mode": "none", "stop_signal": "KILL"}
        services = {name: {**usual, "build": build} for name, build in {"one": equal, "two": equal}.items()}
        services["child"] = {**usual, "build": child, "depends_on": ["two"]}
        (file := self.directory / "several.yaml").write_text(json.dumps({"name": "several", "services": services}))
        done = self.host.agent.run("deploy", str(file))
        assert done.exit_code == 0, done
        return done.talk


def page_at(host: Host) -> list[str]:
    (container,) = host.running()
    return host.docker("exec", container.id, "cat", "/page").split()


def test_each_build_is_deployed_regardless_of_tags_and_a_rollback_finds_the_previous_image(
    hosts: Cluster, tmp_path: Path
) -> None:
    (first,), second = hosts.start_agents(1), hosts.hosts[1]
    project = Project("app", first, tmp_path)
    (tmp_path / ".env").write_text("TOKEN=hunter2")
    inline = DOCKERFILE.replace("$", "$$")
    inline += "RUN --mount=type=secret,id=a --mount=type=secret,id=b cat /run/secrets/* >> /page"
    assert "hunter2" not in project.deploy("one", "--verbose", dockerfile_inline=inline, secrets=["a", "b"])
    assert page_at(first) == ["page", "one", "page", "hunter2"]
    first.docker("tag", "app-web", "app-web:v1")
    attested = first.engine.docker.has_containerd_store  # Each such build has a new id.
    project.deploy("two", provenance=attested)
    assert page_at(first) == ["page", "two"]

    project.deploy("broken", exit_code=1)  # This build takes the tag from the only copy of the previous image.
    hosts.eventually(
        lambda: first.agent.ask("/v1/deployments/app")["state"] == "whole", PATIENCE_S, "the update is rolled back"
    )
    assert page_at(first) == ["page", "two"]

    outcomes = [row["outcome"] for row in first.agent.gary("history", "app")["generations"]]
    assert outcomes[1:] == ["failed", "succeeded", "succeeded"]
    first.agent.gary("rollback", "app", "1")
    assert page_at(first) == ["page", "one", "page", "hunter2"]
    first.agent.gary("stop", "app")
    assert not first.running()
    first.agent.gary("rollback", "app")
    first.agent.gary("start", "app")
    assert page_at(first) == ["page", "two"]

    second.engine.reinstall(CLASSIC)
    second.agent.start()
    second.agent.gary("join", "--token", first.agent.invite())
    hosts.eventually(second.running, PATIENCE_S, "the service runs on the new node")
    assert page_at(second) == ["page", "two"]
    placed = hosts.placed([first, second])
    project.deploy("two", provenance=attested)
    assert "Dockerfile:6; nothing was deployed" in project.deploy("wrong", exit_code=1)
    assert hosts.placed([first, second]) == placed

    rows = second.agent.run("status", "app", "--verbose").output.splitlines()
    for host in (first, second):
        id = host.engine.ask("GET", "/containers/json")[0]["ImageID"].removeprefix("sha256:")[:12]
        assert id in host.docker("images", "-q").split()
        assert any(id in row and host.name in row for row in rows), rows

    said = project.deploy_several()
    assert "building several-one, several-two for" in said
    assert said.count("uploaded several-") <= 2
    for service, words in {"one": ["page", "1"], "two": ["page", "1"], "child": ["page", "1", "child"]}.items():
        assert first.docker("run", "--rm", "--network=none", f"several-{service}", "cat", "/page").split() == words
    first.agent.gary("remove", "several")

    first.agent.gary("remove", "app")
    hosts.eventually(lambda: not own_tags(first) + own_tags(second), PATIENCE_S, "Gary's tags are removed")
    assert {"app-web:latest", "app-web:v1"} <= set(first.engine.image_names())
