"""Tests of preparing mounts when the container engine cannot see the agent's file system."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.images.io_requests import PrepareMounts
from gary.core.io.io_requests import IoFailure
from gary.daemon.uploads.mounts import Files
from gary.runtime.base import NO_FILES
from gary.runtime.memory import MemoryRuntime
from gary.spec import File, FileKind, Mount, MountType, Payload, Service


class RemoteRuntime(MemoryRuntime):
    async def sees(self, path: str) -> bool:
        return False


def test_a_remote_engine_gets_plain_host_paths_and_no_secrets(tmp_path: Path) -> None:
    source = str(tmp_path / "data")

    def answer(service: Service) -> object:
        files = Files(AgentConfig(tmp_path), {"docker": RemoteRuntime()}, Policy())
        return asyncio.run(files.prepare(PrepareMounts("shop", "f1", "docker", service, frozenset({source}))))

    plain = (Mount(MountType.BIND, source, "/a"), Mount(MountType.BIND, source, "/b", read_only=True))
    uploaded = tuple(replace(mount, beside="data", payload=Payload.of(b"")) for mount in plain)
    assert answer(Service("web", mounts=uploaded)) == plain
    assert answer(Service("web", files=(File(FileKind.SECRET, "key", "/key"),))) == IoFailure(NO_FILES)
