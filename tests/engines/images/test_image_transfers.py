"""Tests image transfers between hosts, without a registry and under failures."""

from __future__ import annotations

import base64
import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.engines.applications import SLEEP, slots
from tests.engines.canaries import canary, files, found, memory, words_of
from tests.engines.dockers import CLASSIC, INSTALLED
from tests.engines.engines import ARCHITECTURE
from tests.engines.hosts import Cluster, Host, cluster, power_off
from tests.engines.images.support import MB, NAME, built, fresh_image, images_running, own_tags, spread, stored
from tests.engines.networked import Inside
from tests.engines.registries import PASSWORD, USER, registry
from tests.engines.requirement import require_btrfs, require_engines

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0
LOGIN = {"password": PASSWORD, "login": base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()}


def join_cluster(newcomer: Host, by: Host) -> None:
    newcomer.agent.start()
    newcomer.agent.gary("join", "--token", by.agent.invite())


def word_at(host: Host) -> str:
    (container,) = host.running()
    return Inside(host, container.slot).run("/bin/cat", "/word")


@pytest.mark.platform
def test_an_image_built_in_any_store_runs_on_all_hosts_and_is_recovered_from_the_last_copy(
    hosts: Cluster, tmp_path
) -> None:
    hosts.hosts[1].engine.reinstall(CLASSIC)
    hosts.hosts[2].engine.reinstall(INSTALLED)
    first, second, third = everyone = hosts.start_agents(3)
    newcomer = hosts.hosts[3]
    for builder in everyone:
        word = canary("built")
        hosts.deploy(builder, built(spread(3), tmp_path, word))
        assert [word_at(host) for host in everyone] == [word] * 3

    join_cluster(newcomer, third)
    power_off([first, second])
    hosts.eventually(newcomer.running, PATIENCE_S, "the new node runs the service")
    assert word_at(newcomer) == word


@pytest.mark.parametrize("password", [PASSWORD, ""], ids=["private", "public"])
def test_a_registry_is_needed_for_the_first_pull_only(hosts: Cluster, password: str) -> None:
    first, second = both = hosts.start_agents(2)
    newcomer, publisher = hosts.hosts[2], hosts.hosts[-1]
    base = fresh_image(MB)
    older, image = fresh_image(1000, on=base.layers), fresh_image(1000, on=base.layers)
    with registry(publisher.machine, publisher.number, password=password) as server:
        names = [
            server.publish({ARCHITECTURE: each.layers}, f"web:{tag}") for tag, each in enumerate((older, image), 1)
        ]
        file = spread(2, names[0], resilience=2)
        if password:
            config = Path(first.agent.docker_environment["DOCKER_CONFIG"], "config.json")
            config.parent.mkdir(exist_ok=True)
            stale = base64.b64encode(f"{USER}:stale".encode()).decode()
            config.write_text(json.dumps({"auths": {server.address: {"auth": stale}}}))
            refused = first.agent.run("deploy", str(hosts.write(file)))
            assert refused.exit_code
            assert "docker login" in refused.talk
            assert first.agent.gary("ps")["deployments"] == []
            for host in both:
                host.docker("login", "--username", USER, "--password-stdin", server.address, stdin=password)
        hosts.deploy(first, file)
        assert images_running(both) == [older.top] * 2
        assert found(LOGIN, memory(second.agent.pid)) == []
        # The second host has the base layers from the first, so its engine does not download them (moby#49473).
        file = spread(2, names[1], resilience=2)
        hosts.deploy(second, file)
    assert images_running(both) == [image.top] * 2
    for host in both:
        assert found(LOGIN, files(host.agent.directory) + words_of(host.agent) + host.engine.log.read_bytes()) == []

    before = hosts.placed()
    assert "registry" in " ".join(hosts.deploy(first, file)["notes"])
    assert hosts.placed() == before

    join_cluster(newcomer, second)
    first.power_off()
    hosts.eventually(lambda: images_running([newcomer]) == [image.top], PATIENCE_S, "the new node runs the image")


def test_an_image_reaches_a_new_node_although_all_stored_copies_are_corrupt(hosts: Cluster) -> None:
    first, _ = both = hosts.start_agents(2)
    newcomer, mine = hosts.hosts[2], fresh_image(5 * MB)
    mine.give_to(first, NAME)
    hosts.deploy(first, spread(2, resilience=2))
    assert images_running(both) == [mine.top] * 2

    for host in both:  # Corrupt both blob stores, so that only the engines have an intact copy.
        with max(stored(host), key=lambda path: path.stat().st_size).open("r+b") as layer:
            layer.seek(MB)
            layer.write(b"damage")
    join_cluster(newcomer, first)
    first.agent.gary("scale", "shop", "web=3", "--detach")
    hosts.eventually(lambda: images_running([newcomer]) == [mine.top], PATIENCE_S, "the new node runs the image")


