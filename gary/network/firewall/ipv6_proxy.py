"""Makes ingress ports reachable over IPv6 by running one ``docker-proxy`` process per port.

Private networks have only IPv4, and the kernel does not translate between the two. Docker solves this with the same
program. Each proxy connects to the host's own ingress port over IPv4. The proxies outlive the agent, and the next agent
finds them by their command lines.
"""

from __future__ import annotations

import logging
import os
import shutil
import signal
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias

from gary.network.base import NetworkFailed
from gary.network.floating.host_addresses import can_bind_udp
from gary.network.system_tools import run

_log = logging.getLogger(__name__)

HostPort: TypeAlias = tuple[str, int]
"""A host port as its protocol (``tcp`` or ``udp``) and its number."""

_PROGRAM: Final = "docker-proxy"
_DIRECTORIES: Final = ("/usr/local/libexec/docker", "/usr/libexec/docker", "/usr/local/libexec", "/usr/libexec")
"""The directories in which dockerd looks for ``docker-proxy``, in addition to ``PATH``."""
_DETACHED: Final = 'exec "$@" 3>&1 </dev/null >/dev/null 2>&1'
"""A shell line that runs ``docker-proxy`` detached and passes its startup status to stdout.

The proxy writes ``0``, or ``1`` and an error message, to descriptor 3 and then closes it.
"""


class Ipv6Proxies:
    """Manages the ``docker-proxy`` processes that forward IPv6 clients to ``target``.

    ``target`` is an IPv4 address of this host that no other agent uses.
    """

    def __init__(self, target: str) -> None:
        self._target = target
        self._pids: dict[HostPort, int] | None = None
        """The pid of each port's proxy. None if ``/proc`` must be scanned, such as for an earlier agent's proxies."""
        self._failures: set[str] = set()

    async def serve(self, ports: Collection[HostPort]) -> None:
        """Run IPv6 proxies for exactly these ports. If a proxy fails, that is logged once and IPv4 still works."""
        # Like Docker, take the address ::1 as the sign that the host supports IPv6.
        wanted = set(ports) if ports and can_bind_udp("::1", 0) else set()
        running = self._running()
        for port in running.keys() - wanted:
            with suppress(ProcessLookupError):
                os.kill(running.pop(port), signal.SIGTERM)
        failures = set()
        for port in sorted(wanted - running.keys()):
            try:
                await self._start(port)
                self._pids = None
            except NetworkFailed as failure:
                failures.add(str(failure))
        for cause in sorted(failures - self._failures):
            _log.warning("cannot open an ingress port to IPv6 clients: %s", cause)
        self._failures = failures

    def _running(self) -> dict[HostPort, int]:
        pids = map(int, filter(str.isdigit, os.listdir("/proc"))) if self._pids is None else self._pids.values()  # noqa: PTH208
        self._pids = {port: pid for pid in pids if (port := self._port_of(pid))}
        return self._pids

    def _port_of(self, pid: int) -> HostPort | None:
        """Return the port that process ``pid`` proxies for this agent. None if it is another process or has exited."""
        process = Path("/proc", str(pid))
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            match (process / "cmdline").read_bytes().decode(errors="replace").split("\0")[1:-1]:
                case ["-proto", protocol, "-host-port", number, *_] as arguments if number.isdecimal():
                    port = protocol, int(number)
                    is_ours = arguments == self._arguments(port) and process.stat().st_uid == os.geteuid()
                    return port if is_ours and (process / "ns/net").samefile("/proc/self/ns/net") else None
        return None

    def _arguments(self, port: HostPort) -> list[str]:
        protocol, number = port
        listening = ["-proto", protocol, "-host-port", str(number), "-host-ip", "::"]
        return [*listening, "-container-ip", self._target, "-container-port", str(number)]

    async def _start(self, port: HostPort) -> None:
        program = shutil.which(_PROGRAM, path=os.pathsep.join([*os.get_exec_path(), *_DIRECTORIES]))
        if program is None:
            raise NetworkFailed(f"{_PROGRAM}, which comes with Docker, is not on the agent's PATH")
        output = await run("setsid", "--fork", "sh", "-c", _DETACHED, "sh", program, *self._arguments(port))
        status, _, cause = output.partition("\n")
        if status != "0":
            raise NetworkFailed(cause or f"{program} exited immediately")
