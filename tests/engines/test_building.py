"""``gary deploy`` of a file with ``build``, with each of Docker's two tools."""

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

    def deploy(self, word: str, *flags: str, ends_with: int = 0, **more: object) -> str:
        build = {"args": {"WORD": word}, "network": "none", **more}
        deploy = {"mode": "global", "update_config": {"failure_action": "rollback", "monitor": "1s"}}
        web = {"command": ["sh", "-c", RUN], "network_mode": "none", "stop_signal": "KILL", "deploy": deploy}
        file = self.directory / "compose.yaml"
        secrets = {"a": {"file": "page"}, "b": {"environment": "TOKEN"}}
        services = {"web": {**web, "build": build}}
        file.write_text(json.dumps({"name": self.name, "secrets": secrets, "services": services}))
        done = self.host.agent.run("deploy", str(file), *flags)
        assert done.exit_code == ends_with, done
        return done.talk + done.output


def page_at(host: Host) -> list[str]:
    (container,) = host.running()
    return host.docker("exec", container.id, "cat", "/page").split()


def test_each_build_runs_whatever_tags_there_are_and_a_rollback_finds_the_one_before(
    hosts: Cluster, tmp_path: Path
) -> None:
    (first,), second = hosts.start_agents(1), hosts.hosts[1]
    project = Project("app", first, tmp_path)
    (tmp_path / ".env").write_text("TOKEN=hunter2")
    inline = DOCKERFILE.replace("$", "$$")
    inline += "RUN --mount=type=secret,id=a --mount=type=secret,id=b cat /run/secrets/* >> /page"
    assert "hunter2" not in project.deploy("one", dockerfile_inline=inline, secrets=["a", "b"])
    assert page_at(first) == ["page", "one", "page", "hunter2"]
    first.docker("tag", "app-web", "app-web:v1")
    attested = first.engine.docker.has_containerd_store  # Each such build has a new id.
    project.deploy("two", provenance=attested)
    assert page_at(first) == ["page", "two"]

    project.deploy("broken", ends_with=1)  # This host has the only copy of the image whose tag that takes.
    hosts.eventually(
        lambda: first.agent.ask("/v1/deployments/app")["state"] == "whole", PATIENCE_S, "it is rolled back"
    )
    assert page_at(first) == ["page", "two"]

    second.engine.reinstall(CLASSIC)
    second.agent.start()
    second.agent.gary("join", "--token", first.agent.invite())
    hosts.eventually(second.running, PATIENCE_S, "it runs on the newcomer")
    assert page_at(second) == ["page", "two"]
    placed = hosts.placed([first, second])
    project.deploy("two", provenance=attested)
    assert "Dockerfile:6; nothing was deployed" in project.deploy("wrong", ends_with=1)
    assert hosts.placed([first, second]) == placed

    rows = second.agent.run("status", "app").output.splitlines()
    for host in (first, second):
        id = host.engine.ask("GET", "/containers/json")[0]["ImageID"].removeprefix("sha256:")[:12]
        assert id in host.docker("images", "-q").split()
        assert any(id in row and host.name in row for row in rows), rows

    first.agent.gary("remove", "app")
    hosts.eventually(lambda: not own_tags(first) + own_tags(second), PATIENCE_S, "Gary's tags go")
    assert {"app-web:latest", "app-web:v1"} <= set(first.engine.image_names())


@pytest.mark.old_docker
def test_without_buildx_what_is_built_runs_on_all_hosts_and_what_cannot_be_changes_nothing(
    hosts: Cluster, tmp_path: Path
) -> None:
    first, second = both = hosts.start_agents(2)
    # The user's own plug-in goes before the system's, so one that does not work means that there is none.
    plugin = Path(first.agent.docker_environment["DOCKER_CONFIG"], "cli-plugins", "docker-buildx")
    plugin.unlink()
    plugin.symlink_to(shutil.which("false") or "false")
    project = Project("classic", first, tmp_path)
    assert "classic-web would be built" in project.deploy("one", "--dry-run")
    assert "the image classic-web has not been built yet" in project.deploy("one", "--no-build", ends_with=2)
    assert "targets linux/s390x, but the nodes run" in project.deploy("one", platforms=["linux/s390x"], ends_with=2)

    assert "Step 1/4" in project.deploy("one", "-d", dockerfile_inline=DOCKERFILE.replace("$", "$$"))
    (image,) = first.agent.gary("status", "classic")["images"]
    assert (image["name"], sorted(image["held_by"])) == ("classic-web", ["h1", "h2"])
    hosts.eventually(lambda: hosts.count(both) == 2, PATIENCE_S, "it runs on both")
    placed = hosts.placed(both)
    assert page_at(second) == ["page", "one"]

    assert "nothing to change" in project.deploy("two", "--no-build")
    assert "Dockerfile:6; nothing was deployed" in project.deploy("wrong", ends_with=1)
    assert hosts.placed(both) == placed
