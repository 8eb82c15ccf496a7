"""Streams to a container that has not started yet, as ``gary run`` uses them, on a real engine without an agent."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from gary.cli.containers.process_streams import Stdio, attach
from gary.model.errors import CommandError
from gary.transfer.base import StreamKind
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.gary.transfer import workers

pytestmark = pytest.mark.engine


@dataclass(frozen=True)
class Created:
    host: Host
    id: str
    target: workers.DirectTarget

    def start(self) -> None:
        self.host.docker("start", self.id)


@contextlib.contextmanager
def created(host: Host, directory: Path, script: str, *flags: str) -> Iterator[Created]:
    id = host.docker("create", "--network", "none", *flags, IMAGE, "sh", "-c", script).strip()
    worker = workers.Host(directory, engine_url=f"unix://{host.engine.socket}")
    try:
        yield Created(host, id, worker.offer(id, StreamKind.ATTACH))
    finally:
        worker.server.revoke(workers.APP, "")


def test_a_container_is_streamed_from_its_first_byte_to_its_exit_code(hosts: Cluster, tmp_path, capfd) -> None:
    host = hosts.hosts[0]
    with created(host, tmp_path, "echo out; echo err >&2; exit 7", "--rm") as container:
        assert attach(container.target, Stdio(), container.start) == 7
    assert capfd.readouterr() == ("out\n", "err\n")

    with created(host, tmp_path, "trap 'exit 8' TERM; echo on; sleep 100 & wait") as container:

        def terminate() -> None:
            workers.until(lambda: "on" in capfd.readouterr().out)
            os.kill(os.getpid(), signal.SIGTERM)

        before = signal.signal(signal.SIGTERM, lambda *_: pytest.fail("SIGTERM was not forwarded"))
        try:
            threading.Thread(target=terminate, daemon=True).start()
            assert attach(container.target, Stdio(), container.start) == 8
        finally:
            signal.signal(signal.SIGTERM, before)

    with created(host, tmp_path, "true") as container, pytest.raises(CommandError, match="did not start"):
        attach(container.target, Stdio(), lambda: host.docker("rm", container.id) and None)

    with created(host, tmp_path, "sleep 100") as container:
        container.start()
        with pytest.raises(CommandError, match="already started"):
            attach(container.target, Stdio(), pytest.fail)
