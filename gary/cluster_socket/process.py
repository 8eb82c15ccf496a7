"""The main program of the process that serves one cluster socket. It outlives the agent, and keeps the last listing.

Standard input is the listening socket that containers mount, and standard output the one to which the agent connects.
Agents and servers of different versions use this protocol, so two things must not change:

- The server greets with a JSON object that has its ``build``, and passes the socket that containers mount.
- The agent may send one frame with a four-byte length prefix. An empty frame makes the server exit.

Any other frame is a pickled ``Listing``, which the server confirms with one byte. Only an agent of the same build sends
one. The server also exits when its directory is removed.
"""

from __future__ import annotations

import json
import os
import pickle
import select
import socket
from contextlib import suppress
from typing import Final

from gary.cluster_socket.http_server import HttpServer

PROCESS_NAME: Final = "gary-socket"
LENGTH_SIZE_BYTES: Final = 4
TIMEOUT_S: Final = 10.0
_CHECK_INTERVAL_S: Final = 5.0
_NOBODY: Final = 65534


def main(build: str) -> None:
    """Serve until the agent or the removal of the working directory ends this process."""
    with open("/proc/self/comm", "wb") as name:  # noqa: PTH123 - pathlib costs memory
        name.write(PROCESS_NAME.encode())
    public, control, directory = socket.socket(fileno=0), socket.socket(fileno=1), os.open(".", os.O_PATH)
    if os.geteuid() == 0:  # The clients face the internet.
        os.setgroups([])
        os.setgid(_NOBODY)
        os.setuid(_NOBODY)
    server = HttpServer()
    while os.fstat(directory).st_nlink:
        for listener in select.select([control, public], [], [], _CHECK_INTERVAL_S)[0]:
            with suppress(BlockingIOError, ConnectionError, TimeoutError):  # The other end has gone.
                connection, _ = listener.accept()
                if listener is public:
                    server.serve(connection)
                elif not _serve_agent(connection, server, public, build):
                    return


def _serve_agent(agent: socket.socket, server: HttpServer, public: socket.socket, build: str) -> bool:
    """Greet the agent and take its listing, if it has one. Return False if this server must exit."""
    with agent, agent.makefile("rb") as reader:
        agent.settimeout(TIMEOUT_S)
        greeting = {"build": build, "has_listing": server.listing is not None, "counters": dict(server.counters)}
        socket.send_fds(agent, [json.dumps(greeting).encode()], [public.fileno()])
        header = reader.read(LENGTH_SIZE_BYTES)
        size = int.from_bytes(header)
        if size and len(frame := reader.read(size)) == size:
            server.update(pickle.loads(frame))
            agent.sendall(b"\0")
        return header != bytes(LENGTH_SIZE_BYTES)
