"""A journey that searches hosts, links and memory for an application's words. Three hosts run it, and h4 does not."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.applications import application, slots
from tests.engines.canaries import Wire, canary, files, found, memory, tapped, words_of
from tests.engines.engines import IMAGE
from tests.engines.hosts import JOIN_TIMEOUT_S, Cluster, Host
from tests.engines.images.support import built, spread
from tests.engines.networked import Inside
from tests.engines.planted import EXTERNAL, PLACES, host_data, piped, plant, read_inside

pytestmark = pytest.mark.engine


@dataclass(frozen=True)
class Scene:
    """``wires`` has what ``member`` and ``outsider`` have received since before the deploy."""

    cluster: Cluster
    member: Host
    outsider: Host
    words: dict[str, str]
    wires: dict[Host, Wire]
    since_s: float


@contextmanager
def image_named(hosts: Cluster, name: str) -> Iterator[str]:
    """Tag the test image as ``name`` on every engine."""
    tag = f"{name}:1"
    for host in hosts.hosts:
        host.engine.tag_image(tag)
    try:
        yield tag
    finally:
        for host in hosts.hosts:
            if host.is_on and host.engine.answers():
                host.engine.remove_everything()
                host.engine.remove_tag(tag)


@pytest.fixture(scope="module")
def scene(shared_hosts: Cluster) -> Iterator[Scene]:
    hosts, since_s = shared_hosts, time.time()
    words = {where: canary(where) for where in ("name", "image", "command", "value", "label", *PLACES)}
    workers, outsider = hosts.start_agents(3, labels=lambda host: ["role=worker"]), hosts.hosts[3]
    (deployer, member, _), everyone = workers, [*workers, outsider]
    # Until an application uses a secret, any three nodes store it.
    piped(deployer, words["external"], "secret", "set", EXTERNAL)
    outsider.agent.start(arguments=["--label", "role=spare"])
    piped(outsider, deployer.agent.invite(), "join", "--token-file", "-")
    hosts.eventually(lambda: all(hosts.sees(host, everyone) for host in everyone), JOIN_TIMEOUT_S, "all have joined")
    with (
        image_named(hosts, words["image"]) as image,
        tapped(outsider.machine.network) as outside,
        tapped(member.machine.network) as inside,
        hosts.own_directories() as project,
    ):
        file = application(
            3,
            name=words["name"],
            image=image,
            command=("sh", "-c", f": {words['command']}; exec sleep 1000000"),
            environment={"SHOWN": words["value"]},
            labels={"secret": words["label"]},
            constraints=("node.labels.role == worker",),
            per_node_max=1,
        )
        plant(file, deployer.machine.outside(project), words)
        deployer.agent.gary("deploy", str(project / "compose.yaml"))
        assert hosts.each_once(slots(3), workers), hosts.report()
        yield Scene(hosts, member, outsider, words, {outsider: outside, member: inside}, since_s)


def held_by(host: Host) -> bytes:
    return memory(host.agent.pid) + files(host.agent.directory) + words_of(host.agent)


def test_a_member_has_the_secrets_configs_and_files_and_its_link_shows_none(scene: Scene) -> None:
    words, member = scene.words, scene.member
    assert found(words, read_inside(member)) == sorted(PLACES)
    assert set(found(words, memory(member.agent.pid))) >= words.keys() - {"large", "file", "tree"}
    assert found(words, files(member.agent.directory)) != []
    assert scene.wires[member].received()
    assert found(words, scene.wires[member].received()) == []


def test_no_secret_is_in_a_members_logs_events_metrics_processes_or_engine(scene: Scene) -> None:
    outputs = dict(host_data(scene.member, scene.since_s), log=scene.member.agent.log.read_bytes())
    control = " ".join(where for where, data in outputs.items() if "value" in found(scene.words, data))
    assert all(where in control for where in ("inspection", "engine's disk", "process")), "the search finds a variable"
    secrets = {where: scene.words[where] for where in PLACES}
    assert {where: seen for where, data in outputs.items() if (seen := found(secrets, data))} == {}


def test_a_non_member_answers_for_the_application_and_learns_nothing_of_it(scene: Scene) -> None:
    status = scene.outsider.agent.gary("status", scene.words["name"])
    assert sorted(slot["node_name"] for slot in status["slots"]) == ["h1", "h2", "h3"]
    assert found(scene.words, held_by(scene.outsider) + scene.wires[scene.outsider].received()) == []


@pytest.mark.soak
def test_a_non_member_relays_a_built_image_without_seeing_its_contents(scene: Scene, tmp_path: Path) -> None:
    member, words = scene.member, {"layer": canary("layer")}
    file = spread(1, IMAGE, f"node.hostname == {member}", resilience=1)
    id = scene.cluster.deploy(member, file)["id"]
    scene.cluster.deploy(scene.outsider, built(file, tmp_path, words["layer"]))
    assert Inside(member, "web/1", id).run("/bin/cat", "/word") == words["layer"]
    assert found(words, files(member.agent.directory)) == ["layer"]
    assert found(words, held_by(scene.outsider) + scene.wires[member].received()) == []