def test_the_host_with_a_removed_applications_data_keeps_its_images_for_compose(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    users = fresh_image(1000)
    users.give_to(second, "taken:1")
    # Users' images outlast a test, so no other test may use these names.
    places = (("db", "kept-db:1", second), ("web", "kept-web:1", first), ("other", "taken:1", first))
    services = {
        name: spread(1, image, f"node.hostname == {host.name}")["services"]["web"] for name, image, host in places
    }
    services["db"] |= {"volumes": ["data:/data"], "x-gary": {"colocate": False}}

    def tops() -> list[str]:
        present = [name for _, name, _ in places if name in second.engine.image_names()]
        return [second.engine.ask("GET", f"/images/{name}/json")["RootFS"]["Layers"][-1] for name in present]

    def deploy_and_remove_a_new_version() -> None:
        images = {service["image"]: fresh_image(1000) for service in services.values()}
        for name, image in images.items():
            image.give_to(first, name)
        hosts.deploy(first, {**spread(1, resilience=2), "services": services, "volumes": {"data": {}}})
        first.agent.gary("remove", "shop")
        hosts.eventually(lambda: not stored(second), PATIENCE_S, "Gary's copies are removed")
        assert tops() == [images["kept-db:1"].top, images["kept-web:1"].top, users.top]

    deploy_and_remove_a_new_version()
    deploy_and_remove_a_new_version()


def test_an_interrupted_transfer_resumes_and_no_layer_is_sent_twice(hosts: Cluster) -> None:
    first, second = both = hosts.start_agents(2)
    image = fresh_image(40 * MB)
    image.give_to(first, NAME)
    file, began = spread(2, resilience=1), second.bytes_carried()
    with first.sending_at("24mbit"):
        hosts.deploy(first, file, "--detach")
        hosts.eventually(lambda: second.bytes_carried() - began > 20 * MB, PATIENCE_S, "half of the image has arrived")
        first.power_off()
    assert not image.is_at(second)
    first.power_on()
    first.agent.start()
    hosts.eventually_each_once(slots(2), PATIENCE_S, "both replicas run")
    assert second.bytes_carried() - began < 55 * MB

    changed, began = fresh_image(1000, on=image.layers), second.bytes_carried()
    changed.give_to(first, NAME)
    hosts.deploy(first, file)
    assert images_running(both) == [changed.top] * 2
    assert second.bytes_carried() - began < MB


def test_a_full_disk_at_the_receiver_is_reported_and_no_partial_image_is_loaded(hosts: Cluster) -> None:
    first, second = hosts.hosts[:2]
    image = fresh_image(30 * MB)
    image.give_to(first, NAME)
    with second.small_disk("16m"):
        hosts.start_agents(2)
        hosts.deploy(first, spread(2, resilience=1), "--detach")
        hosts.eventually(
            lambda: "disk" in json.dumps(first.agent.ask("/v1/deployments/shop")),
            PATIENCE_S,
            "the status reports the full disk",
        )
        assert not image.is_at(second)
        second.machine.run(["mount", "-o", "remount,size=8g", str(second.agent.directory)])
        hosts.eventually_each_once(slots(2), PATIENCE_S, "the transfer resumes once there is space")


@pytest.mark.parametrize("is_pulled", [False, True], ids=["loaded", "pulled"])
def test_an_image_that_a_holder_has_not_run_survives_a_power_cut(is_pulled: bool) -> None:
    require_engines()
    require_btrfs()
    with cluster(2, has_disks=True) as hosts, ExitStack() as stack:
        (home,), holder = hosts.start_agents(1), hosts.hosts[1]
        image, name = fresh_image(MB), NAME
        if is_pulled:
            server = stack.enter_context(registry(home.machine, home.number, password=""))
            name = server.publish({ARCHITECTURE: image.layers}, NAME)
        else:
            image.give_to(home, name)
        service = {"image": name, "command": SLEEP, "volumes": ["data:/data"], "x-gary": {"replicate": True}}
        hosts.deploy(home, {"name": "shop", "services": {"db": service}, "volumes": {"data": {}}})
        join_cluster(holder, home)

        def tags() -> list[str]:
            return [tag for tag in own_tags(holder) if "travelling" in tag]

        def is_held() -> bool:
            """A pulled image gets its tag after the pull, and a loaded one during the load."""
            return is_pulled or b"gary_content_loads_total 1" in holder.agent.read("/metrics")

        hosts.eventually(lambda: tags() and is_held(), PATIENCE_S, "the holder has the image")
        holder.cut_power()
        holder.power_on()

        size = holder.docker("run", "--rm", "--network=none", tags()[0], "/bin/busybox", "stat", "-c%s", "/ballast-0")
        assert int(size) == MB
