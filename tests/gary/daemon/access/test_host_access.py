"""Tests of the policy checks that depend on the host: the engines' sockets and the owners of volumes."""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.config import AgentConfig
from gary.core.host.host_policy import HostUse, Policy
from gary.daemon.access import engine_sockets
from gary.daemon.access.host_access import StartGuard, check_links, policy_of
from gary.runtime.base import Labels, StartRequest, Volume
from gary.runtime.errors import StartRefused
from gary.runtime.memory import MemoryRuntime
from gary.spec import Mount, MountType, Port, Service
from gary.uploads.directories import MountDirs


@pytest.fixture
def root() -> Iterator[Path]:
    """A directory whose path is short enough for sockets."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory).resolve()


@contextmanager
def listening(path: Path) -> Iterator[socket.socket]:
    path.parent.mkdir(parents=True, exist_ok=True)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))
        server.listen()
        yield server


def without_sockets(root: Path) -> Policy:
    return policy_of(AgentConfig(root / "state", declines=("engine-socket",)))


def mounting(path: Path) -> Service:
    return Service("web", mounts=(Mount(MountType.BIND, str(path), "/x"),))


def test_the_published_policy_has_the_sockets_of_dockerds_containerd_and_of_podman(root: Path) -> None:
    with listening(root / "exec root/containerd/containerd.sock"), listening(root / "db/mysql.sock"):
        policy = without_sockets(root)
    for path in ("/run/docker", "/run/podman/podman.sock", f"{root}/exec root"):
        assert "declines engine-socket" in str(policy.objection(HostUse(paths=(path,))))
    assert policy.objection(HostUse(paths=(f"{root}/db",))) is None


@pytest.mark.long
@pytest.mark.parametrize("name", ["containerd.sock", "containerd.sock.ttrpc", "podman.sock", "buildkitd.sock"])
def test_a_socket_that_appears_later_is_refused_by_any_path_that_leads_to_it(root: Path, name: str) -> None:
    policy, path = without_sockets(root), root / "exec/inner" / name
    with listening(path), listening(root / "exec/db/mysql.sock"):
        (root / "symbolic").symlink_to("exec")
        (root / "hard").hardlink_to(path)
        for source in (path, path.parent, root / "exec", root / "symbolic/inner", root / "hard"):
            with pytest.raises(StartRefused, match="declines engine-socket"):
                check_links(policy, mounting(source))
            check_links(Policy(("privileged",)), mounting(source))
        check_links(policy, mounting(root / "exec/db"))


@pytest.mark.parametrize(("program", "is_found"), [("containerd-shim", True), ("dockerd", True), ("mysqld", False)])
def test_a_socket_of_any_name_is_found_by_its_program(root: Path, program: str, is_found: bool) -> None:
    proc = root / "proc"
    (proc / "7").mkdir(parents=True)
    (proc / "8").mkdir()  # a process that has exited
    (proc / "7/comm").write_text(f"{program}\n")
    (proc / "7/fd").symlink_to(f"/proc/{os.getpid()}/fd")
    (proc / "net").symlink_to("/proc/net")
    with listening(root / "5f1c"):
        assert (str(root / "5f1c") in engine_sockets.by_program(proc)) is is_found


def request(application: str, volume: str, *, name: str = "", deployment: str = "") -> StartRequest:
    service = Service("web", "img", mounts=(Mount(MountType.VOLUME, volume, "/data", external_name=name),))
    labels = Labels(deployment or application, "web/1", "1", "f", "node")
    return StartRequest(f"{labels.deployment}-web", application, labels, service, "1")


class WithVolumes(MemoryRuntime):
    present: tuple[Volume, ...] = ()

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        return self.present

    async def remove_volume(self, name: str) -> None:
        raise AssertionError("a check removes nothing")


def guard(root: Path, *allowed: str) -> StartGuard:
    return StartGuard(Policy(("foreign-resources",), allowed_resources=allowed), MountDirs.of(root))


@pytest.mark.parametrize(
    "other", [request("x", "data", name="a_b_c"), request("a", "b_c"), request("a_b", "c", deployment="other")]
)
def test_a_volume_belongs_to_the_deployment_that_created_it_or_is_creating_it(root: Path, other: StartRequest) -> None:
    async def check() -> None:
        runtime, strict, owner = WithVolumes(), guard(root), request("a_b", "c")

        async def admit(by: StartGuard, wanted: StartRequest) -> None:
            async with by.admit(runtime, wanted):
                pass

        await admit(strict, other)
        async with strict.admit(runtime, owner):
            with pytest.raises(StartRefused, match="uses volume:a_b_c"):
                await admit(strict, other)
            runtime.present = (Volume("a_b_c", owner.labels.of_volumes),)
        with pytest.raises(StartRefused, match="uses volume:a_b_c"):
            await admit(strict, other)
        await admit(strict, owner)
        await admit(guard(root, "volume:a_b_c"), other)
        await admit(StartGuard(Policy(("bind-mounts",)), MountDirs.of(root)), other)
        runtime.present = (Volume("a_b_c", application="a_b"),)  # made by hand
        with pytest.raises(StartRefused, match="uses volume:a_b_c"):
            await admit(strict, owner)

    asyncio.run(check())


def test_a_confined_service_is_checked_on_a_host_that_declines_nothing(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("daemon.access.host_access", "spec.host_data"):
        monkeypatch.setattr(f"gary.{module}.APPLICATIONS_DIRECTORY", str(root / "apps"))
    runtime, start = WithVolumes(), request("shop", "invoices")
    runtime.present = (Volume("shop_invoices", request("billing", "x", deployment="other").labels.of_volumes),)

    async def admit(**fields: Any) -> None:
        wanted = replace(start, service=replace(start.service, **{"is_confined": True, **fields}))
        async with StartGuard(Policy(), MountDirs.of(root / "state"), {(7946, "tcp")}).admit(runtime, wanted):
            pass

    def bind(path: str) -> tuple[Mount, ...]:
        return (Mount(MountType.BIND, f"{root}/apps/{path}", "/x"),)

    for allowed in ({"is_confined": False}, {"approved_volumes": ("shop_invoices",)}, {"mounts": bind("shop/data")}):
        asyncio.run(admit(**allowed))
    assert (root / "apps").stat().st_mode & 0o777 == 0o700
    (root / "apps/shop").mkdir()
    (root / "apps/shop/link").symlink_to("/etc")
    ports = {"mounts": (), "ports": (Port(80, host=7946),)}
    for refused in ({}, {"mounts": bind("billing/data")}, {"mounts": bind("shop/link")}, ports):
        with pytest.raises(StartRefused):
            asyncio.run(admit(**refused))
