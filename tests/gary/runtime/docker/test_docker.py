"""Tests the Docker runtime on real and fake engines: networks, service fields, volumes, pulls and engine failures."""

from __future__ import annotations

import asyncio
import json
import re
import socket
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest

from gary.docker_client import api_versions
from gary.network.base import default_host_name
from gary.runtime.base import Attachment, Container, ContainerState, Health, Labels, NetworkRuntime, StartRequest
from gary.runtime.docker import container_config
from gary.runtime.docker.pull_stream import RegistryStalled
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.errors import EngineUnavailable, ImageMissing, NameTaken, StartRefused, VolumeKept
from gary.runtime.testing import PATIENCE_S, Bench, exited, is_found, until, written
from gary.spec import Healthcheck, Mount, MountType, Port, Resources, Service
from gary.spec.engine_versions import START_INTERVAL_API
from tests.engines.engines import IMAGE, Engine, single_engine
from tests.engines.requirement import require_engines
from tests.gossip.connections.sockets import ClockAhead, run_with_clock

SLEEPER = Service(name="web", image=IMAGE, command=("sleep", "600"), network_mode="none")


def bench_on(engine: Engine) -> Bench:
    async def crash(container: Container) -> None:
        engine.ask("POST", f"/containers/{container.id}/kill")

    return Bench(lambda: DockerRuntime(engine.url), SLEEPER, crash)


@pytest.fixture
async def bench(engine: Engine) -> AsyncIterator[Bench]:
    bench = bench_on(engine)
    yield bench
    await bench.clean()


def inspected(engine: Engine, container: Container) -> dict[str, Any]:
    body: dict[str, Any] = engine.ask("GET", f"/containers/{container.id}/json")
    return body


@pytest.mark.engine
async def test_a_stop_by_hand_is_dated_by_its_first_signal(engine: Engine, bench: Bench) -> None:
    runtime = bench.open()
    started = await runtime.start(bench.request())
    asked_s = time.time()
    engine.ask("POST", f"/containers/{started.id}/stop?t=2")  # The program ignores SIGTERM.
    (stopped,) = await runtime.containers(started.labels.node)
    assert stopped.is_stopped_by_hand
    assert int(asked_s) <= stopped.signalled_at_s < stopped.finished_at_s - 1


