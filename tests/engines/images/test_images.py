"""A journey of images between two hosts: built, changed, in conflict, kept and removed."""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

import pytest

from gary.cli.images.images_output import under_replicated
from tests.engines.applications import SLEEP, application
from tests.engines.dockers import CLASSIC, INSTALLED, also_on
from tests.engines.engines import ARCHITECTURE, request
from tests.engines.hosts import Cluster, Host
from tests.engines.images.support import MB, NAME, fresh_image, images_running, own_tags, spread, stored
from tests.engines.images.test_building import DOCKERFILE, Project, page_at
from tests.engines.images.test_kept_images import deploy_keeping
from tests.engines.registries import registry

pytestmark = [pytest.mark.engine, also_on(CLASSIC, INSTALLED)]

NODES = 2
PATIENCE_S = 90.0


def test_a_conflicting_tag_runs_one_image_and_only_garys_images_are_removed(hosts: Cluster, nodes: list[Host]) -> None:
    (first, second), mine, theirs = nodes, fresh_image(1000), fresh_image(1000)
    mine.give_to(first, NAME)
    theirs.give_to(second, NAME)
    hosts.deploy(first, spread(2, resilience=2, name="conflict"))
    assert images_running(nodes) == [mine.top] * 2

    first.agent.gary("remove", "conflict")
    hosts.eventually(
        lambda: not any(stored(host) or own_tags(host) for host in nodes), PATIENCE_S, "Gary's copies are removed"
    )
    assert not mine.is_at(second)
    tagged = [host.engine.ask("GET", f"/images/{NAME}/json")["RootFS"]["Layers"][-1] for host in nodes]
    assert tagged == [mine.top, theirs.top]


def test_an_image_that_only_another_host_has_is_copied_by_the_first_deploy(hosts: Cluster, nodes: list[Host]) -> None:
    (first, owner), image = nodes, fresh_image(1000)
    image.give_to(owner, "elsewhere:1")
    hosts.deploy(first, application(1, name="found", image="elsewhere:1"))
    assert [row["action"] for row in first.agent.gary("history", "found")["generations"]] == ["pin", "deploy"]
    assert not under_replicated(first.agent.gary("status", "found"))
    assert first.agent.run("drain", owner.name, "--timeout", "30").exit_code == 0
    assert images_running([first]) == [image.top]
    first.agent.run("undrain", owner.name)
    owner.engine.remove_tag("elsewhere:1")


def test_a_changed_layer_reaches_another_host_without_an_export_or_the_base_layers(
    hosts: Cluster, nodes: list[Host]
) -> None:
    first, second = both = nodes
    image, since_s = fresh_image(2 * MB), time.time()
    changed = fresh_image(1000, on=image.layers)
    image.give_to(second, "base:1")
    changed.give_to(first, NAME)
    began = second.bytes_carried()
    hosts.deploy(first, spread(2, resilience=1, name="changed"))
    assert images_running(both) == [changed.top] * 2
    assert second.bytes_carried() - began < MB
    for host in both:
        _, events = request(host.engine.socket, "GET", f"/events?since={since_s:.3f}&until={time.time():.3f}")
        assert {"load", "save"} & {json.loads(line)["Action"] for line in events.splitlines()} == {"load"}
    second.engine.remove_tag("base:1")


def test_a_running_image_is_kept_and_copied_after_a_pull_has_moved_its_tag(hosts: Cluster, nodes: list[Host]) -> None:
    first, owner = both = nodes
    publisher, old, new = hosts.hosts[-1], fresh_image(1000), fresh_image(1000)
    with registry(publisher.machine, publisher.number) as server:
        name = server.publish({ARCHITECTURE: old.layers}, "db:latest")
        owner.docker("run", "--detach", "--name", "old", "--network", "host", name, *SLEEP)
        server.publish({ARCHITECTURE: new.layers}, "db:latest")
        server.pull(owner.engine, name)
        file = application(2, image=name, volumes=("data:/data",), per_node_max=1)
        server.stop()
        deploy_keeping(hosts, first, owner, file)
        assert images_running(both) == [old.top] * 2

        server.start()
        before = hosts.placed()
        assert "--keep-image web" in hosts.deploy(first, file, "--dry-run")["warnings"][0]
        refused = first.agent.run("deploy", str(hosts.write(file)))
        assert (refused.exit_code, "set 'pull_policy: missing'" in refused.talk) == (5, True), refused.talk
        file["services"]["web"]["pull_policy"] = "missing"
        assert "moved_tags" not in hosts.deploy(first, file)
        del file["services"]["web"]["pull_policy"]
        assert "moved_tags" not in hosts.deploy(first, file, "--keep-image", "web")
        server.publish({ARCHITECTURE: old.layers}, "db:latest")
        assert "moved_tags" not in hosts.deploy(first, file)
        assert hosts.placed() == before


def test_without_buildx_a_built_image_runs_on_all_hosts_and_a_failed_build_changes_nothing(
    hosts: Cluster, nodes: list[Host], tmp_path: Path
) -> None:
    first, second = both = nodes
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

    assert "classic: may be changed\n  ? web: its image would be built" in project.deploy("two", "--dry-run")
    assert "nothing to change" in project.deploy("two", "--no-build")
    assert "Dockerfile:6; nothing was deployed" in project.deploy("wrong", exit_code=1)
    assert hosts.placed(both) == placed
