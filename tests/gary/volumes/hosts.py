"""Hosts that answer the requests about data with real files, workers and rsync, and a small imitation of Docker."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import stat
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from aiohttp import web

from gary.config import AgentConfig
from gary.core.io.base import IoRequest
from gary.core.io.data_requests import CopyData, DataOwner, FindData, OfferData, PrepareCopy, SwitchToCopy
from gary.core.io.io_requests import IoFailure
from gary.daemon.access.host_access import policy_of
from gary.daemon.data_handlers import HostData
from gary.daemon.images.content import HostContent
from gary.daemon.uploads.mounts import Files
from gary.runtime.base import Labels
from gary.runtime.docker.container_config import engine_labels
from gary.runtime.docker.runtime import DockerRuntime
from gary.spec import Mount, Service
from gary.transfer.base import Source
from gary.volumes.base import DataKind, DataMount, FoundData
from tests.gary.daemon.handlers import handlers_with
from tests.gary.transfer.workers import APP, credentials

COPY = "copy-1"
SLOT = "db/1"
VOLUME = DataMount(DataKind.VOLUME, "shop_data", SLOT)
ANONYMOUS = DataMount(DataKind.ANONYMOUS, "/var/lib/db", SLOT)


def path_mount(path: Path) -> DataMount:
    return DataMount(DataKind.PATH, str(path), SLOT)


class FakeDocker:
    """Keeps volumes in directories as Docker does. Its containers are only entries in a list."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.info: dict[str, Any] = {"DockerRootDir": str(root), "SecurityOptions": ["name=seccomp,profile=default"]}
        self.volumes: dict[str, dict[str, Any]] = {}
        self.containers: list[dict[str, Any]] = []
        self.can_start = True

    def create(self, name: str, labels: dict[str, str] | None = None, **options: str) -> Path:
        path = self.root / "volumes" / name / "_data"
        path.mkdir(parents=True, exist_ok=True)
        entry = {"Name": name, "Driver": "local", "Mountpoint": str(path), "Labels": labels, "Options": options}
        self.volumes[name] = entry | {"CreatedAt": f"{len(self.volumes):03}"}
        return path

    def path(self, name: str) -> Path:
        return Path(self.volumes[name]["Mountpoint"])

    def prune(self) -> None:
        while self.volumes:
            shutil.rmtree(Path(self.volumes.popitem()[1]["Mountpoint"]).parent)

    def run(self, name: str, source: str | Path, *, labels: Labels | None = None, writes: bool = True) -> None:
        """List a running container that mounts a host path, or a volume if ``source`` is a string."""
        mount = {"Type": "volume", "Name": source} if isinstance(source, str) else {"Source": str(source)}
        mounts = [mount | {"Destination": ANONYMOUS.name, "RW": writes}]
        found = {} if labels is None else engine_labels(name, labels)
        self.containers.append(
            {"Id": name, "Names": [f"/{name}"], "State": "running", "Labels": found, "Mounts": mounts}
        )

    async def handle(self, request: web.BaseRequest) -> web.Response:
        match request.method, [part for part in request.path.split("/")[1:] if not part.startswith("v1.")]:
            case "GET", ["version"]:
                return web.json_response({"ApiVersion": "1.41", "MinAPIVersion": "1.12"})
            case "GET", ["info"]:
                return web.json_response(self.info)
            case "GET", ["containers", "json"] if wanted := json.loads(request.query.get("filters", "{}")).get(
                "volume"
            ):
                users = [each for each in self.containers if each["Mounts"][0].get("Name") in wanted]
                return web.json_response([each for each in users if each["State"] == "running"])
            case "POST", ["containers", id, "stop"]:
                next(each for each in self.containers if each["Id"] == id)["State"] = "exited"
                return web.Response(status=204)
            case "GET", ["containers", "json"]:
                return web.json_response(self.containers)
            case "GET", ["images", "localhost", "gary-hold:empty", "json"]:
                return web.json_response({})
            case "POST", ["containers", "create"] if "name" in request.query:
                return web.json_response({"Id": request.query["name"]})
            case "POST", ["containers", _, "start"] if self.can_start:
                return web.Response(status=204)
            case "GET", ["volumes"]:
                return web.json_response({"Volumes": list(self.volumes.values())})
            case "POST", ["volumes", "create"]:
                body = await request.json()
                if body["Name"] not in self.volumes:
                    self.create(body["Name"], body.get("Labels"))
                return web.json_response(self.volumes[body["Name"]])
            case "GET", ["volumes", name] if name in self.volumes:
                return web.json_response(self.volumes[name])
            case "DELETE", ["volumes", name]:
                shutil.rmtree(Path(self.volumes.pop(name)["Mountpoint"]).parent, ignore_errors=True)
                return web.Response(status=204)
        return web.json_response({"message": "not found"}, status=404)


