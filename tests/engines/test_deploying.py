"""Tests that applications are deployed and removed, and that non-members learn nothing about them."""

from __future__ import annotations

import functools
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from gary.storage.sqlite import FILE_NAME
from tests.engines.applications import application, slots
from tests.engines.canaries import canary, copied, files, found, memory, tapped, words_of
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host
from tests.engines.planted import EXTERNAL, PLACES, piped, plant, read_inside

pytestmark = pytest.mark.engine

DEPLOY_TIMEOUT_S = 30.0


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


def settled_members(hosts: Cluster, host: Host, name: str) -> set[str]:
    """Wait until a deployment has converged with no pending invitations, and return its members' names."""

    def settled() -> set[str]:
        status = host.agent.ask(f"/v1/deployments/{name}")
        if status["state"] != "whole" or any(member["role"] == "invited" for member in status["members"]):
            return set()
        return {member["name"] for member in status["members"]}

    return hosts.eventually(settled, TAKE_OVER_TIMEOUT_S, f"the deployment has converged on {host}")


def test_01_twenty_replicas_run_on_five_hosts_and_a_sixth_stores_none_of_their_data(hosts: Cluster) -> None:
    words = {where: canary(where) for where in ("name", "image", "command", "value", "label", *PLACES)}
    workers, outsider = hosts.start_agents(5, labels=lambda host: ["role=worker"]), hosts.hosts[5]
    everyone = [*workers, outsider]
    # Until an application uses a secret, any three nodes store it.
    piped(workers[0], words["external"], "secret", "set", EXTERNAL)
    outsider.agent.start(arguments=["--label", "role=spare"])
    assert outsider.agent.run("join", "--token-file", "-", stdin=workers[0].agent.invite()).exit_code == 0
    hosts.eventually(lambda: all(hosts.sees(host, everyone) for host in everyone), 20, "all nodes see each other")
    with (
        image_named(hosts, words["image"]) as image,
        tapped(outsider.machine.network) as wire,
        tapped(workers[1].machine.network) as control,
        hosts.own_directories() as project,
    ):
        file = application(
            20,
            name=words["name"],
            image=image,
            command=("sh", "-c", f": {words['command']}; exec sleep 1000000"),
            environment={"SECRET": words["value"]},
            labels={"secret": words["label"]},
            constraints=("node.labels.role == worker",),
        )
        plant(file, workers[0].machine.outside(project), words)
        deployed = workers[0].agent.gary("deploy", str(project / "compose.yaml"))

        assert hosts.each_once(slots(20), workers), hosts.report()
        assert {len(running) for running in hosts.running(workers).values()} == {4}, hosts.report()
        assert hosts.count([outsider]) == 0

        # Positive control: the search finds the canaries on a member.
        assert found(words, read_inside(workers[1])) == sorted(PLACES)
        assert set(found(words, memory(workers[1].agent.pid))) >= words.keys() - {"large", "file", "tree"}
        assert found(words, files(workers[1].agent.directory)) != []
        # Traffic is encrypted with TLS, so even a member's link shows no canary.
        assert control.received()
        assert found(words, control.received()) == []

        assert found(words, memory(outsider.agent.pid)) == []
        assert found(words, files(outsider.agent.directory)) == []
        assert found(words, words_of(outsider.agent)) == []
        assert found(words, wire.received()) == []

        status = outsider.agent.gary("status", words["name"])
        assert status["id"] == deployed["id"]
        assert status["state"] == "whole"
        assert sum(slot["state"] == "healthy" for slot in status["slots"]) == 20
        assert {slot["node_name"] for slot in status["slots"]} == {host.name for host in workers}

        # The non-member relayed the response, but could not read it.
        assert found(words, memory(outsider.agent.pid)) == []
        assert found(words, files(outsider.agent.directory)) == []
        assert found(words, words_of(outsider.agent)) == []
        assert found(words, wire.received()) == []