@pytest.mark.engine
class TestNetworks:
    async def test_containers_on_a_private_network_reach_each_other_and_use_its_router_for_dns(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        assert isinstance(runtime, NetworkRuntime)
        place = Attachment("0a1b2c3d", "10.131.16.0/20", "10.131.16.32/28", "10.131.16.34", "gary.internal", 1400)
        first = replace(bench.request(network_mode="bridge"), attachments=(place,))
        asking = bench.shell(f"cat /etc/resolv.conf; ping -c 1 -w 5 {place.address}", network_mode="bridge")
        second = replace(bench.request(asking, index=1), attachments=(replace(place, address="10.131.16.35"),))
        started, named = await runtime.start(first), await runtime.start(replace(second, hostname="kept"))
        output = (await written(runtime, named))["stdout"].decode()
        assert (started.hostname, named.hostname) == (default_host_name(first.name), "kept")
        assert "1 packets received" in output
        assert "nameserver 127.0.0.11" in output
        assert "search gary.internal" in output
        assert inspected(engine, started)["HostConfig"]["Dns"] == ["10.131.16.33"]
        assert inspected(engine, started)["Config"]["Hostname"] == default_host_name(first.name)

        await runtime.keep_networks(["0a1b2c3d"])
        await runtime.keep_networks([])
        assert "gary-0a1b2c3d" in networks(engine), "a container uses it"
        for container in await runtime.containers(bench.node):
            await runtime.stop(container.id, 0)
        await runtime.keep_networks(["0a1b2c3d"])
        assert "gary-0a1b2c3d" in networks(engine)
        await runtime.keep_networks([])
        assert "gary-0a1b2c3d" not in networks(engine)

    async def test_a_container_is_on_all_its_networks_when_it_starts(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        closed = Attachment("00000001", "10.134.16.0/20", "10.134.16.32/28", "10.134.16.34", "a.internal", 1400, True)
        opened = Attachment("00000002", "10.134.32.0/20", "10.134.32.32/28", "10.134.32.34", "b.internal", 1400)
        request = bench.request(bench.shell("ip route; ip address", network_mode="bridge"))
        request = replace(request, attachments=(closed, opened))
        output = (await written(runtime, await runtime.start(request)))["stdout"].decode()
        assert "inet 10.134.16.34/20" in output
        assert "inet 10.134.32.34/20" in output
        assert "default via 10.134.32.32" in output, "an internal network has no default route"
        (container,) = await runtime.containers(bench.node)
        assert inspected(engine, container)["HostConfig"]["Dns"] == ["10.134.16.33"]
        again = await runtime.start(request)
        assert again.id == container.id, "an exited container is not connected to its networks again"

    @pytest.mark.soak
    async def test_the_engine_does_not_answer_a_reserved_name_with_another_containers_hostname(
        self, bench: Bench
    ) -> None:
        runtime = bench.open()
        own = Attachment("00000003", "10.135.16.0/20", "10.135.16.32/28", "10.135.16.34", "gary.internal", 1400)
        shared = Attachment("00000004", "10.135.32.0/20", "10.135.32.32/28", "10.135.32.34", "gary.internal", 1400)
        await runtime.start(replace(bench.request(network_mode="bridge", hostname="db"), attachments=(shared,)))
        asking = bench.shell("nslookup -type=a db. & sleep 1", network_mode="bridge")
        plain = replace(shared, address="10.135.32.35")
        reserving = replace(plain, reserved_names=("db",))
        answered = []
        for index, places in enumerate([(plain,), (reserving,), (own, reserving)], 1):
            started = await runtime.start(replace(bench.request(asking, index=index), attachments=places))
            answered.append(shared.address.encode() in (await written(runtime, started)).get("stdout", b""))
            await runtime.stop(started.id, 0)
        assert answered == [True, False, False]

    async def test_a_network_is_not_removed_while_its_first_container_has_not_started(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        assert isinstance(runtime, NetworkRuntime)
        place = Attachment("8a9bacbd", "10.133.16.0/20", "10.133.16.32/28", "10.133.16.34", "gary.internal", 1400)
        request = replace(bench.request(network_mode="bridge"), attachments=(place,))
        await runtime.create(request)
        await runtime.keep_networks([])
        assert (await runtime.start(request)).state is ContainerState.RUNNING

    async def test_a_network_used_by_another_agents_created_container_is_not_removed(
        self, engine: Engine, bench: Bench
    ) -> None:
        first, other = bench.open(), bench.open()
        assert isinstance(other, NetworkRuntime)
        place = Attachment("9b0cad1e", "10.135.16.0/20", "10.135.16.32/28", "10.135.16.34", "gary.internal", 1400)
        request = replace(bench.request(network_mode="bridge"), attachments=(place,))
        created = await first.create(request)
        await other.keep_networks([])
        assert "gary-9b0cad1e" in networks(engine)
        assert (await first.start(request)).id == created.id
        theirs = replace(place, subnet="10.135.16.48/28", address="10.135.16.50")
        started = await other.start(replace(bench.request(network_mode="bridge", index=1), attachments=(theirs,)))
        assert place.network in "".join(inspected(engine, started)["NetworkSettings"]["Networks"])

    async def test_a_network_is_recreated_when_its_addresses_change(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        for block in ("10.132.16", "10.132.32"):
            place = Attachment("4e5f6071", f"{block}.0/20", f"{block}.16/28", f"{block}.18", "gary.internal", 1400)
            started = await runtime.start(replace(bench.request(network_mode="bridge"), attachments=(place,)))
            attached = inspected(engine, started)["NetworkSettings"]["Networks"]["gary-4e5f6071"]
            assert attached["IPAddress"] == place.address
            await runtime.stop(started.id, 0)


def networks(engine: Engine) -> list[str]:
    return [network["Name"] for network in engine.ask("GET", "/networks")]


@pytest.mark.engine
class TestFields:
    async def test_all_process_settings_reach_the_engine(self, engine: Engine, bench: Bench) -> None:
        check = Healthcheck(("CMD", "true"), interval_s=1.5, timeout_s=2, retries=4, start_period_s=3)
        started = await bench.open().start(
            bench.request(
                environment=(("A", "1"), ("B", "x=y")),
                labels=(("com.example", "yes"), ("gary.node", "forged")),
                user="nobody",
                working_dir="/tmp",
                stop_signal="SIGUSR1",
                stop_grace_period_s=2.5,
                healthcheck=check,
                init=True,
                read_only=True,
                cap_add=("NET_ADMIN",),
                cap_drop=("CHOWN",),
                expose=(Port(9000),),
                resources=Resources(limit_cpus=0.5, limit_memory_bytes=64 << 20, limit_pids=50),
                shm_size_bytes=96 << 20,
            )
        )
        body = inspected(engine, started)
        config, host = body["Config"], body["HostConfig"]
        assert {"A=1", "B=x=y"} <= set(config["Env"])
        assert config["Labels"]["com.example"] == "yes"
        assert config["Labels"]["gary.node"] == bench.node
        assert (config["User"], config["WorkingDir"]) == ("nobody", "/tmp")
        assert (config["StopSignal"], config["StopTimeout"]) == ("SIGUSR1", 3)
        assert config["Healthcheck"] == {
            "Test": ["CMD", "true"],
            "Interval": 1_500_000_000,
            "Timeout": 2_000_000_000,
            "StartPeriod": 3_000_000_000,
            "Retries": 4,
        }
        assert config["ExposedPorts"] == {"9000/tcp": {}}
        assert (host["Init"], host["ReadonlyRootfs"], host["NetworkMode"]) == (True, True, "none")
        assert [name.removeprefix("CAP_") for name in host["CapAdd"] + host["CapDrop"]] == ["NET_ADMIN", "CHOWN"]
        assert (host["NanoCpus"], host["Memory"], host["PidsLimit"]) == (500_000_000, 64 << 20, 50)
        assert host["ShmSize"] == 96 << 20
        assert host["RestartPolicy"]["Name"] == "no"

    async def test_mounts_are_applied_and_volumes_outlive_their_container(
        self, engine: Engine, bench: Bench, tmp_path: Path
    ) -> None:
        runtime = bench.open()
        mounts = (
            Mount(MountType.BIND, str(tmp_path), "/bound", read_only=True),
            Mount(MountType.VOLUME, "data", "/data"),
            Mount(MountType.VOLUME, "", "/anonymous"),
            Mount(MountType.VOLUME, "shared", "/shared", external_name=f"own-{bench.deployment}"),
            Mount(MountType.TMPFS, "", "/scratch", size_bytes=1 << 20),
        )
        line = "grep -E ' /(bound|data|anonymous|shared|scratch) ' /proc/mounts | while read a b c; do echo $b; done"
        started = await runtime.start(bench.request(bench.shell(line), mounts=mounts))
        lines = (await written(runtime, started))["stdout"].split()
        assert sorted(lines) == [b"/anonymous", b"/bound", b"/data", b"/scratch", b"/shared"]
        found = {mount["Destination"]: mount for mount in inspected(engine, started)["Mounts"]}
        assert found["/bound"]["RW"] is False
        named = {f"app{bench.deployment}_data", f"own-{bench.deployment}"}
        assert {found["/data"]["Name"], found["/shared"]["Name"]} == named
        await runtime.stop(started.id, 0)
        assert {*named, found["/anonymous"]["Name"]} <= set(engine.volumes())

    async def test_a_port_without_a_host_port_gets_one_from_the_engine(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        ports = (Port(80), Port(53, "udp"), Port(81, host=18081, host_ip="127.0.0.1"))
        started = await runtime.start(bench.request(network_mode="bridge", ports=ports))
        by_port = {(port.container_port, port.protocol): port for port in started.ports}
        assert len(started.ports) == 3
        assert by_port[80, "tcp"].host_port > 1024
        assert by_port[53, "udp"].host_ip == "0.0.0.0"
        assert (by_port[81, "tcp"].host_ip, by_port[81, "tcp"].host_port) == ("127.0.0.1", 18081)
        assert list(await runtime.containers(bench.node)) == [started]

    async def test_a_start_interval_is_honoured_or_refused(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        request = bench.request(healthcheck=Healthcheck(("CMD", "true"), start_period_s=60, start_interval_s=0.1))
        if api_versions.numbers(engine.ask("GET", "/version")["ApiVersion"]) < START_INTERVAL_API:
            with pytest.raises(StartRefused, match="start_interval needs engine API"):
                await runtime.start(request)
        else:
            await runtime.start(request)
            await until(runtime, bench.node, is_found(Health.HEALTHY))  # The ordinary interval is 30 s.

    @pytest.mark.parametrize(
        "changes",
        [
            {"network_mode": "none", "ports": (Port(80),)},
            {"network_mode": "host", "ports": (Port(80, host=8080),)},
            {"mounts": (Mount(MountType.BIND, "/no/such/path", "/x"),)},
            {"image": ""},
            {"user": "nobody-by-that-name"},
        ],
    )
    async def test_unsupported_settings_are_refused_and_leave_no_container(
        self, bench: Bench, changes: dict[str, Any]
    ) -> None:
        runtime = bench.open()
        with pytest.raises(StartRefused):
            await runtime.start(bench.request(**changes))
        assert list(await runtime.containers(bench.node)) == []


@pytest.mark.engine
class TestForeignContainers:
    async def test_a_manually_created_container_is_left_alone(self, engine: Engine, bench: Bench) -> None:
        name = bench.request().name
        created = engine.ask("POST", f"/containers/create?name={name}", {"Image": IMAGE, "Cmd": ["sleep", "600"]})
        try:
            with pytest.raises(NameTaken, match=name):
                await bench.open().start(bench.request())
            assert inspected_state(engine, created["Id"]) == "created"
        finally:
            engine.ask("DELETE", f"/containers/{created['Id']}?force=1")

    async def test_a_container_run_from_a_commit_of_a_gary_container_is_not_listed(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        image = f"debug:{bench.deployment}"
        engine.ask("POST", f"/commit?container={started.id}&repo=debug&tag={bench.deployment}")
        created = engine.ask("POST", "/containers/create", {"Image": image})
        try:
            assert list(await runtime.containers(bench.node)) == [started]
        finally:
            engine.ask("DELETE", f"/containers/{created['Id']}?force=1")
            engine.remove_tag(image)

    async def test_a_start_is_announced_only_if_another_program_requested_it(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.changes()) as changes:
            await anext(changes)
            started = await runtime.start(bench.request())
            for action in ("kill", "start"):
                change = asyncio.ensure_future(anext(changes))
                assert not (await asyncio.wait({change}, timeout=0.5))[0]
                engine.ask("POST", f"/containers/{started.id}/{action}")
                await change

    async def test_a_renamed_container_is_no_longer_managed(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        theirs = await runtime.start(bench.request())
        try:
            async with asyncio.timeout(PATIENCE_S), aclosing(runtime.changes()) as changes:
                await anext(changes)
                engine.ask("POST", f"/containers/{theirs.id}/rename?name=kept-{bench.deployment}")
                await anext(changes)
            assert list(await runtime.containers(bench.node)) == []
            ours = await runtime.start(bench.request())
            assert list(await runtime.containers(bench.node)) == [ours]
            await runtime.stop(theirs.id, 0)  # as a caller with an outdated container list would
            assert inspected_state(engine, theirs.id) == "running"
        finally:
            engine.ask("DELETE", f"/containers/{theirs.id}?force=1")

    async def test_a_container_that_was_created_but_never_started_is_started(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        config = inspected(engine, started)["Config"]
        await runtime.stop(started.id, 0)
        created = engine.ask("POST", f"/containers/create?name={started.name}", config)
        assert [c.state for c in await runtime.containers(bench.node)] == [ContainerState.CREATED]
        again = await runtime.start(bench.request())
        assert (again.id, again.state) == (created["Id"], ContainerState.RUNNING)

    async def test_a_manually_restarted_container_is_seen_as_a_new_run(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        first = await runtime.start(bench.request())
        waiting = asyncio.create_task(
            until(runtime, bench.node, lambda seen: bool(seen) and seen[0].started_at_s > first.started_at_s)
        )
        await asyncio.to_thread(engine.ask, "POST", f"/containers/{first.id}/restart?t=0")
        (second,) = await waiting
        assert (second.id, second.state) == (first.id, ContainerState.RUNNING)


DATA = Mount(MountType.VOLUME, "", "/data")


@pytest.mark.engine
class TestVolumes:
    async def test_a_volume_that_the_image_declares_is_reused_by_the_replacement(
        self, engine: Engine, bench: Bench
    ) -> None:
        runtime = bench.open()
        plain = await runtime.start(bench.request(index=1))
        image = f"declaring:{bench.deployment}"
        query = {"container": plain.id, "repo": "declaring", "tag": bench.deployment, "changes": "VOLUME /data/"}
        engine.ask("POST", f"/commit?{urlencode(query)}")
        try:
            older = await runtime.start(bench.request(image=image))
            volume = volume_at(engine, older, "/data")
            changed = bench.request(image=image, generation="2", fingerprint="b", stop_grace_period_s=0.0)
            assert volume_at(engine, await runtime.start(changed), "/data") == volume
            await bench.clean()
        finally:
            engine.remove_tag(image)

    @pytest.mark.parametrize("is_restarted", [False, True])
    async def test_the_replacement_of_a_container_reuses_its_unlabelled_volumes(
        self, engine: Engine, bench: Bench, is_restarted: bool
    ) -> None:
        older = create_with_unlabelled_volumes(engine, bench.request(mounts=(DATA,)))
        engine.ask("POST", f"/containers/{older.id}/start")
        runtime = bench.open()
        successor = bench.request(mounts=(DATA,), generation="2", fingerprint="b")
        successor = replace(successor, name=f"{successor.name}-b")
        await runtime.create(successor)
        await runtime.stop(older.id, 0)
        newer = await (bench.open() if is_restarted else runtime).start(successor)
        assert volume_at(engine, newer, "/data") == older.volumes["/data"]

    async def test_the_unlabelled_volumes_of_a_removed_container_are_reused(self, engine: Engine, bench: Bench) -> None:
        older = create_with_unlabelled_volumes(engine, bench.request(mounts=(DATA,)))
        engine.ask("POST", f"/containers/{older.id}/start")
        runtime = bench.open()
        await runtime.stop(older.id, 0)
        newer = await runtime.start(bench.request(mounts=(DATA,)))
        assert volume_at(engine, newer, "/data") == older.volumes["/data"]

    async def test_a_replacement_with_new_unlabelled_volumes_gets_the_old_containers_volumes(
        self, engine: Engine, bench: Bench
    ) -> None:
        older = create_with_unlabelled_volumes(engine, bench.request(mounts=(DATA,)))
        engine.ask("POST", f"/containers/{older.id}/start")
        successor = bench.request(mounts=(DATA,), generation="2", fingerprint="b")
        successor = replace(successor, name=f"{successor.name}-b")
        create_with_unlabelled_volumes(engine, successor)
        runtime = bench.open()
        await runtime.stop(older.id, 0)
        newer = await runtime.start(successor)
        assert volume_at(engine, newer, "/data") == older.volumes["/data"]

    async def test_a_renamed_container_keeps_its_anonymous_volumes(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open()
        theirs = await runtime.start(bench.request(mounts=(DATA,)))
        engine.ask("POST", f"/containers/{theirs.id}/rename?name=kept-{bench.deployment}")
        try:
            ours = await runtime.start(bench.request(mounts=(DATA,)))
            volume = volume_at(engine, ours, "/data")
            assert volume != volume_at(engine, theirs, "/data")
            await runtime.stop(ours.id, 0)
            assert volume_at(engine, await runtime.start(bench.request(mounts=(DATA,))), "/data") == volume
        finally:
            engine.ask("DELETE", f"/containers/{theirs.id}?force=1")

    async def test_a_start_that_the_engine_refuses_removes_no_volume(self, engine: Engine, bench: Bench) -> None:
        runtime = bench.open_with_volumes()
        with pytest.raises(StartRefused):
            await runtime.start(bench.request(command=("no-such-program",), mounts=(DATA,)))
        (volume,) = await bench.volumes(runtime)
        started = await runtime.start(bench.request(mounts=(DATA,)))
        assert volume_at(engine, started, "/data") == volume.name

    async def test_a_volume_that_is_not_garys_is_listed_and_not_removed(self, engine: Engine, bench: Bench) -> None:
        runtime, name = bench.open_with_volumes(), f"theirs-{bench.deployment}"
        engine.ask("POST", "/volumes/create", {"Name": name})
        try:
            (theirs,) = [volume for volume in await runtime.volumes() if volume.name == name]
            assert not theirs.is_garys
            with pytest.raises(VolumeKept, match="does not belong to Gary"):
                await runtime.remove_volume(name)
            assert name in engine.volumes()
        finally:
            engine.ask("DELETE", f"/volumes/{name}")


@dataclass(frozen=True, slots=True)
class OldContainer:
    """A container whose volumes have no labels, with their names by mount target."""

    id: str
    volumes: Mapping[str, str]


def create_with_unlabelled_volumes(engine: Engine, request: StartRequest) -> OldContainer:
    """Create a container, and let the engine create the volumes."""
    created = engine.ask(
        "POST", f"/containers/create?name={request.name}", container_config.configuration(request, (1, 41))
    )
    mounts = engine.ask("GET", f"/containers/{created['Id']}/json")["Mounts"]
    return OldContainer(created["Id"], {mount["Destination"]: mount["Name"] for mount in mounts})


def volume_at(engine: Engine, container: Container, target: str) -> str:
    """Return the name of the volume that is mounted at ``target``."""
    (name,) = [mount["Name"] for mount in inspected(engine, container)["Mounts"] if mount["Destination"] == target]
    return str(name)


def inspected_state(engine: Engine, container_id: str) -> str:
    state: str = engine.ask("GET", f"/containers/{container_id}/json")["State"]["Status"]
    return state


@pytest.mark.engine
class TestReasons:
    async def test_an_out_of_memory_kill_is_given_as_the_reason(self, bench: Bench) -> None:
        runtime = bench.open()
        hungry = bench.shell("tail /dev/zero", resources=Resources(limit_memory_bytes=16 << 20))
        await runtime.start(bench.request(hungry))
        (ended,) = await until(runtime, bench.node, exited)
        assert ended.exit_code
        assert "memory" in ended.reason


@pytest.mark.engine
class TestEngineRestart:
    @pytest.mark.soak
    async def test_a_restarted_engine_is_used_again(self) -> None:
        require_engines()
        with single_engine() as engine:
            bench = bench_on(engine)
            runtime = bench.open()
            await runtime.start(bench.request(stop_signal="SIGKILL"))
            async with asyncio.timeout(PATIENCE_S), aclosing(runtime.changes()) as changes:
                await anext(changes)
                await asyncio.to_thread(engine.stop)
                with pytest.raises(EngineUnavailable):
                    await _endless(changes)
            with pytest.raises(EngineUnavailable):
                await runtime.containers(bench.node)
            with pytest.raises(EngineUnavailable):
                await runtime.start(bench.request())
            await asyncio.to_thread(engine.start)
            assert exited(await runtime.containers(bench.node))
            started = await runtime.start(bench.request())
            assert started.state is ContainerState.RUNNING
            await bench.clean()
            engine.stop()


class TestNoEngine:
    """Tests for an engine URL that does not lead to an engine. They need no real engine."""

    async def failure(self, url: str) -> str:
        runtime = DockerRuntime(url)
        try:
            with pytest.raises(EngineUnavailable) as failure:
                await runtime.containers("n")
            with pytest.raises(EngineUnavailable):
                await runtime.start(Bench(lambda: runtime, SLEEPER, _nothing).request())
            with pytest.raises(EngineUnavailable):
                async for _ in runtime.changes():
                    pass
            with pytest.raises(EngineUnavailable):
                await runtime.stop("x", 0)
        finally:
            await runtime.close()
        return str(failure.value)

    async def test_a_missing_socket_is_reported(self, tmp_path: Path) -> None:
        assert "No such file" in await self.failure(f"unix://{tmp_path}/none.sock")

    async def test_an_invalid_url_is_reported(self) -> None:
        assert "invalid engine URL" in await self.failure("no such thing")

    async def test_a_closed_port_is_reported(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
        assert "Cannot connect" in await self.failure(f"tcp://127.0.0.1:{port}")

    @pytest.mark.parametrize(
        "answer",
        [
            b"",
            b"\x00\xff garbage\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n[]",
            b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{broken}}",
            b"HTTP/1.1 500 X\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
            b"HTTP/1.1 404 Not Found\r\nContent-Type: text/html\r\nContent-Length: 3\r\n\r\nno!",
        ],
    )
    async def test_a_server_that_is_not_an_engine_is_reported(self, tmp_path: Path, answer: bytes) -> None:
        async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(answer)
                await writer.drain()
            writer.close()

        async with await asyncio.start_unix_server(talk, tmp_path / "other.sock"):
            await self.failure(f"unix://{tmp_path}/other.sock")

    @pytest.mark.parametrize("answer", [b"[" * 100_000, b'{"Id": "x", "Name": "x", "Config": {}, "State": {}}'])
    async def test_invalid_responses_after_a_valid_version_are_reported(self, tmp_path: Path, answer: bytes) -> None:
        async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                while True:
                    head = await reader.readuntil(b"\r\n\r\n")
                    length = re.search(rb"(?i)content-length: (\d+)", head)
                    await reader.readexactly(int(length[1]) if length else 0)
                    FakeEngine.answer(writer, b"200 OK", b'{"ApiVersion": "1.41"}' if b"/version" in head else answer)
            writer.close()

        async with await asyncio.start_unix_server(talk, tmp_path / "other.sock"):
            runtime = DockerRuntime(f"unix://{tmp_path}/other.sock")
            for attempt in (
                runtime.capacity(),
                runtime.containers("n"),
                runtime.start(Bench(lambda: runtime, SLEEPER, _nothing).request()),
            ):
                with pytest.raises(EngineUnavailable):
                    await attempt
            await runtime.close()


class FakeEngine:
    """A fake engine without images whose pulls and log streams hang. It counts the requests for both."""

    def __init__(self) -> None:
        self.pulls = self.logs = 0

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                length = re.search(rb"(?i)content-length: (\d+)", head)
                body = await reader.readexactly(int(length[1]) if length else 0)
                if b"/images/create" in head:
                    self.pulls += 1
                    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                    await self.pull(writer)
                elif b"/logs" in head:
                    self.logs += 1
                    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                elif b"/events" in head:
                    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                    query = parse_qs(urlsplit(head.split()[1].decode()).query)
                    for event in self.events(json.loads(query["filters"][0])):
                        self.send(writer, json.dumps(event).encode() + b"\n")
                    self.send(writer, b"")
                elif b"/containers/json" in head:
                    self.answer(writer, b"200 OK", json.dumps(self.containers()).encode())
                elif b"/containers/1/json" in head:
                    self.answer(writer, b"200 OK", json.dumps(self.inspection()).encode())
                elif b"/containers/create" in head:
                    self.answer(writer, b"404 Not Found", b'{"message": "No such image: nowhere:1"}')
                else:
                    self.answer(writer, *self.other(head, body))
                await writer.drain()
        writer.close()

    def other(self, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        """Return the status and body of the response to any other request."""
        return b"200 OK", b'{"ApiVersion": "1.41"}'

    async def pull(self, writer: asyncio.StreamWriter) -> None:
        """Send the progress of a pull."""

    def events(self, filters: dict[str, list[str]]) -> list[dict[str, Any]]:
        """Return the events to send before the event stream closes."""
        return []

    def containers(self) -> list[dict[str, Any]]:
        return []

    def inspection(self) -> dict[str, Any]:
        """Return the inspect response for the container with id 1."""
        return {}

    @staticmethod
    def send(writer: asyncio.StreamWriter, line: bytes) -> None:
        writer.write(b"%x\r\n%b\r\n" % (len(line), line))

    @staticmethod
    def answer(writer: asyncio.StreamWriter, status: bytes, body: bytes) -> None:
        head = b"HTTP/1.1 %b\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
        writer.write(head % (status, len(body)) + body)


async def test_concurrent_starts_share_one_pull_that_times_out_on_a_silent_registry(tmp_path: Path) -> None:
    engine = FakeEngine()
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock", pull_silence_s_max=0.2)
        bench = Bench(lambda: runtime, SLEEPER, _nothing)
        starts = [runtime.start(bench.request(index=index, image="nowhere:1")) for index in range(3)]
        async with asyncio.timeout(PATIENCE_S):
            failures = await asyncio.gather(*starts, return_exceptions=True)
        await runtime.close()
    assert all(isinstance(failure, RegistryStalled) and "sent nothing" in str(failure) for failure in failures)
    assert engine.pulls == 1


class SlowEngine(FakeEngine):
    """A fake engine whose pull reports progress every five seconds for two hours, and then fails."""

    def __init__(self, clock: ClockAhead) -> None:
        super().__init__()
        self._clock = clock

    async def pull(self, writer: asyncio.StreamWriter) -> None:
        for _ in range(2 * 3600 // 5):
            self.send(writer, b'{"status": "Downloading"}\n')
            await writer.drain()
            await asyncio.sleep(0)
            self._clock.ahead_s += 5
        self.send(writer, b'{"error": "the disk is full"}\n')


def test_a_pull_may_take_hours_while_it_makes_progress(tmp_path: Path) -> None:
    async def test(clock: ClockAhead) -> None:
        async with await asyncio.start_unix_server(SlowEngine(clock).talk, tmp_path / "engine.sock"):
            runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
            with pytest.raises(ImageMissing, match="the disk is full"):
                await runtime.start(Bench(lambda: runtime, SLEEPER, _nothing).request(image="nowhere:1"))
            await runtime.close()

    run_with_clock(test)


class FakePodman(FakeEngine):
    """A fake Podman 4.3.1 that runs one container and sends one event.

    It filters events by Podman's event names but reports Docker's, and a label filter matches only with its value.
    """

    labels = container_config.engine_labels("web", Labels("d", "web/0", "1", "a", "n"))

    def __init__(self, event: str = "", container: str = "1", labels: Mapping[str, str] = labels) -> None:
        super().__init__()
        self._event, self._container, self._labels = event, container, labels
        self.health = ""

    def events(self, filters: dict[str, list[str]]) -> list[dict[str, Any]]:
        labels = [f"{key}={value}" for key, value in self._labels.items()]
        if self._event not in filters["event"] or not set(filters.get("label", labels)) <= set(labels):
            return []
        action = "die" if self._event == "died" else self._event
        return [{"Type": "container", "Action": action, "Actor": {"ID": self._container, "Attributes": self._labels}}]

    def containers(self) -> list[dict[str, Any]]:
        state = {"State": "running", "Status": "Up 3 seconds"}
        return [{"Id": "1", "Names": ["/web"], "Labels": self.labels, "Ports": [], **state}]

    def inspection(self) -> dict[str, Any]:
        health = {"Status": self.health, "FailingStreak": 3 if self.health == "unhealthy" else 0, "Log": None}
        state = {"Status": "running", "StartedAt": "2026-01-31T12:00:00Z", "Health": health}
        return {"Id": "1", "Name": "/web", "Config": {"Labels": self.labels}, "State": state}


@pytest.mark.parametrize(
    ("engine", "is_heard"),
    [
        (FakePodman("died"), True),
        (FakePodman("died", labels={}), True),  # as before 4.3
        (FakePodman("remove"), True),
        (FakePodman("health_status"), True),
        (FakePodman("exec_died"), False),
        (FakePodman("died", "2", {}), False),
    ],
)
async def test_podman_events_for_gary_containers_are_reported_as_changes(
    tmp_path: Path, engine: FakePodman, is_heard: bool
) -> None:
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        await runtime.containers("n")
        change_count = -1  # the first item only signals that the stream is open
        with suppress(EngineUnavailable):
            async for _ in runtime.changes():
                change_count += 1
        await runtime.close()
    assert change_count == is_heard


class PodmanWithPaths(FakeEngine):
    """A fake Podman 4.3.1 without images that creates volumes from host paths."""

    def __init__(self) -> None:
        super().__init__()
        self.volumes: list[str] = []

    async def pull(self, writer: asyncio.StreamWriter) -> None:
        self.send(writer, b'{"error": "there is no registry"}\n')

    def other(self, head: bytes, body: bytes) -> tuple[bytes, bytes]:
        if b"/volumes/create" in head:
            path = json.loads(body)["DriverOpts"]["device"]
            if not Path(path).exists():
                message = f"invalid volume option device for driver 'local': stat {path}: no such file or directory"
                return b"500 Internal Server Error", json.dumps({"message": message}).encode()
            self.volumes.append("0" * 64)
            return b"200 OK", json.dumps({"Name": self.volumes[-1]}).encode()
        if head.startswith(b"DELETE"):
            self.volumes.remove(head.split()[1].decode().rpartition("/")[2])
        return b"200 OK", b'{"ApiVersion": "1.41", "Components": [{"Name": "Podman Engine"}]}'


async def test_podman_is_not_allowed_to_create_a_missing_bind_source(tmp_path: Path) -> None:
    """Docker refuses a missing bind source by itself; see ``TestFields``."""
    engine = PodmanWithPaths()
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        bench = Bench(lambda: runtime, SLEEPER, _nothing)
        there, missing = Mount(MountType.BIND, str(tmp_path), "/a"), Mount(MountType.BIND, f"{tmp_path}/none", "/b")
        with pytest.raises(StartRefused, match=f"bind source path does not exist: {tmp_path}/none"):
            await runtime.create(bench.request(mounts=(there, missing)))
        assert engine.pulls == 0
        with pytest.raises(ImageMissing):
            await runtime.create(bench.request(mounts=(there,)))
        await runtime.close()
    assert engine.volumes == []


async def test_health_changes_are_seen_when_the_container_list_omits_health(tmp_path: Path) -> None:
    engine = FakePodman()
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        seen = []
        for engine.health in ("starting", "healthy", "unhealthy", "healthy"):
            seen += [container.health for container in await runtime.containers("n")]
        await runtime.close()
    assert seen == ["starting", "healthy", "unhealthy", "healthy"]


async def test_closing_cancels_a_pull_and_fails_its_waiters(tmp_path: Path) -> None:
    engine = FakeEngine()
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock"):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        bench = Bench(lambda: runtime, SLEEPER, _nothing)
        start = asyncio.create_task(runtime.start(bench.request(image="nowhere:1")))
        async with asyncio.timeout(PATIENCE_S):
            while not engine.pulls:  # noqa: ASYNC110 - the fake engine must be polled
                await asyncio.sleep(0.005)
            await runtime.close()
            with pytest.raises(EngineUnavailable, match="closed"):
                await start


async def test_following_many_logs_does_not_block_other_requests(tmp_path: Path) -> None:
    engine = FakeEngine()
    async with await asyncio.start_unix_server(engine.talk, tmp_path / "engine.sock", backlog=200):
        runtime = DockerRuntime(f"unix://{tmp_path}/engine.sock")
        readers = [asyncio.create_task(_endless(runtime.logs("x", follow=True, tail=None))) for _ in range(150)]
        async with asyncio.timeout(PATIENCE_S):
            while engine.logs < 100:  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.005)
            assert await runtime.containers("n") == []
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)
        await runtime.close()


async def _endless(changes: AsyncIterator[object]) -> None:
    async for _ in changes:
        pass


async def _nothing(_: Container) -> None:
    return None
