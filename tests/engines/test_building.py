"""Tests ``gary deploy`` of a Compose file with ``build``, using buildx and the classic builder."""

from __future__ import annotations

import json
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.dockers import CLASSIC
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.images import own_tags

pytestmark = pytest.mark.engine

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


def page_at(host: Host) -> list[str]:
    (container,) = host.running()
    return host.docker("exec", container.id, "cat", "/page").split()


@pytest.mark.soak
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

    first.agent.gary("remove", "app")
    hosts.eventually(lambda: not own_tags(first) + own_tags(second), PATIENCE_S, "Gary's tags are removed")
    assert {"app-web:latest", "app-web:v1"} <= set(first.engine.image_names())


@pytest.mark.old_docker
def test_without_buildx_a_built_image_runs_on_all_hosts_and_a_failed_build_changes_nothing(
    hosts: Cluster, tmp_path: Path
) -> None:
    first, second = both = hosts.start_agents(2)
    # The user's plugin takes precedence over the system's, so a broken one disables buildx.
    plugin = Path(first.agent.docker_environment["DOCKER_CONFIG"], "cli-plugins", "docker-buildx")
    plugin.unlink()
    plugin.symlink_to(shutil.which("false") or "false")
    project = Project("classic", first, tmp_path)
    assert "classic-web would be built" in project.deploy("one", "--dry-run")
    assert "the image classic-web has not been built yet" in project.deploy("one", "--no-build", exit_code=2)
    assert "targets linux/s390x, but the nodes run" in project.deploy("one", platforms=["linux/s390x"], exit_code=2)

    assert "Step 1/4" in project.deploy("one", "-d", "-v", dockerfile_inline=DOCKERFILE.replace("$", "$$"))
    (image,) = first.agent.gary("status", "classic")["images"]
    assert (image["name"], sorted(image["held_by"])) == ("classic-web", ["h1", "h2"])
    hosts.eventually(lambda: hosts.count(both) == 2, PATIENCE_S, "the service runs on both hosts")
    placed = hosts.placed(both)
    assert page_at(second) == ["page", "one"]

    assert "nothing to change" in project.deploy("two", "--no-build")
    assert "Dockerfile:6; nothing was deployed" in project.deploy("wrong", exit_code=1)
    assert hosts.placed(both) == placed
