"""Small Compose projects that record their starts, and real Docker Compose to run them."""

from __future__ import annotations

import json

import pytest

from tests.engines.agents import CLI_TIMEOUT_S
from tests.engines.engines import IMAGE
from tests.engines.namespaces import run
from tests.engines.requirement import docker_compose, newest_compose

WITHIN_S = 60.0
DATA = ("/named", "/relative", "/anonymous")


@pytest.fixture(scope="module", params=["2", pytest.param("5", marks=[pytest.mark.soak, pytest.mark.platform])])
def each_compose(request, shared_hosts):
    """Run a file's tests with each major version of Docker Compose."""
    if shared_hosts.nodes:
        shared_hosts.reset()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GARY_TEST_COMPOSE", newest_compose() if request.param == "5" else docker_compose())
        yield


def service(**more):
    """Each start adds the container's hostname to the file ``starts`` in each directory with data."""
    line = (
        f"for d in {' '.join(DATA)}; do [ -d $$d ] && hostname >> $$d/starts; done; trap exit TERM; sleep 9999 & wait"
    )
    return {"image": IMAGE, "command": ["sh", "-c", line], "pull_policy": "never", **more}


def compose_file(name, /, **services):
    return {"name": name, "services": services, "volumes": {"data": {}}}


def shop(**services):
    return compose_file("shop", **services)


def write(host, directory, file):
    """Write a Compose file on this host only, and return its path there."""
    host.machine.outside(directory).mkdir(exist_ok=True)
    (host.machine.outside(directory) / "compose.yaml").write_text(json.dumps(file))
    return str(directory / "compose.yaml")


def compose(host, path, *arguments):
    command = host.machine.entering([docker_compose(), "--file", path, *arguments], host.agent.docker_environment)
    return run(command, timeout_s=CLI_TIMEOUT_S)


def under_compose(host):
    return sorted(
        each.labels["com.docker.compose.service"] for each in host.engine.containers("com.docker.compose.project")
    )


def starts(host, slot, directory):
    (container,) = (each for each in host.running() if each.slot == slot)
    return host.docker("exec", container.id, "cat", f"{directory}/starts").split()
