"""Reach a container's processes directly, for what the engine's API lacks: signals to a command, and connections.

An engine reports process IDs of its own host and PID namespace. So an ID is used only if the cgroup of the process that
has it here names the container.
"""

from __future__ import annotations

import errno
import os
import signal
import socket
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from gary.docker_client.containers import ContainerApi
from gary.system.syscalls import setns
from gary.transfer.errors import TransferFailed

CONNECT_S: Final = 10.0
_CLONE_NEWNET: Final = 0x40000000


def _is_in(container: str, pid: object) -> bool:
    try:
        return type(pid) is int and pid > 1 and container in Path(f"/proc/{pid}/cgroup").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def _check_is_in(container: str, pid: object) -> int:
    if isinstance(pid, int) and _is_in(container, pid):
        return pid
    raise ProcessLookupError(errno.ESRCH, "the agent cannot see the container's processes")


def is_visible(engine: ContainerApi) -> bool:
    """Whether the agent can see the container's processes, or the container has none."""
    pid = (engine.inspect().get("State") or {}).get("Pid")
    return not pid or _is_in(engine.container, pid)


def signal_command(container: str, pid: object, number: signal.Signals) -> None:
    """Signal a command and, as a terminal does, the other processes of its group. Raises ``OSError``."""
    checked = _check_is_in(container, pid)
    (os.killpg if os.getpgid(checked) == checked else os.kill)(checked, number)


class ContainerNetwork:
    """Opens TCP connections to a container: from inside its network ``namespace``, or without one from the host."""

    def __init__(self, namespace: int | None, addresses: list[str]) -> None:
        self._namespace = namespace
        self._lock = threading.Lock()
        self._addresses = addresses if namespace is None else ["127.0.0.1", "::1", *addresses]

    def connect(self, port: int) -> socket.socket:
        """Connect to the first of the container's addresses that accepts. Raises ``TransferFailed``."""
        with ThreadPoolExecutor(1) as thread:  # A thread that has entered the namespace must do nothing else.
            return thread.submit(self._connect, port).result()

    def close(self) -> None:
        with self._lock:
            if self._namespace is not None:
                os.close(self._namespace)
                self._namespace = -1  # A late ``connect`` must not enter what gets this descriptor next.

    def _connect(self, port: int) -> socket.socket:
        errors: list[OSError] = []
        with self._lock:
            if self._namespace is not None:
                setns(self._namespace, _CLONE_NEWNET)
        for address in self._addresses:
            try:
                sock = socket.create_connection((address, port), CONNECT_S)
            except OSError as error:
                errors.append(error)
            else:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return sock
        limit = "; only an agent that runs as root can reach the container's loopback" * (self._namespace is None)
        raise TransferFailed(
            f"cannot connect to port {port} of the container: {errors[0].strerror or errors[0]}{limit}"
        )


def network_of(engine: ContainerApi) -> ContainerNetwork:
    """Return the network of a running container. Raises ``TransferFailed`` or ``EngineError``."""
    inspected = engine.inspect()
    pid, addresses = (inspected.get("State") or {}).get("Pid"), _addresses(inspected)
    namespace = None
    try:
        namespace = os.open(f"/proc/{_check_is_in(engine.container, pid)}/ns/net", os.O_RDONLY)
        _check_is_in(engine.container, pid)  # The ID was not reused meanwhile.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(setns, namespace, _CLONE_NEWNET).result()
    except OSError as error:
        if namespace is not None:
            os.close(namespace)
            namespace = None
        # From this host, the address of a remote or rootless container may lead to something else.
        if not isinstance(error, PermissionError) or not addresses or engine.is_rootless():
            raise TransferFailed(
                f"cannot enter the container's network ({error.strerror}); run the agent as root on the engine's "
                "host, or publish the port"
            ) from error
    return ContainerNetwork(namespace, addresses)


def _addresses(inspected: Mapping[str, Any]) -> list[str]:
    networks = (inspected.get("NetworkSettings") or {}).get("Networks") or {}
    return [address for network in networks.values() if (address := network.get("IPAddress"))]
