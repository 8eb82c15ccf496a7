"""Runs a real image registry (Debian's ``docker-registry``) on a test machine, with or without a password."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import signal
import socket
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.engines.engines import (
    IMAGE,
    START_TIMEOUT_S,
    STOP_TIMEOUT_S,
    Engine,
    EngineError,
    UnixConnection,
)
from tests.engines.namespaces import Machine, Process, address, run
from tests.engines.other_engines import oci_layout
from tests.engines.requirement import require_packages

USER = "operator"
PASSWORD = "canary-of-the-registry"


class Registry:
    """A registry whose images persist across restarts. ``address`` is the ``HOST:PORT`` prefix of its image names."""

    def __init__(self, machine: Machine, directory: Path, host: str, port: int, password: str) -> None:
        self._machine = machine
        self._directory = directory
        self._endpoint = (host, port)
        self._password = password
        self._process: Process | None = None
        self.address = f"{host}:{port}"
        self.log = directory / "registry.log"

    @property
    def login(self) -> dict[str, str]:
        """The credentials in the format of the Docker Engine API."""
        return {"username": USER, "password": self._password, "serveraddress": self.address}

    @property
    def docker_config(self) -> dict[str, object]:
        """The ``config.json`` that ``docker login`` would write."""
        return {"auths": {self.address: {"auth": base64.b64encode(f"{USER}:{self._password}".encode()).decode()}}}

    def start(self) -> None:
        settings = {
            "version": "0.1",
            "log": {"level": "error"},
            "storage": {"filesystem": {"rootdirectory": str(self._directory / "data")}},
            "http": {"addr": self.address},
        }
        if self._password:
            users = self._directory / "users"
            users.write_text(run(["htpasswd", "-niB", "-C", "4", USER], stdin=self._password))
            settings["auth"] = {"htpasswd": {"realm": "test", "path": str(users)}}
        path = self._directory / "settings.yaml"
        path.write_text(json.dumps(settings))
        with self.log.open("ab") as log:
            self._process = self._machine.spawn(["docker-registry", "serve", str(path)], log)
        deadline = time.monotonic() + START_TIMEOUT_S
        with ThreadPoolExecutor(1, initializer=self._machine.enter_network) as inside:
            while not inside.submit(self._listens).result():
                if self._process.exit_code is not None or time.monotonic() > deadline:
                    raise EngineError(f"the registry did not start: {self.log.read_text()[-2000:]}")
                time.sleep(0.02)  # polling interval

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(self._endpoint) == 0

    def stop(self) -> None:
        """Stop the registry, so that connections are refused."""
        if self._process is not None:
            self._process.send(signal.SIGKILL)
            self._process.send(signal.SIGCONT)
            self._process.wait(STOP_TIMEOUT_S)
            self._process = None

    def hang(self) -> None:
        """Freeze the registry, so that connections are accepted but get no response."""
        assert self._process is not None, "the registry is not running"
        self._process.freeze()

    def publish(self, images: Mapping[str, Sequence[bytes]], name: str) -> str:
        """Upload an image as buildx does (an index, an attestation and compressed layers), and return its full name.

        ``images`` maps each architecture to its layers. No engine is involved, so no engine caches the layers.
        """
        repository, _, tag = name.partition(":")
        with ThreadPoolExecutor(1, initializer=self._machine.enter_network) as inside:
            inside.submit(self._upload, oci_layout(name, images), repository, tag).result()
        return f"{self.address}/{name}"

    def _upload(self, layout: dict[str, bytes], repository: str, tag: str) -> None:
        listed = json.loads(layout["index.json"])["manifests"][0]["digest"]
        blobs = {path[6:].replace("/", ":"): data for path, data in layout.items() if path.startswith("blobs/")}
        for digest, data in blobs.items():  # Each blob comes after the blobs that it references.
            if data.startswith(b'{"schemaVersion"'):
                target = f"/v2/{repository}/manifests/{tag if digest == listed else digest}"
                self._request("PUT", target, data, json.loads(data)["mediaType"])
            else:
                place = self._request("POST", f"/v2/{repository}/blobs/uploads/")
                self._request("PUT", f"{place}&digest={digest}", data)

    def _request(self, method: str, target: str, body: bytes = b"", kind: str = "application/octet-stream") -> str:
        """Send a request and return the response's ``Location`` header."""
        login = base64.b64encode(f"{USER}:{self._password}".encode()).decode()
        with contextlib.closing(http.client.HTTPConnection(*self._endpoint, timeout=60)) as connection:
            connection.request(method, target, body, {"Content-Type": kind, "Authorization": f"Basic {login}"})
            answer = connection.getresponse()
            assert answer.status < 300, answer.read()
            return answer.getheader("Location", "")

    def push(self, engine: Engine, name: str, image: str = IMAGE) -> str:
        """Push the engine's ``image`` as ``name`` (``web:1``), and return the full name. The local tag is removed."""
        full_name = f"{self.address}/{name}"
        engine.tag_image(full_name, image)
        repository, _, tag = full_name.rpartition(":")
        self._post_with_credentials(engine, f"/images/{repository}/push?tag={tag}")
        engine.remove_tag(full_name)
        return full_name

    def pull(self, engine: Engine, name: str) -> None:
        """Pull an image by its full ``name``, like ``docker pull``."""
        self._post_with_credentials(engine, f"/images/create?fromImage={name}")

    def _post_with_credentials(self, engine: Engine, target: str) -> None:
        headers = {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(self.login).encode())}
        with contextlib.closing(UnixConnection(engine.socket, 120.0)) as connection:
            connection.request("POST", target, headers=headers)
            answer = connection.getresponse()
            body = answer.read().decode(errors="replace")
        if answer.status >= 400 or '"error"' in body:
            raise EngineError(f"POST {target}: {body[-2000:]}")


@contextlib.contextmanager
def registry(machine: Machine, number: int, *, password: str = "", port: int = 5000) -> Iterator[Registry]:
    """Yield a running registry on ``machine``, which has the address of ``number``."""
    require_packages("docker-registry", "apache2-utils")
    with tempfile.TemporaryDirectory(prefix="gary-registry-") as directory:
        server = Registry(machine, Path(directory), address(number), port, password)
        try:
            server.start()
            yield server
        finally:
            server.stop()
