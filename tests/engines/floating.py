"""A web server behind a floating address, and a machine on the LAN that knows only that address."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import Machine, address
from tests.engines.outside import in_namespace

FLOATING = address(150)
CLIENT_NUMBER = 200
PORT = 8080

_SERVE = """
mkdir -p /www/cgi-bin
echo served > /www/index.html
printf '#!/bin/sh\\necho\\necho $$REMOTE_ADDR\\n' > /www/cgi-bin/client
chmod +x /www/cgi-bin/client
exec httpd -f -p 80 -h /www
"""


def web(replicas: int = 2, *, floating: object = FLOATING, port: int = PORT, **keys: Any) -> dict[str, Any]:
    """Return a service whose page ``/cgi-bin/client`` is the client's IP address."""
    return {
        "image": IMAGE,
        "command": ["sh", "-ec", _SERVE],
        "stop_signal": "SIGKILL",
        "ports": [f"{port}:80"],
        "deploy": {"replicas": replicas},
        "x-gary": {"address": floating},
        **keys,
    }


def holders(hosts: Sequence[Host], ip: str = FLOATING) -> list[Host]:
    """Return the hosts whose kernels have the address."""
    return [
        host for host in hosts if host.is_on and json.loads(host.machine.run(["ip", "-j", "address", "show", "to", ip]))
    ]


def the_holder(cluster: Cluster, hosts: Sequence[Host], ip: str = FLOATING, timeout_s: float = 30.0) -> Host:
    """Wait until exactly one of ``hosts`` has the address."""
    return cluster.eventually(
        lambda: len(found := holders(hosts, ip)) == 1 and found[0], timeout_s, f"exactly one host has {ip}"
    )


def get(ip: str, path: str = "/", port: int = PORT, timeout_s: float = 3.0) -> str:
    """Fetch a page on a new connection, from the calling thread's network namespace. Raises ``OSError``."""
    with socket.create_connection((ip, port), timeout_s) as connection:
        connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        response = connection.makefile("rb").read().decode()
    if " 200 " not in response.partition("\n")[0]:
        raise OSError(f"unexpected response: {response[:80]!r}")
    return response.split()[-1]


class Visitor:
    """A machine on the hosts' LAN."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine

    def get(self, ip: str = FLOATING, path: str = "/", port: int = PORT, timeout_s: float = 3.0) -> str:
        return in_namespace(self.machine.network, lambda: get(ip, path, port, timeout_s))

    def mac_of(self, ip: str = FLOATING) -> str:
        """Return the MAC address in this machine's neighbour cache."""
        return next(
            (each.get("lladdr", "") for each in json.loads(self.machine.run(["ip", "-j", "neigh", "show", ip]))), ""
        )

    @contextlib.contextmanager
    def browsing(
        self, ip: str = FLOATING, timeout_s: float = 3.0, pause_s: float = 0.02
    ) -> Iterator[list[tuple[float, str]]]:
        """Fetch pages one after another. Yield a list that gets each one's end time and error."""
        results: list[tuple[float, str]] = []
        is_over = threading.Event()

        def browse() -> None:
            self.machine.enter_network()
            while not is_over.wait(pause_s):
                try:
                    get(ip, timeout_s=timeout_s)
                except OSError as error:
                    results.append((time.monotonic(), str(error)))
                else:
                    results.append((time.monotonic(), ""))

        thread = threading.Thread(target=browse)
        thread.start()
        try:
            yield results
        finally:
            is_over.set()
            thread.join()


def mac(host: Host) -> str:
    return f"02:00:00:00:00:{host.number:02x}"


@contextlib.contextmanager
def visitor(cluster: Cluster, number: int = CLIENT_NUMBER) -> Iterator[Visitor]:
    machine = Machine()
    machine.power_on()
    try:
        cluster.switch.plug_in(machine, number)
        yield Visitor(machine)
    finally:
        machine.power_off()
