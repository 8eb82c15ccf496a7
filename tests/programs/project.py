"""A Compose project on test hosts, which either Docker Compose or Gary runs."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import yaml

from gary.spec.drills import drill_name
from tests.engines.agents import CLI_TIMEOUT_S
from tests.engines.engines import RunningContainer
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import CommandError, run
from tests.engines.requirement import docker_compose

PROJECTS = Path(__file__).with_name("projects")
TIMEOUT_S = 180.0

T = TypeVar("T")


class NotReadyError(OSError):
    """A service does not run, or its client has failed."""


class Project:
    """A copy of ``projects/NAME`` in the directory ``parent`` of the first host.

    The projects of one cluster must have different service names.
    """

    def __init__(self, hosts: Cluster, parent: Path, name: str) -> None:
        self.hosts = hosts
        self.name = name
        self.origin = hosts.hosts[0]
        self.file = parent / name / "compose.yaml"
        shutil.copytree(PROJECTS / name, self.origin.machine.outside(self.file.parent))
        self.services: list[str] = list(self._read()["services"])

    def compose(self, *arguments: str) -> str:
        """Run Docker Compose on the first host. Raises ``CommandError``."""
        command = ["env", f"--chdir={self.file.parent}", docker_compose(), *arguments]
        return run(self.origin.machine.entering(command, self.origin.agent.docker_environment), timeout_s=CLI_TIMEOUT_S)

    def deploy(self, *flags: str) -> Any:
        """Run ``gary deploy`` on the first host. Raises ``GaryCommandError``."""
        return self.origin.agent.gary("deploy", str(self.file), *flags, timeout_s=2 * TIMEOUT_S)

    @contextlib.contextmanager
    def editing(self) -> Iterator[dict[str, Any]]:
        """Yield the contents of the Compose file, and save them."""
        contents = self._read()
        yield contents
        self.origin.machine.outside(self.file).write_text(yaml.safe_dump(contents))

    def container(self, service: str) -> tuple[Host, RunningContainer]:
        """Return the only running container of a service outside a drill, and its host. Raises ``NotReadyError``."""
        found = [
            (host, container)
            for host in self.hosts.hosts
            if host.is_on
            for container in host.engine.containers()
            if _service_of(container) == service and drill_name(self.name) not in container.name
        ]
        if len(found) != 1:
            raise NotReadyError(f"{service} has {len(found)} running containers")
        return found[0]

    def run(self, service: str, *command: str, stdin: str = "") -> str:
        """Run a command in a service's container, and return its output. Raises ``NotReadyError``."""
        host, container = self.container(service)
        docker = ["docker", "exec", "--interactive", container.id, *command]
        try:
            return run(host.machine.entering(docker, host.agent.docker_environment), stdin=stdin)
        except (CommandError, subprocess.TimeoutExpired) as error:
            raise NotReadyError(str(error)) from error

    def eventually(self, attempt: Callable[[], T], why: str) -> T:
        """Repeat ``attempt`` until its result is true. A timeout also reports the containers' logs."""
        try:
            return self.hosts.eventually(attempt, TIMEOUT_S, f"{self.name}: {why}")
        except AssertionError as error:
            error.add_note("\n".join(self._logs()))
            raise

    def retry(self, action: Callable[[], T], what: str) -> T:
        """Repeat ``action`` while it raises ``NotReadyError``, and return its result."""
        return self.eventually(lambda: (action(),), f"{what} succeeds")[0]

    def _logs(self) -> Iterator[str]:
        for host in (host for host in self.hosts.hosts if host.is_on):
            for container in host.engine.containers(running=False):
                if _service_of(container) in self.services:
                    command = ["sh", "-c", f"docker logs --tail 30 {container.id} 2>&1"]
                    yield f"--- {container.name} on {host}, {container.state}"
                    yield run(host.machine.entering(command, host.agent.docker_environment))

    def _read(self) -> dict[str, Any]:
        return dict(yaml.safe_load(self.origin.machine.outside(self.file).read_text()))


def _service_of(container: RunningContainer) -> str:
    return container.slot.partition("/")[0] or container.labels.get("com.docker.compose.service", "")


@contextlib.contextmanager
def directory_on_disks(hosts: Cluster) -> Iterator[Path]:
    """Yield a path at which each host has an empty directory on its own disk. Gary does not copy data in /tmp."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as path, contextlib.ExitStack() as mounts:
        for host in hosts.hosts:
            assert host.disk is not None
            mounts.enter_context(host.having(host.disk.new_directory("projects"), Path(path)))
        yield Path(path)
