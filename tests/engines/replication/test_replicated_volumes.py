"""A journey with the stores of replicated volumes: their snapshots, their usual names, and prunes of Docker."""

from __future__ import annotations

import contextlib
import re
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from gary.runtime.base import HELPER_VOLUME_PREFIX
from tests.engines.by_name import marks
from tests.engines.engines import IMAGE, EngineError, image_archive
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import CommandError
from tests.engines.networked import Inside, anywhere
from tests.engines.releases import released
from tests.engines.requirement import docker_compose, require_btrfs, require_copying

pytestmark = pytest.mark.engine

NODES = 1
TIMEOUT_S = 90.0
PRUNES = 25
LOOK = """
import sys, pathlib
from gary.runtime.linux.writable_layer import changed_directories
print(*changed_directories(pathlib.Path("/proc", sys.argv[1]), 0, ()))
"""
# Like Redis, the old version saves only when it stops, and does not start on a dump in a newer format.
OLD = """! grep -s newer /data/dump || exit 1
    trap 'echo saved at the stop > /data/dump; exit' TERM
    sleep 3600 & wait"""
NEW = "echo a newer format > /data/dump; exit 1"


def file(**settings: object) -> dict[str, Any]:
    require_btrfs()
    db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": ["data:/data"]}
    return {"name": "shop", "services": {"db": db | {"x-gary": settings}}, "volumes": {"data": {}}}


def mark(host: Host, word: str) -> None:
    Inside(host, "db/1").run("sh", "-ec", f"echo {word} >> /data/marks; sync /data/marks")


def begin_backup(host: Host) -> None:
    host.docker("run", "--detach", "--name=backup", "--network=none", "-vshop_data:/from:ro", IMAGE, "sleep", "1000")


def runs_backup(host: Host) -> bool:
    return bool(host.docker("ps", "--quiet", "--filter=name=backup"))


@pytest.fixture
def restored_images(hosts: Cluster) -> Iterator[None]:
    """Give the image back to the engines, which later tests use."""
    yield
    for host in hosts.hosts[:2]:
        host.engine.import_image(image_archive())


