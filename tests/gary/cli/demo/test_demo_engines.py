"""Tests of the demo's Docker API requests, against a fake engine."""

from __future__ import annotations

import json
import socketserver
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from gary.cli.demo.engines import DockerEngine
from gary.runtime.base import Labels
from gary.runtime.docker.container_config import engine_labels

LABELS = engine_labels("web", Labels("d", "web/0", "1", "a", "n"))


class FakeEngine(socketserver.UnixStreamServer):
    """A fake Docker API that lists the same containers for any filter, and records removal requests."""

    def __init__(self, path: Path, *names: str) -> None:
        super().__init__(str(path), _Handler)
        plain = {"Labels": LABELS, "State": "running", "Status": "Up 3 seconds", "Ports": []}
        self.containers: list[dict[str, Any]] = [{"Id": name, "Names": [f"/{name}"], **plain} for name in names]
        self.removed: list[str] = []


class _Handler(BaseHTTPRequestHandler):
    server: FakeEngine

    def do_GET(self) -> None:
        self._answer(
            self.server.containers if self.path.startswith("/v1.51/containers/json") else {"ApiVersion": "1.99"}
        )

    def do_DELETE(self) -> None:
        self.server.removed.append(self.path.partition("?")[0])
        self._answer({})

    def _answer(self, body: object) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[FakeEngine]:
    with FakeEngine(tmp_path / "engine.sock", "web", "angry_bohr") as engine:
        thread = Thread(target=engine.serve_forever, args=(0.01,))
        thread.start()
        yield engine
        engine.shutdown()
        thread.join()


def test_the_demo_does_not_remove_a_container_started_from_a_commit_of_a_demo_container(
    engine: FakeEngine, tmp_path: Path
) -> None:
    """Such a container inherits the demo container's labels through the image, but has a different name."""
    demo = DockerEngine(tmp_path / "engine.sock")
    assert demo.count("n", tmp_path) == 1
    demo.destroy("n", tmp_path)
    assert engine.removed == ["/v1.51/containers/web"]
