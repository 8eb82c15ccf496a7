"""The container engines that the demo can use (Docker or plain processes), and their cleanup.

A real host crash also kills its containers. All demo nodes share one machine, so the demo removes a killed node's
containers itself.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Protocol
from urllib.parse import quote

from gary.docker_client.client import REQUEST_S_MAX, EngineApi, EngineError
from gary.model.errors import GaryError

IMAGE = "busybox"
"""The image that ``samples/demo.yaml`` uses."""
PULL_TIMEOUT_S = 90.0


class Engine(Protocol):
    """A container engine that the demo can run on.

    ``runtime`` is the value of the agent's ``--runtime`` flag. ``sample`` is the Compose file in
    ``gary/cli/demo/samples`` to deploy.
    """

    runtime: str
    sample: str

    def arguments(self) -> list[str]:
        """Return the ``gary agent`` flags that select this engine."""

    def count(self, node: str, state_dir: Path) -> int:
        """Return the number of containers of ``node``, whether running or stopped."""

    def destroy(self, node: str, state_dir: Path) -> None:
        """Kill and remove the containers of ``node``. The node's agent must already be stopped."""

    def restore(self) -> None:
        """Remove any image that the demo pulled."""


class Unusable(GaryError):
    """The container engine cannot run the demo. The message gives the reason."""


class DockerEngine:
    """Runs the demo's services in the Docker engine at a Unix socket."""

    runtime = "docker"
    sample = "demo.yaml"

    def __init__(self, socket_path: Path) -> None:
        """Connect to Docker and pull the demo's image if it is missing. Raises ``Unusable`` if either fails."""
        self._socket_path, self._api = socket_path, EngineApi(f"unix://{socket_path}")
        self._pulled = self._request("GET", f"/images/{IMAGE}/json") is None
        if self._pulled:
            self._request("POST", f"/images/create?fromImage={IMAGE}&tag=latest", PULL_TIMEOUT_S)
            if self._request("GET", f"/images/{IMAGE}/json") is None:
                raise Unusable(f"Docker at {socket_path} cannot find or pull the image {IMAGE}")

    def arguments(self) -> list[str]:
        return ["--runtime", "docker", "--docker-host", f"unix://{self._socket_path}"]

    def count(self, node: str, state_dir: Path) -> int:
        return len(self._containers(node))

    def destroy(self, node: str, state_dir: Path) -> None:
        for container in self._containers(node):
            self._request("DELETE", f"/containers/{container}?force=1&v=1")

    def restore(self) -> None:
        if self._pulled:
            self._request("DELETE", f"/images/{IMAGE}")

    def _containers(self, node: str) -> list[str]:
        from gary.runtime.docker.container_config import summary_of

        filters = quote(json.dumps({"label": [f"gary.node={node}"]}))
        body = self._request("GET", f"/containers/json?all=1&filters={filters}")
        # The label is not enough: an image committed from a Gary container passes its labels on to other containers.
        return [entry["Id"] for entry in json.loads(body or "[]") if summary_of(entry)]

    def _request(self, method: str, path: str, timeout_s: float = REQUEST_S_MAX) -> bytes | None:
        """Return the body of the response, or None if Docker reports an error."""
        try:
            return self._api.send(method, path, None, timeout_s)
        except EngineError as error:
            if error.status:
                return None
            raise Unusable(f"cannot connect to Docker at {self._socket_path}: {error.cause}") from error


class ProcessEngine:
    """Runs the demo's services as plain processes, which are recorded in each agent's state directory."""

    runtime = "process"
    sample = "demo-process.yaml"

    def arguments(self) -> list[str]:
        return ["--runtime", "process"]

    def count(self, node: str, state_dir: Path) -> int:
        from gary.runtime import process_records

        return len(process_records.ids(_processes_dir(state_dir)))

    def destroy(self, node: str, state_dir: Path) -> None:
        asyncio.run(_stop_processes(_processes_dir(state_dir)))

    def restore(self) -> None:
        """Do nothing, because the process runtime pulls no image."""


def _processes_dir(state_dir: Path) -> Path:
    from gary.config import AgentConfig

    return AgentConfig(state_dir).processes_dir


async def _stop_processes(directory: Path) -> None:
    from gary.runtime.process import ProcessRuntime

    runtime = ProcessRuntime(directory)
    try:
        containers = await runtime.containers(None)
        await asyncio.gather(*(runtime.stop(container.id, 0.0) for container in containers))
    finally:
        await runtime.close()


def choose(wanted: str | None, docker_host: str) -> tuple[Engine, str]:
    """Return the engine for the demo, and the reason for the choice.

    Docker is preferred, with plain processes as the fallback. Raises ``Unusable`` if ``wanted`` is Docker and it is
    unavailable.
    """
    if wanted == ProcessEngine.runtime:
        return ProcessEngine(), "selected with --runtime"
    scheme, _, path = docker_host.partition("://")
    try:
        if scheme != "unix":
            raise Unusable(f"the demo supports Docker only on a Unix socket, not at {docker_host}")
        return DockerEngine(Path(path)), f"Docker responds at {path} and has the demo's image"
    except Unusable as reason:
        if wanted == DockerEngine.runtime:
            raise
        return ProcessEngine(), str(reason)
