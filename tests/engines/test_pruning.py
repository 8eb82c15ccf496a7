"""Tests that ``docker system prune --all --volumes`` loses no data and no image while Gary copies volumes."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from gary.runtime.base import HELPER_VOLUME_PREFIX
from tests.engines.engines import IMAGE, EngineError, image_archive
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import CommandError
from tests.engines.requirement import require_btrfs, require_copying

pytestmark = pytest.mark.engine

TIMEOUT_S = 90.0
PRUNES = 25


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


@pytest.mark.parametrize("pauses_s", [(), (0.05, 0.2, 0.5, 0.7, 1.0, 1.5)])
@pytest.mark.usefixtures("restored_images")
@pytest.mark.soak
def test_a_move_loses_nothing_while_both_hosts_are_pruned(hosts: Cluster, pauses_s: Sequence[float]) -> None:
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

    for pause_s in pauses_s:  # An early prune of the target may make a move fail, but not the next one.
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


@pytest.mark.usefixtures("restored_images")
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
