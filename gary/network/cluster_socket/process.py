"""The main program of the process that serves one cluster socket. It outlives the agent, and keeps the last listing.

``gary.system.child_processes`` describes the protocol. A frame is a pickled ``Listing``. Agents of other versions
expect the greeting to be a JSON object with ``build``, and the first descriptor to be the socket that containers mount.
A server that is told to exit first answers the requests in flight. While no agent is connected, the server exits if its
directory is removed.
"""

from __future__ import annotations

import array  # noqa: F401 - ``send_fds`` imports it, when this process may no longer read a Python under /root.
import json
import mmap
import os
import pickle
import select
import socket
import sys
import threading
from contextlib import suppress
from typing import Final

from gary.network.cluster_socket.base import CONTROL_NAME, COUNTERS
from gary.network.cluster_socket.http_server import HttpServer

PROCESS_NAME: Final = "gary-socket"
LENGTH_SIZE_BYTES: Final = 4
_CHECK_INTERVAL_S: Final = 5.0
_NOBODY: Final = 65534


def main(path: str, build: str, agent: int, *files: int) -> None:
    """Serve the socket in the directory ``path``, until an agent or the directory's removal ends this process."""
    with open("/proc/self/comm", "wb") as name:  # noqa: PTH123 - pathlib costs memory
        name.write(PROCESS_NAME.encode())
    os.chdir(path)
    directory, control = os.open(".", os.O_PATH), socket.socket(socket.AF_UNIX)
    with suppress(FileNotFoundError):
        os.unlink(CONTROL_NAME)  # noqa: PTH108 - likewise
    control.bind(CONTROL_NAME)
    control.listen()
    if os.geteuid() == 0:  # The clients face the internet.
        os.setgroups([])
        os.setgid(_NOBODY)
        os.setuid(_NOBODY)
    counters = memoryview(mmap.mmap(files[1], 0)).cast("Q")

    def count(counter: str) -> None:
        counters[COUNTERS.index(counter)] += 1

    server, connection = HttpServer(count), socket.socket(fileno=agent)
    threading.Thread(target=_serve_clients, args=(socket.socket(fileno=files[0]), server), daemon=True).start()
    while _serve_agent(connection, server, build, files):
        while not select.select([control], [], [], _CHECK_INTERVAL_S)[0]:
            if not os.fstat(directory).st_nlink:
                return
        connection, _ = control.accept()
    server.drain()


def _serve_clients(public: socket.socket, server: HttpServer) -> None:
    """Accept clients for ever. An error ends the process, so that the agent restarts it."""
    try:
        while select.select([public], [], []):
            with suppress(BlockingIOError, ConnectionError):  # The client has gone.
                server.accept(public)
    finally:
        sys.excepthook(*sys.exc_info())  # The module ``traceback`` would cost memory.
        os._exit(1)


def _serve_agent(agent: socket.socket, server: HttpServer, build: str, files: tuple[int, ...]) -> bool:
    """Greet the agent and take its listings until it disconnects. Return False if this server must exit."""
    agent.setblocking(True)
    with agent, agent.makefile("rb") as reader, suppress(ConnectionError):  # The agent has exited.
        socket.send_fds(agent, [json.dumps({"build": build}).encode()], files)
        while size := int.from_bytes(header := reader.read(LENGTH_SIZE_BYTES)):
            if len(frame := reader.read(size)) == size:
                server.update(pickle.loads(frame))
                agent.sendall(b"\0")
        if header == bytes(LENGTH_SIZE_BYTES):
            server.stop_listening()
            return False
    return True


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))
