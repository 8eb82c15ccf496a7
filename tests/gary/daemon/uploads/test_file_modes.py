"""The modes and owners of mounted files are restored in place after they were changed on the host."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.images.io_requests import GuardFiles, PrepareMounts
from gary.daemon.uploads import mounted_file_watch
from gary.daemon.uploads.mounts import Files
from gary.runtime.memory import MemoryRuntime
from gary.spec import File, FileKind, Mount, MountType, Payload, Service
from gary.uploads.archives import remove
from tests.gary.uploads.test_preparing import SECRET, TREE

SERVICE = Service(
    "web",
    files=(File(FileKind.CONFIG, "motd", "/motd", payload=Payload.of(b"hello")), SECRET),
    mounts=(Mount(MountType.BIND, "/project/site", "/site", read_only=True, beside="site", payload=TREE),),
)
PREPARE_MOUNTS = PrepareMounts("shop", "f1", "docker", SERVICE)


@contextlib.asynccontextmanager
async def agent(state_dir: Path) -> AsyncIterator[Files]:
    async with contextlib.AsyncExitStack() as stack:
        files = Files(AgentConfig(state_dir), {"docker": MemoryRuntime()}, Policy())
        stack.push_async_callback(files.close)
        yield files


def permissions(files: Files) -> dict[Path, tuple[int, ...]]:
    found = {
        path: path.lstat() for root in files.places.in_use() for path in root.rglob("*") if not path.match("*.uses")
    }
    return {path: (status.st_ino, status.st_mode, status.st_uid, status.st_gid) for path, status in found.items()}


def damage(files: Files) -> None:
    subprocess.run(["chmod", "-R", "go-rwx", *files.places.in_use()], check=True)
    if os.geteuid() == 0:
        inner = [path for root in files.places.in_use() for path in root.glob("*/*")]
        subprocess.run(["chown", "-hR", "4321:4321", *inner], check=True)


def test_permissions_are_restored_before_a_start_after_a_restart_and_while_containers_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mounted_file_watch, "SETTLE_S", 0.01)

    async def run() -> None:
        async with agent(tmp_path) as files:
            mounts = await files.prepare(PREPARE_MOUNTS)
            original = permissions(files)
            damage(files)
            assert permissions(files) != original
            assert await files.prepare(PREPARE_MOUNTS) == mounts
            assert permissions(files) == original
        damage(files)
        async with agent(tmp_path) as files:
            assert await files.guard(GuardFiles("shop", "f1", SERVICE)) is None
            assert permissions(files) == original
            damage(files)
            async with asyncio.timeout(30):
                while permissions(files) != original:  # noqa: ASYNC110 - no event signals the end of a repair
                    await asyncio.sleep(0.01)

    try:
        asyncio.run(run())
    finally:
        for root in Files(AgentConfig(tmp_path), {}, Policy()).places.in_use():
            remove(root)
