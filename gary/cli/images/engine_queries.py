"""Inspect many images through one ``docker system dial-stdio``, which connects to the user's Docker engine.

Each run of ``docker`` takes longer than the engine's answer, and ``docker info`` also runs every installed plugin.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
from collections.abc import Collection, Mapping
from io import BufferedReader
from typing import Any
from urllib.parse import quote

from gary.cli.http_response import HttpResponse
from gary.engine import api_versions
from gary.transfer.image_identity import exact_name, id_in

Document = Mapping[str, Any]


def inspect_images(names: Collection[str], timeout_s: float) -> tuple[dict[str, Document], Document] | None:
    """Return the inspect data of the images that exist, by name, and the engine's info if it has a containerd store.

    Return None if this does not work, or if the engine is Podman, whose command may use another store than its API.
    Raises ``TimeoutError`` if the engine does not respond.
    """
    command = ["docker", "system", "dial-stdio"]
    ours, theirs = socket.socketpair()
    ours.settimeout(timeout_s)
    try:
        with (
            ours,
            theirs,
            ours.makefile("rb") as reader,
            subprocess.Popen(
                command, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=subprocess.DEVNULL
            ) as docker,
        ):
            theirs.close()
            try:
                return _query(ours, reader, names)
            finally:
                docker.kill()
    except TimeoutError:
        raise
    except (OSError, ValueError, LookupError):
        return None


def _query(
    engine: socket.socket, reader: BufferedReader, names: Collection[str]
) -> tuple[dict[str, Document], Document] | None:
    def get(path: str) -> Document:
        engine.sendall(f"GET {path} HTTP/1.1\r\nHost: docker\r\n\r\n".encode())
        if reader.peek(1).startswith(b"\r"):  # The end of the previous response's last chunk.
            reader.readline()
        response = HttpResponse(reader)
        body = response.read()
        if response.status not in (200, 404):
            raise ConnectionError(f"HTTP status {response.status}")
        return dict(json.loads(body)) if response.status == 200 else {}

    if api_versions.is_podman(version := get("/version")):
        return None
    prefix = f"/v{os.environ.get('DOCKER_API_VERSION') or api_versions.negotiate(version)}"
    inspected = {name: get(f"{prefix}/images/{quote(exact_name(name), safe='/:@')}/json") for name in names}
    images = {name: image for name, image in inspected.items() if image}
    return images, {} if all(map(id_in, images.values())) else get(f"{prefix}/info")
