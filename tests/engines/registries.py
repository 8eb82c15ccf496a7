"""A real registry (Debian's ``docker-registry``) in a machine: open to all, or with a password."""

from __future__ import annotations

import base64
import contextlib
import json
import signal
import socket
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.engines.engines import IMAGE, START_TIMEOUT_S, STOP_TIMEOUT_S, Engine, EngineError, UnixConnection
from tests.engines.namespaces import Machine, Process, address, run
from tests.engines.requirement import require_packages

USER = "operator"
PASSWORD = "canary-of-the-registry"


class Registry:
    """``address``: ``HOST:PORT``, with which the names of its images begin. It keeps them while it is off."""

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
        """As an engine takes it."""
        return {"username": USER, "password": self._password, "serveraddress": self.address}

    @property
    def docker_config(self) -> dict[str, object]:
        """What ``docker login`` leaves in ``config.json``."""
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
                time.sleep(0.02)  # the interval between two looks

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(self._endpoint) == 0

    def stop(self) -> None:
        """Switch it off: connections are refused."""
        if self._process is not None:
            self._process.send(signal.SIGKILL)
            self._process.send(signal.SIGCONT)
            self._process.wait(STOP_TIMEOUT_S)
            self._process = None

    def hang(self) -> None:
        """Connections are taken, and never answered."""
        assert self._process is not None, "the registry does not run"
        self._process.send(signal.SIGSTOP)

    def push(self, engine: Engine, name: str, image: str = IMAGE) -> str:
        """Put the engine's ``image`` here as ``name`` (``web:1``). Gives the whole name; the engine forgets that."""
        whole = f"{self.address}/{name}"
        engine.tag_image(whole, image)
        repository, _, tag = whole.rpartition(":")
        headers = {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(self.login).encode())}
        with contextlib.closing(UnixConnection(engine.socket, 120.0)) as connection:
            connection.request("POST", f"/images/{repository}/push?tag={tag}", headers=headers)
            answer = connection.getresponse()
            said = answer.read().decode(errors="replace")
        if answer.status >= 400 or '"error"' in said:
            raise EngineError(f"pushing {whole}: {said[-2000:]}")
        engine.remove_tag(whole)
        return whole


@contextlib.contextmanager
def registry(machine: Machine, number: int, *, password: str = "", port: int = 5000) -> Iterator[Registry]:
    """A running registry in the machine that has the address of ``number``."""
    require_packages("docker-registry", "apache2-utils")
    with tempfile.TemporaryDirectory(prefix="gary-registry-") as directory:
        made = Registry(machine, Path(directory), address(number), port, password)
        try:
            made.start()
            yield made
        finally:
            made.stop()