class Host:
    """One agent's adapters for data. Its paths for bind mounts belong in ``files``."""

    def __init__(self, directory: Path, url: str, **settings: Any) -> None:
        self.name = directory.name
        self.files = directory / "files"
        self.docker = FakeDocker(directory / "docker")
        self.config = AgentConfig(directory / "state", bind="127.0.0.1:1", disk_free_mb=0, docker_host=url)
        self.mounts: tuple[Mount, ...] = ()
        for path in (self.files, self.config.state_dir):
            path.mkdir(parents=True, exist_ok=True)
        self._start(settings)

    def _start(self, settings: dict[str, Any]) -> None:
        config = self.config = replace(self.config, **settings)
        self.runtime = DockerRuntime(config.docker_host)
        runtimes, policy = {"docker": self.runtime}, policy_of(config)
        self.content = HostContent(config, runtimes, credentials())
        self.mounted = Files(config, runtimes, policy)
        self.data = HostData(config, runtimes, policy, self.mounted, self.content)
        self.io = handlers_with(content=self.content, data=self.data)

    async def close(self) -> None:
        await self.content.close()
        await self.mounted.close()
        await self.runtime.close()

    async def restart(self, **settings: Any) -> None:
        await self.close()
        self._start(settings)

    @property
    def owner(self) -> DataOwner:
        return DataOwner(APP, "shop", self.name, {SLOT: Service("db", image="db", mounts=self.mounts)})

    @property
    def labels(self) -> Labels:
        return Labels(APP, SLOT, "1", "fingerprint", self.name)

    def create_volume(self, name: str) -> Path:
        """Create a volume with the labels of the slot."""
        slot = {"gary.deployment": APP, "gary.slot": SLOT, "gary.node": self.name}
        return self.docker.create(name, slot | {"gary.application": "shop", "gary.target": ANONYMOUS.name})

    async def ask(self, request: IoRequest[Any]) -> Any:
        answer = await self.io.answer(request)
        assert not isinstance(answer, IoFailure), answer.reason
        return answer

    async def refusal(self, request: IoRequest[Any]) -> str:
        answer = await self.io.answer(request)
        assert isinstance(answer, IoFailure), answer
        return answer.reason

    async def find(self, *mounts: DataMount) -> tuple[FoundData, ...]:
        return tuple(await self.ask(FindData(self.owner, mounts)))

    async def offer(self, data: tuple[FoundData, ...], *, is_final: bool) -> Source:
        return Source(self.name, "127.0.0.1", await self.ask(OfferData(COPY, self.owner, data, is_final, "target")))

    def preparing(self, *data: FoundData, copy: str = COPY, is_former: bool = False) -> PrepareCopy:
        return PrepareCopy(copy, self.owner, data, frozenset(found.mount for found in data if is_former))

    async def pull(self, source: Host, data: tuple[FoundData, ...], *, is_final: bool) -> None:
        await self.ask(CopyData(COPY, await source.offer(data, is_final=is_final), is_final))

    async def stage(
        self, text: str, *data: FoundData, copy: str = COPY, is_final: bool = True, is_former: bool = False
    ) -> None:
        """Prepare a copy, and write ``text`` into it without a source: into each file, or into its entry ``file``."""
        await self.ask(self.preparing(*data, copy=copy, is_former=is_former))
        async with self.data.copies.staging.filling(copy, is_final=is_final) as prepared:
            for stage in prepared.stages:
                write(stage.data if stage.is_file else stage.data / "file", text)

    async def switch(self, copy: str = COPY) -> tuple[str, ...]:
        return tuple(await self.ask(SwitchToCopy(copy)))

    def stages(self) -> list[Path]:
        return sorted(self.files.parent.rglob(".gary-copy-*"))


@asynccontextmanager
async def host(directory: Path) -> AsyncIterator[Host]:
    name = f"/tmp/gary-{os.urandom(8).hex()}.sock"  # The test's own directory is too long for a socket.
    made = Host(directory, f"unix://{name}")
    runner = web.ServerRunner(web.Server(made.docker.handle))
    await runner.setup()
    await web.UnixSite(runner, name).start()
    try:
        yield made
    finally:
        await made.close()
        await runner.cleanup()
        shell(directory, f"rm -f {name}")


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def shell(directory: Path, script: str) -> None:
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)


@contextmanager
def small_disk(directory: Path, size_mb: int, options: str = "") -> Iterator[Path]:
    """Mount a new ext4 image at ``directory``."""
    image = directory.with_name(f"{directory.name}.img")
    directory.mkdir(parents=True, exist_ok=True)
    shell(directory, f"truncate -s {size_mb}M {image}; mkfs.ext4 -q -m 0 {options} {image}; mount -o loop {image} .")
    try:
        yield directory
    finally:
        shell(directory.parent, f"umount --lazy {directory}")


def described(root: Path) -> dict[str, object]:
    """Return everything about a tree that a copy must preserve. ACLs and capabilities are among the attributes."""
    entries = {str(path.relative_to(root)): path for path in sorted((root, *root.rglob("*")))}
    found: dict[str, object] = {}
    for name, path in entries.items():
        status = path.lstat()
        content = hashlib.sha256(path.read_bytes()).hexdigest() if stat.S_ISREG(status.st_mode) else None
        found[name] = (
            (status.st_mode, status.st_uid, status.st_gid, status.st_rdev, status.st_mtime_ns // 10**9),
            path.readlink() if path.is_symlink() else content,
            {key: os.getxattr(path, key, follow_symlinks=False) for key in os.listxattr(path, follow_symlinks=False)},
            [other for other, linked in entries.items() if linked.lstat().st_ino == status.st_ino],
        )
    return found


def rsync_processes() -> list[int]:
    """Return the rsync processes that descend from this process."""
    found, pending = [], [os.getpid()]
    while pending:
        process = Path(f"/proc/{pending.pop()}")
        with suppress(FileNotFoundError, ProcessLookupError):
            if (process / "comm").read_text() == "rsync\n":
                found.append(int(process.name))
            pending += (int(pid) for file in process.glob("task/*/children") for pid in file.read_text().split())
    return found
