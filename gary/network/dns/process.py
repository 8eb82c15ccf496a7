"""The main program of the DNS server process. It serves the latest table of records that the agent has sent.

``gary.system.child_processes`` describes the protocol. A frame is a marshalled ``Table``. Agents of other versions
expect the greeting ``PID BUILD``, with these descriptors: the UDP, TCP and control sockets, the counters and stderr. A
server that is told to exit first answers the queries in flight. While no agent is connected, the server exits if its
network namespace is removed or Gary is uninstalled.
"""

from __future__ import annotations

import marshal
import mmap
import os
import resource
import socket
import sys
from collections.abc import Generator
from time import monotonic

from gary.network.dns.base import COUNTERS
from gary.network.dns.loop import NEVER, READ, Loop, Task, Wait, receive, within
from gary.network.dns.resolver import Names
from gary.network.dns.server import Server
from gary.system.memory_protection import lock_memory

PROCESS_NAME = "gary-dns"
LENGTH_SIZE_BYTES = 4
_CHECK_INTERVAL_S = 1.0
_UNINSTALLED_AFTER_S = 5.0
"""How long the DNS server waits for a new agent before it exits because Gary's files are gone. Upgrades move them."""


class _Process:
    def __init__(self, namespace: str, identity: int, build: str, files: list[int]) -> None:
        self._namespace, self._identity, self._build, self._files = namespace, identity, build, files
        self._udp, self._tcp, self._control = (socket.socket(fileno=descriptor) for descriptor in files[:3])
        for listener in (self._udp, self._tcp, self._control):
            listener.setblocking(False)
        self._counters = memoryview(mmap.mmap(files[3], 0)).cast("Q")
        self._loop = Loop()
        self._server: Server | None = None

    def run(self, agent: socket.socket) -> None:
        self._loop.start(self._serve_agents(agent))
        self._loop.run()

    def _serve_agents(self, agent: socket.socket) -> Task:
        while True:
            with agent:
                try:
                    yield from self._receive_tables(agent)
                except OSError:  # The agent has exited.
                    if self._server is None:
                        sys.exit()
                else:
                    if self._server is not None:
                        self._server.stop_listening()
                    return
            agent = yield from self._await_agent()

    def _receive_tables(self, agent: socket.socket) -> Task:
        """Receive DNS tables from the agent until it tells this server to shut down. Raises ``OSError``."""
        agent.setblocking(False)
        socket.send_fds(agent, [f"{os.getpid()} {self._build}".encode()], self._files)
        while size := int.from_bytes((yield from within(NEVER, receive(agent, LENGTH_SIZE_BYTES, LENGTH_SIZE_BYTES)))):
            self._serve(Names(marshal.loads((yield from within(NEVER, receive(agent, size, size))))))
            agent.send(b"\0")

    def _serve(self, names: Names) -> None:
        if self._server is None:
            self._server = Server(self._loop, self._udp, self._tcp, names, self._count)
        self._server.names = names

    def _await_agent(self) -> Generator[Wait, int | None, socket.socket]:
        alone_since = monotonic()
        while _inode(self._namespace) == self._identity:
            if monotonic() > alone_since + _UNINSTALLED_AFTER_S and not _inode(__file__):
                break
            if (yield {self._control.fileno(): READ}, monotonic() + _CHECK_INTERVAL_S) is not None:
                try:
                    return self._control.accept()[0]
                except OSError:  # No file descriptor is free until some queries finish.
                    yield {}, monotonic() + _CHECK_INTERVAL_S
        sys.exit()

    def _count(self, counter: str) -> None:
        self._counters[COUNTERS.index(counter)] += 1


def _inode(path: str) -> int:
    """Return the file's inode number, or 0 if the file does not exist."""
    try:
        return os.stat(path).st_ino  # noqa: PTH116 - pathlib costs memory
    except FileNotFoundError:
        return 0


def main(namespace: str, identity: str, build: str, agent: str, *files: str) -> None:
    """Run the DNS server process.

    ``namespace`` is the path of the router's network namespace, and ``identity`` is its inode number. ``agent`` is the
    file descriptor of the connection to the first agent. ``files`` are the descriptors that the server passes to each
    agent.
    """
    with open("/proc/self/comm", "wb") as name:  # noqa: PTH123 - pathlib costs memory
        name.write(PROCESS_NAME.encode())
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # Each forwarded query needs a socket.
    lock_memory()  # The agent has the same rights, and reports the error.
    _Process(namespace, int(identity), build, [*map(int, files)]).run(socket.socket(fileno=int(agent)))


if __name__ == "__main__":
    main(*sys.argv[1:])
