"""A store in a QEMU guest. The test and the guest exchange calls and their results as files in a shared directory."""

from __future__ import annotations

import asyncio
import itertools
import pickle
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from gary.volumes.replication import disk_image_sizes
from gary.volumes.replication.store_directory import DATA
from tests.gary.volumes.hosts import described, shell
from tests.gary.volumes.replication.stores import StoreHost, store_host

PORT = 7948
_POLL_S = 0.2


class GuestStore:
    """Makes the calls. ``is_running`` tells whether the guest can still answer."""

    def __init__(self, shared: Path, is_running: Callable[[], bool]) -> None:
        self._shared = shared
        self._is_running = is_running
        self._numbers = itertools.count()

    async def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Return the result of the coroutine ``function`` for the guest's ``StoreHost`` and ``arguments``."""
        number = next(self._numbers)
        _write(self._shared / f"call-{number}", (function, arguments))
        return await asyncio.to_thread(_read, self._shared / f"result-{number}", self._is_running)

    def finish(self) -> None:
        _write(self._shared / f"call-{next(self._numbers)}", None)


async def open_store(host: StoreHost) -> None:
    await host.open()


async def change_live_data(host: StoreHost, script: str) -> None:
    shell(host.directory.live / DATA, script)


async def describe(host: StoreHost, snapshot: str) -> dict[str, object]:
    return described(host.directory.snapshot(snapshot) / DATA)


def _write(path: Path, value: object) -> None:
    unfinished = path.with_suffix(".new")
    unfinished.write_bytes(pickle.dumps(value))
    unfinished.rename(path)


def _read(path: Path, is_running: Callable[[], bool]) -> Any:
    while not path.exists():
        assert is_running(), "the guest has stopped"
        time.sleep(_POLL_S)
    return pickle.loads(path.read_bytes())


async def _serve(shared: Path) -> None:
    async with store_host(Path("/run/store")) as host:
        await host.restart(bind="0.0.0.0:1", content_port=PORT)
        for number in itertools.count():
            if (call := await asyncio.to_thread(_read, shared / f"call-{number}", lambda: True)) is None:
                return
            function, arguments = call
            _write(shared / f"result-{number}", await function(host, *arguments))


if __name__ == "__main__":
    # The image is in the guest's memory.
    disk_image_sizes.LIVE_HEADROOM_BYTES = 64 * 2**20
    subprocess.run(["modprobe", "--all", "loop", "btrfs"], check=True)
    asyncio.run(_serve(Path(sys.argv[1])))