@pytest.mark.soak
def test_05_non_members_take_over_and_know_nothing_before_they_join(hosts: Cluster) -> None:
    everyone = hosts.start_agents(6)
    words = {where: canary(where) for where in ("name", "image", "value")}
    with image_named(hosts, words["image"]) as image:
        file = application(5, name=words["name"], image=image, environment={"SECRET": words["value"]}, per_node_max=2)
        hosts.deploy(everyone[0], file)
        assert hosts.each_once(slots(5)), hosts.report()
        left = list(everyone)
        ever_members: set[str] = {everyone[0].name}
        newcomers: set[str] = set()
        while len(left) > 2:
            runners = [host for host in left if host.running()]
            ever_members |= settled_members(hosts, runners[0], words["name"])
            assert {host.name for host in runners} <= ever_members
            for outsider in (host for host in left if host.name not in ever_members):
                assert found(words, memory(outsider.agent.pid)) == [], outsider
                assert found(words, files(outsider.agent.directory)) == [], outsider
            victim = runners[0]
            left.remove(victim)
            victim.power_off()
            # two hosts may run four of the five
            wanted = min(5, 2 * len(left))
            hosts.eventually(
                functools.partial(are_running, hosts, left, wanted),
                TAKE_OVER_TIMEOUT_S,
                f"{wanted} replicas run on {left} after {victim} was lost",
            )
            newcomers |= {host.name for host in left if host.running()} - ever_members
        assert newcomers, "no non-member ever took over"

        def refused() -> bool:
            """Whether one slot is missing and the status has the reasons why nodes declined it."""
            status = left[0].agent.ask(f"/v1/deployments/{words['name']}")
            return [bool(slot["declined"]) for slot in status["missing"]] == [True] and status["state"] == "degraded"

        hosts.eventually(refused, TAKE_OVER_TIMEOUT_S, "one slot of five is missing, and the status says why")


def are_running(hosts: Cluster, left: list[Host], wanted: int) -> bool:
    """Whether ``wanted`` replicas run, with at most two on any host."""
    counts = [len(running) for running in hosts.running(left).values()]
    return sum(counts) == wanted and max(counts) <= 2


def test_09_a_removal_leaves_only_volumes_even_on_a_host_that_was_unreachable(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(5, volumes=("data:/data",), per_node_max=1))
    assert hosts.each_once(slots(5)), hosts.report()
    volumes = {host.name: host.engine.volumes() for host in everyone}
    assert all(len(names) == 1 for names in volumes.values()), volumes
    cut_off, present = everyone[3], [host for host in everyone if host.number != 4]
    cut_off.cut()
    hosts.eventually(lambda: hosts.sees(everyone[0], present), TAKE_OVER_TIMEOUT_S, f"{cut_off} is reported dead")

    present[1].agent.gary("remove", "shop")

    hosts.eventually(lambda: hosts.count(present) == 0, TAKE_OVER_TIMEOUT_S, "no container is left")
    assert hosts.count([cut_off]) == 1, "a disconnected host must not stop its containers"
    for host in present:
        assert host.agent.run("status", "shop", "--json").exit_code == 4
        assert host.agent.gary("ps")["deployments"] == []
    cut_off.restore()
    hosts.eventually(lambda: hosts.count() == 0, 2 * TAKE_OVER_TIMEOUT_S, f"{cut_off} removes its containers, too")
    hosts.eventually(
        lambda: all(host.agent.gary("ps")["deployments"] == [] for host in everyone), 10, "no node lists the deployment"
    )
    assert {host.name: host.engine.volumes() for host in everyone} == volumes
    assert all(host.engine.containers(running=False) == [] for host in everyone)


def test_10_a_bad_container_backs_off_and_is_tried_on_two_nodes_at_most(hosts: Cluster) -> None:
    begin_s = time.time()
    everyone = hosts.start_agents(5)
    registry = f"{canary('registry')}.invalid"
    hosts.deploy(everyone[0], application(1, name="exits", command=("sh", "-c", "echo broken; exit 7")), "--detach")
    hosts.deploy(everyone[0], application(1, name="no-image", image=f"{registry}/nothing:1"), "--detach")

    def tried_on() -> tuple[int, int]:
        """Count the engines that created a container, and those on which a pull failed."""
        created = sum(host.engine.has_created("gary.deployment", begin_s) for host in everyone)
        return created, sum(registry in host.engine.log.read_text() for host in everyone)

    def reasons_are_shown() -> bool:
        return all(
            expected in " ".join(slot["reason"] for slot in everyone[0].agent.ask(f"/v1/deployments/{name}")["slots"])
            for name, expected in (("exits", "7"), ("no-image", registry))
        )

    hosts.eventually(reasons_are_shown, TAKE_OVER_TIMEOUT_S, "the status shows why the slots fail")
    hosts.eventually(lambda: tried_on() == (2, 2), 60, "a second node tries each, too")
    # Repeating the same failure does not change the document, however often the container is restarted.
    hosts.eventually_constant(
        lambda: [document_changes(host) for host in everyone], 12, 60, "the documents stop changing"
    )
    assert tried_on() == (2, 2), hosts.report()
    assert reasons_are_shown()


def document_changes(host: Host) -> tuple[int, int]:
    """Return the count and total bytes of the changes and snapshots on the node's disk."""
    with copied(host.agent.directory / FILE_NAME) as disk:
        tables = ("change", "snapshot")
        rows = [
            disk.execute(f"SELECT count(*), coalesce(sum(length(content)), 0) FROM {table}").fetchone()
            for table in tables
        ]
    return sum(count for count, _ in rows), sum(size for _, size in rows)
