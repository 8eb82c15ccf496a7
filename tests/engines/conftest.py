"""Fixtures that share one cluster of Docker engines per test process, since a reset is faster than a new start."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.hosts import Cluster, cluster
from tests.engines.requirement import require_engines

HOSTS = 6
KEEP_LOGS = "GARY_TEST_KEEP_LOGS"
"""The environment variable that names a directory for the logs of failed tests."""

_failed = pytest.StashKey[bool]()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the slowest modules first, so that the other workers are not left idle at the end."""
    slowest = ("test_failover.py", "test_orders.py", "test_programs.py", "test_upgrading.py")
    items.sort(key=lambda item: item.path.name not in slowest)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    report = yield
    if report.failed:  # type: ignore[attr-defined]  # the hook's result is not typed
        item.stash[_failed] = True
    return report


@pytest.fixture(scope="session")
def engines() -> Iterator[Cluster]:
    """Six hosts with engines, without agents."""
    require_engines()
    with cluster(HOSTS) as hosts:
        yield hosts


@pytest.fixture
def hosts(engines: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The hosts, all powered on and connected, without agents or containers."""
    engines.replay = f"python -m pytest '{request.node.nodeid}'"
    if engines.is_used:  # The reset after the previous test failed.
        engines.reset()
    engines.is_used = True
    yield engines
    directory = os.environ.get(KEEP_LOGS)
    if directory and request.node.stash.get(_failed, False):
        engines.keep_logs(Path(directory) / request.node.name)
    stalls_s = {host.name: found for host in engines.hosts if (found := host.agent.long_stalls_s())}
    engines.reset()
    engines.is_used = False
    assert not stalls_s, f"the loops of agents stood still for these seconds: {stalls_s}"
