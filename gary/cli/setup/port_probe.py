"""One host's part of the port test. It runs there as root, with only the standard library.

Each step waits for a line on standard input, and answers with a line of JSON, so that all hosts proceed together.
"""

from __future__ import annotations

import errno
import json
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

TIMEOUT_S = 4.0
COPIES = 5
THREADS_MAX = 128
_UDP_HEADER_BYTES = 8


def main() -> None:
    task = json.loads(sys.stdin.readline())
    family = socket.getaddrinfo(task["ip"], None)[0][0]
    prefix, seen = task["nonce"].encode(), dict[str, str]()
    listeners = [_listen(family, number) for protocol, number in task["ports"] if protocol == "tcp"]
    # A raw socket gets a copy of each datagram that the firewall accepts, also if WireGuard has the port.
    raw = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP)
    threading.Thread(target=_receive, args=(raw, prefix, seen), daemon=True).start()
    _step(len(listeners))
    with ThreadPoolExecutor(THREADS_MAX) as pool:
        sent = list(pool.map(lambda target: _send(prefix + task["name"].encode(), *target), task["targets"]))
    _step(sent)
    _step(dict(seen))


def _step(result: Any) -> None:
    print("\ngary-probe", json.dumps(result), flush=True)
    if not sys.stdin.readline():
        sys.exit()


def _listen(family: socket.AddressFamily, port: int) -> socket.socket | None:
    try:
        return socket.create_server(("", port), family=family, backlog=1024)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return None  # The agent listens.


def _receive(raw: socket.socket, prefix: bytes, seen: dict[str, str]) -> None:
    while True:
        packet, source = raw.recvfrom(2048)
        payload = packet[((packet[0] & 15) * 4 if raw.family == socket.AF_INET else 0) + _UDP_HEADER_BYTES :]
        if payload.startswith(prefix):
            seen[payload[len(prefix) :].decode(errors="replace")] = source[0]


def _send(payload: bytes, ip: str, protocol: str, port: int) -> bool:
    """Return whether a TCP connection succeeds, or whether the datagrams could be sent."""
    try:
        if protocol == "tcp":
            socket.create_connection((ip, port), TIMEOUT_S).close()
            return True
        with socket.socket(socket.getaddrinfo(ip, None)[0][0], socket.SOCK_DGRAM) as sender:
            for _ in range(COPIES):
                sender.sendto(payload, (ip, port))
                time.sleep(0.1)
    except OSError:
        return False
    return True


if __name__ == "__main__":
    main()