@contextlib.contextmanager
def pruning(host: Host, pause_s: float, is_time: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Prune ``host`` from the moment ``is_time()`` is true. It ends after ``PRUNES``, so that services can start."""
    is_over = threading.Event()

    def prune() -> None:
        while not (is_time() or is_over.wait(0.01)):
            pass
        for _ in range(PRUNES):
            with contextlib.suppress(EngineError):  # Docker's prune fails if a container is removed meanwhile.
                host.engine.prune_system()
            if is_over.wait(pause_s):
                return

    with ThreadPoolExecutor() as pool:
        loop = pool.submit(prune)
        try:
            yield
        finally:
            is_over.set()
            loop.result()


def test_the_writes_of_a_replicated_service_outside_its_mounts_are_found(hosts: Cluster, nodes: list[Host]) -> None:
    require_btrfs()
    (host,) = nodes
    db = anywhere("sleep", "100000") | {"x-gary": {"replicate": True}, "volumes": ["/mounted"]}
    hosts.deploy(host, {"name": "shop", "services": {"db": db}})
    Inside(host, "db/1").run("sh", "-c", "for d in /data /tmp /mounted; do mkdir -p $d; echo row > $d/rows; done")
    pid = host.docker("inspect", "--format", "{{.State.Pid}}", host.running()[0].id).strip()
    assert host.machine.run([sys.executable, "-c", LOOK, pid]).split() == ["/data"]


def test_the_failure_of_a_rollback_names_the_restore_that_brings_the_service_back(
    hosts: Cluster, nodes: list[Host]
) -> None:
    def cache(script: str) -> dict[str, Any]:
        service = {
            "image": IMAGE,
            "command": ["sh", "-c", script],
            "volumes": ["data:/data"],
            "deploy": {"update_config": {"failure_action": "rollback", "monitor": "3s"}},
            "x-gary": {"replicate": {"history": "1k"}},
        }
        return {"name": "cache", "services": {"cache": service}, "volumes": {"data": {}}}

    def has_rollback_failed() -> bool:
        (group,) = host.agent.ask("/v1/deployments/cache")["replication"]
        return [row["needs_rollback"] for row in group["restorable"]] == [False]

    require_btrfs()
    (host,) = nodes
    hosts.deploy(host, cache(OLD))
    hosts.deploy(host, cache(NEW), "--detach")
    hosts.eventually(has_rollback_failed, TIMEOUT_S, "the old version fails too")
    (restore,) = re.findall(r"gary (restore \S+ --snapshot \w+)", host.agent.run("status", "cache").output)
    host.agent.gary(*restore.split())
    assert Inside(host, "cache/1").run("cat", "/data/dump").strip() == "saved at the stop"


@pytest.mark.usefixtures("restored_images")
@pytest.mark.soak
def test_turning_replication_on_and_off_loses_nothing_while_the_host_is_pruned(hosts: Cluster) -> None:
    require_btrfs()
    (host,) = hosts.start_agents(1)
    db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": ["data:/named", "/bare"]}

    def deploy(*, replicate: bool) -> None:
        services = {"db": {**db, "x-gary": {"replicate": replicate}}}
        hosts.deploy(host, {"name": "shop", "services": services, "volumes": {"data": {}}}, "--detach")

    def until_it_runs(*, replicate: bool) -> str:
        def only_db() -> list[str]:
            ids = [each.id for each in host.running() if len(host.engine.containers(running=False)) == 1]
            with contextlib.suppress(CommandError):  # The container is being replaced.
                return [id for id in ids if (HELPER_VOLUME_PREFIX in host.docker("inspect", id)) == replicate]
            return []

        return hosts.eventually(only_db, TIMEOUT_S, "db runs, and no hold is left")[0]

    deploy(replicate=False)
    host.docker("exec", until_it_runs(replicate=False), "sh", "-c", "echo one > /named/mark; echo two > /bare/mark")
    for replicate in (True, False):
        with pruning(host, 0.2, lambda: not host.running()):
            deploy(replicate=replicate)
            id = until_it_runs(replicate=replicate)
        assert host.docker("exec", id, "sh", "-c", "cat /named/mark /bare/mark; true").split() == ["one", "two"]


@pytest.mark.usefixtures("restored_images")
@pytest.mark.soak
def test_a_move_loses_nothing_while_both_hosts_are_pruned(hosts: Cluster) -> None:
    require_copying()
    everyone = hosts.start_agents(2)

    def home() -> Host:
        def only_one() -> list[Host]:
            found = [(host, each) for host in everyone for each in host.engine.containers(running=False)]
            return [host for host, each in found if len(found) == 1 and each in host.running()]

        return hosts.eventually(only_one, TIMEOUT_S, "db runs, and no hold is left")[0]

    def run(script: str) -> str:
        host = home()
        return host.docker("exec", host.running()[0].id, "sh", "-c", script)

    db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": ["data:/named", "/bare"]}
    hosts.deploy(everyone[0], {"name": "shop", "services": {"db": db}, "volumes": {"data": {}}})
    run("echo one > /named/mark; echo two > /bare/mark")

    def source_and_target() -> list[Host]:
        assert run("cat /named/mark /bare/mark; true").split() == ["one", "two"]
        return everyone if home() is everyone[0] else everyone[::-1]

    for pause_s in (0.05, 0.5, 1.0):  # An early prune of the target may make a move fail, but not the next one.
        source, target = source_and_target()
        with pruning(source, pause_s), pruning(target, pause_s):
            source.agent.run("move", "shop/db", "--to", target.name)
    source, target = source_and_target()
    with (
        pruning(source, 0.1, lambda: not source.running()),
        pruning(target, 0.1, lambda: len(target.engine.containers()) >= 2),
    ):
        ended = source.agent.run("move", "shop/db", "--to", target.name)
    assert source_and_target() == [target, source], ended


@pytest.mark.soak
def test_the_name_follows_the_home(hosts: Cluster) -> None:
    everyone = hosts.start_agents(3)
    hosts.deploy(everyone[0], file(replicate=True, partition="failover"))
    (first,) = (host for host in everyone if host.running())
    second, third = (host for host in everyone if host is not first)
    mark(first, "first")
    assert marks(first) == "first"

    begin_backup(first)
    first.agent.gary("move", "shop/db", "--to", second.name)
    assert (marks(first), marks(second)) == (None, "first")
    hosts.eventually(lambda: not runs_backup(first), TIMEOUT_S, "the container on the old data is stopped")
    first.docker("rm", "backup")
    first.engine.prune_volumes()
    assert marks(first) is None

    snapshot = max(second.agent.gary("snapshots", "shop/db")["snapshots"], key=lambda row: len(row["hosts"]))
    mark(second, "mistake")
    begin_backup(second)
    second.agent.gary("restore", "shop/db", "--snapshot", snapshot["id"], "--yes")
    assert "mistake" not in (restored := Inside(second, "db/1").run("sh", "-c", "echo $(cat /data/marks)").strip())
    assert (marks(second), runs_backup(second)) == (restored, False)
    assert "stopped the container backup" in str(second.agent.events())

    second.agent.kill()
    assert marks(second) is None
    second.power_off()
    (home,) = hosts.eventually(lambda: [h for h in (first, third) if h.running()], TIMEOUT_S, "a holder takes over")
    mark(home, "last")
    assert str(marks(home)).endswith("last")
    second.power_on()
    assert marks(second) is None
    second.agent.start()
    hosts.always(lambda: marks(second) is None, 3.0, "the name is an error on the former home")

    home.agent.gary("deploy", str(hosts.write(file())))
    hosts.eventually(lambda: home.agent.gary("volumes")["volumes"] and home.running(), TIMEOUT_S, "it is exported")
    mark(home, "ordinary")
    assert str(marks(home)).endswith("last ordinary")
    hosts.eventually(lambda: marks(second) == "", TIMEOUT_S, "the name is free")


@pytest.mark.soak
def test_a_stopped_container_stays_only_while_its_replicated_data_does(hosts):
    everyone = hosts.start_agents(3)
    gary = everyone[0].agent.gary
    hosts.deploy(everyone[0], file(replicate=True, partition="failover"))

    def add(word):
        """Write ``word`` into the data and outside it. Return the host, and what both places have."""
        (host,) = (host for host in everyone if host.running())
        line = f"for f in /data/marks /marks; do echo {word} >> $f; sync $f; echo $(cat $f); done"
        return host, *host.docker("exec", host.running()[0].id, "sh", "-c", line).splitlines()

    home, *_ = add("a")
    gary("restart", "shop")
    gary("stop", "shop")
    home.agent.stop()
    home.agent.start()
    home.engine.prune_volumes()
    gary("start", "shop")
    assert add("b") == (home, "a b", "a b")

    other = next(host for host in everyone if host is not home)
    gary("stop", "shop")
    gary("move", "shop/db", "--to", other.name)
    gary("start", "shop")
    assert add("c") == (other, "a b c", "c")
    assert not home.engine.containers("gary.slot", running=False)

    gary("stop", "shop")
    hosts.deploy(everyone[0], file())
    assert add("d") == (other, "a b c d", "d")


@pytest.mark.soak
@pytest.mark.upgrade
def test_an_upgrade_links_the_volume_of_composes_stopped_container(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1, release=released("0.16.0"))
    path = str(hosts.write(file(replicate=True)))
    environment = [f"{name}={value}" for name, value in host.agent.docker_environment.items()]
    host.machine.run(["env", *environment, docker_compose(), f"--file={path}", "up", "--detach"])
    host.docker("exec", "shop-db-1", "sh", "-c", "echo compose > /data/marks")
    host.agent.gary("deploy", path, "--take-over", "--yes")
    assert marks(host) == ""

    before = host.running()
    host.agent.stop()
    host.agent.start()
    hosts.eventually(lambda: marks(host) == "compose", TIMEOUT_S, "the name leads to the live data")
    assert host.running() == before

    host.power_off()
    host.boot()
    hosts.eventually(host.running, TIMEOUT_S, "the service runs again")
    assert marks(host) == "compose"

    host.agent.gary("stop", "shop")
    host.docker("start", "shop-db-1")
    assert "shop-db-1" in host.agent.run("start", "shop", "--timeout", "5").talk
    assert not host.running()
    host.docker("rm", "--force", "shop-db-1")
