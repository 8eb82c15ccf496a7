"""``gary deploy`` of a file with ``build``, with each of Docker's two tools."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine

DOCKERFILE = f"""\
FROM {IMAGE}
ARG WORD
# what it says
COPY page \\
     /page
RUN test "$WORD" != wrong && echo "$WORD" >> /page
"""


@pytest.fixture(params=["classic", "buildx"])
def tool(request: pytest.FixtureRequest, hosts: Cluster) -> str:
    """The user's own plug-in goes before the system's, so one that does not work means that there is none."""
    if request.param == "classic":
        plugin = Path(hosts.hosts[0].agent.docker_environment["DOCKER_CONFIG"], "cli-plugins", "docker-buildx")
        plugin.unlink()
        plugin.symlink_to("/bin/false")
    return request.param


def test_what_is_built_runs_on_all_hosts_and_what_cannot_be_changes_nothing(
    hosts: Cluster, tool: str, tmp_path: Path
) -> None:
    first, second = both = hosts.start_agents(2)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / "page").write_text(f"{tool}\n")

    def deploy(word: str, *flags: str, ends_with: int = 0, **more: object) -> str:
        build = {"args": {"WORD": word}, "network": "none", **more}
        web = {"command": "sleep 100000", "network_mode": "none", "stop_signal": "KILL", "deploy": {"mode": "global"}}
        file = tmp_path / "compose.yaml"
        secrets = {"a": {"file": "page"}, "b": {"environment": "TOKEN"}}
        file.write_text(json.dumps({"name": tool, "secrets": secrets, "services": {"web": {**web, "build": build}}}))
        done = first.agent.run("deploy", str(file), *flags)
        assert done.exit_code == ends_with, done
        return done.talk + done.output

    def page() -> list[str]:
        (container,) = second.running()
        return second.docker("exec", container.id, "cat", "/page").split()

    if tool == "classic":  # These come to no build, so once is enough.
        assert "classic-web would be built" in deploy("one", "--dry-run")
        assert "has not made the image" in deploy("one", "--no-build", ends_with=2)
        assert "absent is missing" in deploy("one", context="absent", ends_with=2)
        assert "is for linux/s390x, and the nodes run" in deploy("one", platforms=["linux/s390x"], ends_with=2)

    assert ("Step 1/4" in deploy("one", "-d")) == (tool == "classic")
    (image,) = first.agent.gary("status", tool)["images"]
    assert (image["name"], sorted(image["held_by"])) == (f"{tool}-web", ["h1", "h2"])
    hosts.eventually(lambda: hosts.count(both) == 2, 60, "it runs on both")
    placed = hosts.placed(both)
    assert page() == [tool, "one"]
    assert first.docker("images", "-q", f"{tool}-web").strip() in second.agent.run("status", tool).output

    assert "nothing to change" in deploy("one")
    assert "nothing to change" in deploy("two", "--no-build")
    assert "Dockerfile:6; nothing was deployed" in deploy("wrong", ends_with=1)
    assert hosts.placed(both) == placed

    inline = DOCKERFILE.replace("$", "$$")
    if tool == "classic":
        deploy("two", dockerfile_inline=inline)
        assert page() == [tool, "two"]
    else:
        (tmp_path / ".env").write_text("TOKEN=hunter2")
        inline += "RUN --mount=type=secret,id=a --mount=type=secret,id=b cat /run/secrets/* >> /page"
        assert "hunter2" not in deploy("two", dockerfile_inline=inline, secrets=["a", "b"])
        assert page() == [tool, "two", tool, "hunter2"]
