"""Tests the Docker runtime's behaviour and messages when the engine is slow, warns or refuses."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from gary.runtime.base import Attachment, ContainerState, Labels, StartRequest
from gary.runtime.docker import container_config
from gary.runtime.docker.connection import Refused
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.errors import (
    EngineUnavailable,
    ImageMissing,
    RegistryFailure,
    RegistryTrouble,
    RuntimeFailure,
    StartRefused,
)
from gary.runtime.testing import PATIENCE_S, Bench, written
from gary.spec import Mount, MountType, Origin, Pin, Resources, Variant
from gary.transfer.base import Image, RegistryCredentials
from tests.engines.engines import Engine, digest_of
from tests.gary.runtime.docker.test_docker import SLEEPER, FakeEngine, bench_on, networks

REQUEST = StartRequest("web", "shop", Labels("d", "web/1", "1", "a", "n"), SLEEPER, "1")
PLACE = Attachment("5c6d7e8f", "10.136.16.0/20", "10.136.16.32/28", "10.136.16.34", "gary.internal", 1400)
DISCARDED = "Your kernel does not support memory limit capabilities or the cgroup is not mounted. Limitation discarded."


@asynccontextmanager
async def runtime_for(
    handler: Callable[[web.BaseRequest], Awaitable[web.Response]], directory: Path, **timeouts: Any
) -> AsyncIterator[DockerRuntime]:
    """Serve ``handler`` as a fake engine on a socket in ``directory``, and yield a runtime that uses it."""
    runner = web.ServerRunner(web.Server(handler))
    await runner.setup()
    await web.UnixSite(runner, str(directory / "engine.sock")).start()
    runtime = DockerRuntime(f"unix://{directory}/engine.sock", **timeouts)
    try:
        yield runtime
    finally:
        await runtime.close()
        await runner.cleanup()


class BusyEngine:
    """A fake engine for one container, which exits as soon as it starts. Each step advances its clock by one second.

    Its kernel does not support memory limits. ``removing`` is the number of inspections until a removal finishes.
    """

    def __init__(self) -> None:
        self.container: dict[str, Any] = {}
        self.removing = 0
        self.refusal = ""
        self.networks: list[Any] = []
        self.network_listings = 0
        self.is_creating, self.may_create = asyncio.Event(), asyncio.Event()
        self.may_create.set()
        self._second = 0
        self._log: list[tuple[str, str]] = []

    def runtime(self, directory: Path) -> AbstractAsyncContextManager[DockerRuntime]:
        return runtime_for(self._answer, directory)

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        body: Any = {"ApiVersion": "1.41"}
        match request.method, *request.path.split("/")[2:]:
            case "POST", "containers", "create":
                return await self._create(await request.json())
            case "GET", "containers", "json":
                body = []
            case "GET", "containers", _, "json":
                return self._inspect()
            case _, "containers", *_ if self.removing:
                return web.json_response({"message": "removal of container 1 is already in progress"}, status=409)
            case "POST", "containers", _, "start":
                first, started, finished, last = (self._now() for _ in range(4))
                self._log += [(first, "begins\n"), (last, "ends\n")]
                self.container["State"] |= {"Status": "exited", "StartedAt": started, "FinishedAt": finished}
            case "GET", "containers", _, "logs":
                since_s = float(request.query.get("since", 0))
                return web.Response(
                    text="".join(line for at, line in self._log if container_config.seconds_of(at) >= since_s)
                )
            case "GET", "info":
                body = {"SystemTime": self._now()}
            case "GET", "networks":
                self.network_listings += 1
                body = self.networks
            case "POST", "networks", "create":
                self.networks.append(await request.json())
            case "DELETE", "networks", _:
                self.networks.clear()
        return web.json_response(body)

    async def _create(self, body: dict[str, Any]) -> web.Response:
        self.is_creating.set()
        await self.may_create.wait()
        if self.container or self.refusal:
            return web.json_response({"message": self.refusal or "The container name is already in use"}, status=409)
        host, state = body["HostConfig"], {"Status": "created", "ExitCode": 0}
        self.container = {"Id": "1", "Name": "/web", "Config": body, "HostConfig": host, "State": state}
        return web.json_response({"Id": "1", "Warnings": [DISCARDED] if host.pop("Memory", 0) else None})

    def _inspect(self) -> web.Response:
        if self.removing == 1:
            self.container = {}
        self.removing = max(0, self.removing - 1)
        return web.json_response(self.container or {"message": "gone"}, status=200 if self.container else 404)

    def _now(self) -> str:
        self._second += 1
        return f"2026-01-01T00:00:{self._second:02}Z"


async def test_a_discarded_limit_is_reported_by_the_next_agent_too(tmp_path: Path) -> None:
    engine = BusyEngine()
    request = replace(REQUEST, service=replace(SLEEPER, resources=Resources(limit_memory_bytes=1 << 26, limit_pids=9)))
    async with engine.runtime(tmp_path) as runtime:
        await runtime.create(request)
        assert (await runtime.start(request)).warning == f"the engine warns: {DISCARDED}"
    async with engine.runtime(tmp_path) as runtime:
        assert "discarded the container's memory limit;" in (await runtime.start(request)).warning
    async with BusyEngine().runtime(tmp_path) as runtime:
        assert (await runtime.start(REQUEST)).warning == ""


async def test_a_run_that_exits_at_once_has_its_own_log_lines_and_no_others(tmp_path: Path) -> None:
    async with BusyEngine().runtime(tmp_path) as runtime:
        for _ in range(3):
            run = await runtime.start(REQUEST)
            assert (await written(runtime, run, since_s=run.started_at_s))["stdout"] == b"begins\nends\n"


async def test_a_slow_removal_is_waited_for(tmp_path: Path) -> None:
    engine = BusyEngine()
    async with engine.runtime(tmp_path) as runtime:
        await runtime.start(REQUEST)
        engine.removing = 10
        successor = replace(REQUEST, labels=replace(REQUEST.labels, generation="2", fingerprint="b"))
        assert (await runtime.create(successor)).state is ContainerState.CREATED


async def test_concurrent_users_of_a_new_network_share_the_requests_for_it(tmp_path: Path) -> None:
    engine = BusyEngine()
    async with engine.runtime(tmp_path) as runtime:
        await asyncio.gather(runtime.prepare_network(PLACE), runtime.prepare_network(replace(PLACE, address="")))
        assert (len(engine.networks), engine.network_listings) == (1, 1)


async def test_an_unwanted_network_stays_only_while_its_container_is_being_created(tmp_path: Path) -> None:
    engine = BusyEngine()
    engine.refusal = "no"
    engine.may_create.clear()
    async with engine.runtime(tmp_path) as runtime:
        start = asyncio.create_task(runtime.start(replace(REQUEST, attachments=(PLACE,))))
        await engine.is_creating.wait()
        await runtime.keep_networks([])
        engine.may_create.set()
        assert engine.networks
        with pytest.raises(StartRefused):
            await start
        await runtime.keep_networks([])
        assert not engine.networks


async def test_an_engine_error_while_the_agent_places_a_volume_is_not_blamed_on_the_container(tmp_path: Path) -> None:
    async def answer(_: web.BaseRequest) -> web.Response:
        return web.json_response({"ApiVersion": "1.41", "Config": {"Volumes": {"/data": {}}}})

    async def image_volume(_: str) -> Mount:
        raise Refused(500, "cannot list volumes")

    async with runtime_for(answer, tmp_path) as runtime:
        with pytest.raises(EngineUnavailable, match="cannot list volumes"):
            await runtime.start(replace(REQUEST, image_volume=image_volume))


async def test_a_registry_rate_limit_is_reported(tmp_path: Path) -> None:
    class Limited(FakeEngine):
        async def pull(self, writer: asyncio.StreamWriter) -> None:
            self.send(writer, json.dumps({"error": "toomanyrequests: retry-after: 1s"}).encode() + b"\n")

    async with await asyncio.start_unix_server(Limited().talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        with pytest.raises(ImageMissing) as failure:
            await runtime.start(REQUEST)
        await runtime.close()
    assert "the registry's rate limit was reached" in str(failure.value)


async def test_the_login_is_tried_after_the_rate_limit_for_anonymous_requests(tmp_path: Path) -> None:
    async def answer(request: web.BaseRequest) -> web.Response:
        if "/distribution/" in request.path and "X-Registry-Auth" not in request.headers:
            message = "toomanyrequests: You have reached your unauthenticated pull rate limit."
            return web.json_response({"message": message}, status=500)
        return web.json_response({"ApiVersion": "1.41", "Descriptor": {"digest": digest_of(b"list")}})

    async with runtime_for(answer, tmp_path) as runtime:
        pin = await runtime.ask_registry("nginx", RegistryCredentials({"username": "me", "password": "secret"}))
        assert (pin.origin, pin.digest) == (Origin.PRIVATE, digest_of(b"list"))
        with pytest.raises(RegistryFailure, match="docker login"):
            await runtime.ask_registry("nginx", None)


class PodmanWithSilentRegistry:
    """A fake Podman without images. Its manifest lookups and pulls hang until the test is over."""

    def __init__(self) -> None:
        self.pulls = 0
        self._finished = asyncio.Event()

    @asynccontextmanager
    async def runtime(self, directory: Path, **timeouts: Any) -> AsyncIterator[DockerRuntime]:
        async with runtime_for(self._answer, directory, **timeouts) as runtime, asyncio.timeout(PATIENCE_S):
            try:
                yield runtime
            finally:
                self._finished.set()

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        match request.path.split("/")[-2:]:
            case _, "version":
                return web.json_response({"ApiVersion": "1.41", "Components": [{"Name": "Podman Engine"}]})
            case "images", "json":
                return web.json_response([])
            case "images", "create":
                self.pulls += 1
                await self._finished.wait()
            case _ if "/manifests/" in request.path:
                await self._finished.wait()
        return web.json_response({"message": "no such image"}, status=404)


async def test_a_pull_that_stalls_is_reported_as_an_unreachable_registry(tmp_path: Path) -> None:
    image = Image("web:1", Pin(Origin.PUBLIC, (Variant("linux/amd64"),), digest_of(b"list")), "linux/amd64")
    async with PodmanWithSilentRegistry().runtime(tmp_path, pull_silence_s_max=0.1) as runtime:
        with pytest.raises(RegistryFailure, match=r"^web:1: .*the registry sent nothing for 0\.1 s") as failure:
            await runtime.pull(image, None)
    assert failure.value.trouble is RegistryTrouble.OUT_OF_REACH


async def test_podman_does_not_pull_after_a_manifest_lookup_times_out(tmp_path: Path) -> None:
    engine = PodmanWithSilentRegistry()
    async with engine.runtime(tmp_path, registry_s_max=0.1) as runtime:
        with pytest.raises(RegistryFailure, match=r"no answer within 0\.1 s") as failure:
            await runtime.ask_registry("web:1", None)
    assert failure.value.trouble is RegistryTrouble.OUT_OF_REACH
    assert engine.pulls == 0


@pytest.mark.engine
class TestRealEngine:
    @pytest.fixture
    async def bench(self, engine: Engine) -> AsyncIterator[Bench]:
        bench = bench_on(engine)
        yield bench
        await bench.clean()

    async def test_an_unreadable_log_driver_is_not_reported_as_an_engine_failure(self, bench: Bench) -> None:
        runtime = bench.open()
        with pytest.raises(RuntimeFailure, match=r"^cannot read the container's log: its log driver"):
            await written(runtime, await runtime.start(bench.request(log_driver="none")))

    @pytest.mark.parametrize(
        ("fields", "words"),
        [
            ({"command": ("nothing",)}, "the image has no program 'nothing'"),
            ({"command": ("/no/thing",)}, "the image has no program '/no/thing'"),
            ({"command": ("/etc/hosts",)}, "'/etc/hosts' in the image is not executable"),
            ({"user": "stranger"}, "the image has no user 'stranger'"),
            ({"mounts": (Mount(MountType.BIND, "/dev/null", "/bin"),)}, "'/dev/null' cannot be mounted at '/bin'"),
        ],
    )
    async def test_a_refusal_begins_with_its_cause(self, bench: Bench, fields: dict[str, Any], words: str) -> None:
        with pytest.raises(StartRefused) as refusal:
            await bench.open().start(bench.request(**fields))
        assert refusal.value.detail.startswith(words)

    async def test_a_network_that_was_never_wanted_is_removed_after_its_container(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        assert isinstance(runtime, DockerRuntime)
        created = await runtime.create(replace(bench.request(network_mode="bridge"), attachments=(PLACE,)))
        await runtime.stop(created.id, 0)
        await runtime.keep_networks([])
        assert f"gary-{PLACE.network}" not in networks(engine)


def test_an_error_response_is_not_reported_as_silence() -> None:
    assert str(Refused(404, "no such image")) == "the docker engine reports an error: no such image"
