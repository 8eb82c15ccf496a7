"""Hooks, dumps and loads on real Docker and Podman. They share ``gary.docker_client.containers.Exec``."""

from __future__ import annotations

import asyncio
import os
import shlex
import threading
from collections.abc import AsyncIterator

import pytest

from gary.backups.container_commands import ContainerCommand
from gary.runtime.docker import hooks
from gary.runtime.docker.connection import Connection
from gary.runtime.testing import PATIENCE_S
from gary.volumes.errors import DataError
from tests.engines.engines import Engine, image_archive
from tests.gary.backups.test_container_commands import Sink, source

pytestmark = pytest.mark.engine

IMAGE = "localhost/exec:1"


@pytest.fixture
async def container(either: Engine) -> AsyncIterator[str]:
    """Yield the ID of a running container, and check that the test leaves no thread behind."""
    either.import_image(image_archive(), IMAGE)
    limits = [{"Name": name, "Soft": 1024, "Hard": 1024} for name in ("nofile", "nproc")]  # Podman would raise them.
    settings = {"Image": IMAGE, "Cmd": ["sleep", "600"], "StopSignal": "KILL"}
    created = either.ask(
        "POST", "/containers/create", settings | {"HostConfig": {"NetworkMode": "none", "Ulimits": limits}}
    )
    either.ask("POST", f"/containers/{created['Id']}/start")
    before = set(threading.enumerate())
    yield created["Id"]
    try:
        for thread in set(threading.enumerate()) - before:
            if thread.name.startswith("engine"):
                thread.join(PATIENCE_S)
                assert not thread.is_alive()
    finally:
        either.ask("DELETE", f"/containers/{created['Id']}?force=1")
        either.remove_tag(IMAGE)


async def run_hooks(engine: Engine, container: str, *commands: str, limit_s: float = PATIENCE_S) -> str:
    bodies = [{"Cmd": shlex.split(command)} for command in commands]
    connection = Connection(engine.url, lambda _: None)
    try:
        await connection.connect()
        return await hooks.run(connection, container, bodies, limit_s)
    finally:
        await connection.close()


async def test_hooks_stop_at_the_first_failure(either: Engine, container: str) -> None:
    assert await run_hooks(either, container, "true", "false", "touch /ran") == "false exited with code 1"
    assert await run_hooks(either, container, "test ! -e /ran") == ""
    assert (await run_hooks(either, "missing", "true")).lower().startswith(("no such container", "no container"))


async def test_a_hook_may_leave_a_process_in_the_background(either: Engine, container: str) -> None:
    start, wait = "(sleep 1; touch /late; sleep 600) &", "until test -e /late; do sleep 0.1; done"
    assert await run_hooks(either, container, f"sh -c '{start}'", f"sh -c '{wait}'") == ""


@pytest.mark.soak
async def test_a_hook_that_hangs_times_out(either: Engine, container: str) -> None:
    assert await run_hooks(either, container, "sleep 600", limit_s=2) == "the hook timed out after 2 s"


async def test_what_is_loaded_is_dumped_unchanged(either: Engine, container: str) -> None:
    data, sink = os.urandom(5 << 20), Sink()
    await ContainerCommand(either.url, container, ("tee", "/tmp/rows")).load(source(data))
    await ContainerCommand(either.url, container, ("sh", "-c", "echo notice >&2; cat /tmp/rows")).dump(sink)
    assert sink == data
    with pytest.raises(DataError, match=r"exited with code 1: .*No such file"):
        await ContainerCommand(either.url, container, ("cat", "/missing")).dump(sink)


@pytest.mark.soak
async def test_a_load_that_hangs_can_be_cancelled(either: Engine, container: str) -> None:
    load = ContainerCommand(either.url, container, ("sleep", "600")).load(source(bytes(20 << 20)))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(load, 2)
