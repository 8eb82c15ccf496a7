"""Tests that a deploy can keep the image of a running container, in both of Docker's image stores."""

from __future__ import annotations

import pytest

from gary.cli.connection.client import Client
from gary.compose import load
from gary.core.client.local_artifacts import LocalArtifacts, RunningImage
from gary.model.errors import CommandError
from gary.spec import to_json
from tests.engines.applications import SLEEP, application
from tests.engines.dockers import CLASSIC, INSTALLED, Docker, also_on
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.images.support import images_running

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0


def deploy_keeping(hosts: Cluster, through: Host, owner: Host, file: dict) -> None:
    """Deploy ``file`` with the image of the container ``old`` on ``owner``, without a Docker of the client's own."""
    id = owner.docker("inspect", "--format", "{{.Image}}", "old").strip()
    kept = {"web": RunningImage(owner.agent.ask("/v1/version")["node"], id)}
    artifacts = LocalArtifacts(lambda *upload: pytest.fail("it was uploaded"), lambda line: None, kept=kept)
    Client(through.agent.socket, through.agent.directory / "operator.key").deploy(
        {"spec": to_json(load(hosts.write(file), {}))}, artifacts
    )
    owner.docker("rm", "--force", "old")
    hosts.eventually(lambda: through.agent.gary("status", "shop")["state"] == "whole", PATIENCE_S, "it runs")


@also_on(CLASSIC, INSTALLED)
@pytest.mark.parametrize("fate", ["tagged", "untagged", "rebuilt"])
def test_a_running_image_that_one_host_has_built_is_kept_and_copied(
    hosts: Cluster, docker: Docker, fate: str, tmp_path
) -> None:
    hosts.hosts[1].engine.reinstall(docker)
    first, owner = both = hosts.start_agents(2)

    def build(word: str) -> None:
        (tmp_path / "word").write_text(word)
        (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY word /word\n")
        owner.docker("build", "--tag", "mine", str(tmp_path))

    build("old")
    owner.docker("run", "--detach", "--name", "old", "--network", "host", "mine", *SLEEP)
    (old,) = images_running([owner])
    if fate == "untagged":
        owner.docker("rmi", "--force", "mine")
    if fate == "rebuilt":
        build("new")
    file = application(2, image="mine", volumes=("data:/data",), per_node_max=1)
    if fate == "rebuilt" and docker.has_containerd_store:  # It deletes the old image, although a container runs it.
        with pytest.raises(CommandError, match="no longer has all of the image"):
            deploy_keeping(hosts, first, owner, file)
        assert first.agent.gary("ps")["deployments"] == []
        return
    deploy_keeping(hosts, first, owner, file)
    assert images_running(both) == [old] * 2
    plan = hosts.deploy(first, file, "--dry-run")
    assert ("moved_tags" in plan, plan["changes"][0]["action"]) == (False, "replace" if fate == "rebuilt" else "keep")
