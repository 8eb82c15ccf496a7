"""Fixtures that share one cluster of Docker engines per test process, since a reset is faster than a new start.

A journey is a file whose tests run in order, and share their agents too. They ask for ``nodes`` if each has its own
application, or build a fixture on ``shared_hosts``. The file's tests that start their own agents come last.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.dockers import DEFAULT, Docker
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.requirement import require_engines

HOSTS = 6
KEEP_LOGS = "GARY_TEST_KEEP_LOGS"
"""The environment variable that names a directory for the logs of failed tests."""

_failed = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    report = yield
    if report.failed:  # type: ignore[attr-defined]  # the hook's result is not typed
        item.stash[_failed] = True
        hosts, directory = getattr(item, "funcargs", {}).get("engines"), os.environ.get(KEEP_LOGS)
        if isinstance(hosts, Cluster) and directory:
            hosts.keep_logs(Path(directory) / item.name)
    return report


@pytest.fixture(scope="session")
def engines() -> Iterator[Cluster]:
    """Six hosts with engines, without agents."""
    require_engines()
    with cluster(HOSTS) as hosts:
        yield hosts


@pytest.fixture
def hosts(engines: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The hosts, all powered on and connected. Without ``nodes``, they have no agents or containers."""
    engines.replay = f"python -m pytest '{request.node.nodeid}'"
    is_shared = "nodes" in request.fixturenames
    if not is_shared:
        _begin(engines)
    engines.is_used = True
    yield engines
    if not is_shared or request.node.stash.get(_failed, False):
        _end(engines)


@pytest.fixture(scope="module")
def docker(request: pytest.FixtureRequest) -> Docker:
    """The Docker of the ``nodes``. With ``also_on``, a file runs again for other versions, on reset hosts."""
    return getattr(request, "param", DEFAULT)


@pytest.fixture(scope="module")
def shared_hosts(engines: Cluster, docker: Docker, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Like ``hosts``, but for all tests of a file."""
    engines.replay = f"python -m pytest '{request.node.nodeid}'"
    _begin(engines)
    yield engines
    _end(engines)


@pytest.fixture
def nodes(shared_hosts: Cluster, hosts: Cluster, docker: Docker, request: pytest.FixtureRequest) -> list[Host]:
    """As many hosts with running agents as the module's ``NODES`` says, without applications.

    The agents remember the file's earlier tests, unless one has failed. So each test needs its own application name.
    """
    if hosts.nodes:
        hosts.clear()
    else:
        hosts.nodes = hosts.start_agents(request.module.NODES, docker=docker)
    return list(hosts.nodes)


def _begin(engines: Cluster) -> None:
    if engines.is_used:
        engines.reset()
    engines.is_used = True


def _end(engines: Cluster) -> None:
    if not engines.is_used:
        return
    stalls_s = {host.name: found for host in engines.hosts if (found := host.agent.long_stalls_s())}
    engines.reset()
    engines.is_used = False
    assert not stalls_s, f"the loops of agents stood still for these seconds: {stalls_s}"
