"""Checks the engine, or stops Gary's containers on a host. It runs there as root, with ``check|stop URL``.

The host may have neither the ``docker`` command nor Gary's package, so a Unix socket needs only the standard library.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

ANSWER_TIMEOUT_S = 60.0
DEFAULT_GRACE_S = 10
KILL_TIMEOUT_S = 10


@contextlib.contextmanager
def connect(url: str) -> Iterator[socket.socket]:
    if url.startswith("unix://"):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(url.removeprefix("unix://"))
            yield connection
    else:
        from gary.docker_client.dialing import dial

        with dial(url) as connection:
            yield connection


def ask(url: str, method: str, path: str) -> Any:
    """Return the engine's answer, or None if the container has exited or is gone."""
    with connect(url) as connection:
        connection.settimeout(ANSWER_TIMEOUT_S)
        client = http.client.HTTPConnection("localhost")
        client.sock = connection
        client.request(method, f"/containers/{path}")
        response = client.getresponse()
        body = response.read().decode(errors="replace")
    if response.status >= http.client.BAD_REQUEST:
        if path != "json" and response.status in (http.client.NOT_FOUND, http.client.CONFLICT):
            return None
        raise OSError(body.strip())
    return json.loads(body or "null")


def running(url: str) -> list[Any]:
    """A committed image passes Gary's labels on to other containers, but those have other names."""
    if url.startswith("unix://") and not os.path.lexists(url.removeprefix("unix://")):
        return []
    return [each for each in ask(url, "GET", "json") if f"/{(each['Labels'] or {}).get('gary.name')}" in each["Names"]]


def stop(url: str, id: str) -> None:
    """After a request to stop, a reinstalled agent would leave the container stopped. So this sends signals."""
    config = (ask(url, "GET", f"{id}/json") or {}).get("Config", {})
    grace_s = DEFAULT_GRACE_S if config.get("StopTimeout") is None else config["StopTimeout"]
    for signal, timeout_s in ((config.get("StopSignal") or "TERM", grace_s), ("KILL", KILL_TIMEOUT_S)):
        ask(url, "POST", f"{id}/kill?signal={signal.replace('+', '%2B')}")
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if not (ask(url, "GET", f"{id}/json") or {}).get("State", {}).get("Running"):
                return
            time.sleep(0.2)


def main(action: str, url: str) -> None:
    try:
        containers = running(url)
        if action == "check":
            return
        with ThreadPoolExecutor(len(containers) or 1) as pool:
            list(pool.map(partial(stop, url), [each["Id"] for each in containers]))
        if left := running(url):
            sys.exit(f"these still run: {', '.join(each['Labels']['gary.name'] for each in left)}")
    except ConnectionRefusedError:
        sys.exit(f"Docker does not answer at {url}; start it, or delete that socket if you have removed Docker")
    except (OSError, http.client.HTTPException, ImportError) as error:
        sys.exit(f"a request to Docker at {url} failed: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
