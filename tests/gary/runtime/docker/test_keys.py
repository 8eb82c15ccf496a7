"""Tests that Compose keys take effect on a real engine."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.compose import load
from gary.runtime.base import KeepingRuntime, StartRequest
from gary.runtime.docker import container_config
from gary.runtime.docker.container_config import pre_stop_label
from gary.runtime.errors import ImageMissing, LogUnreadable, PortTaken, StartRefused
from gary.runtime.testing import Bench, written
from gary.spec.platforms import architecture
from tests.engines.engines import IMAGE, Engine
from tests.gary.runtime.docker.test_docker import bench_on, inspected

pytestmark = pytest.mark.engine

NO_REGISTRY = "127.0.0.1:1/keys"
"""Nothing listens there in the network namespace of the engine."""


@pytest.fixture
async def bench(engine: Engine) -> AsyncIterator[Bench]:
    bench = bench_on(engine)
    yield bench
    await bench.clean()


def request(bench: Bench, index: int = 0, declared: object = None, **keys: object) -> StartRequest:
    service = {"image": IMAGE, "command": "sleep 600", "network_mode": "none", **keys}
    text = json.dumps({"name": "app", "services": {"web": service}, "volumes": declared or {}})
    return replace(bench.request(index=index), service=load(None, {}, text=text).services[0])


PASSED: list[tuple[str, object, str, object]] = [
    ("cpu_count", 1, "CpuCount", 1),
    ("cgroup_parent", "/keys", "CgroupParent", "/keys"),
    ("isolation", "default", "Isolation", "default"),
    ("oom_score_adj", 500, "OomScoreAdj", 500),
    ("uts", "host", "UTSMode", "host"),
    ("userns_mode", "host", "UsernsMode", "host"),
    ("cgroup", "host", "CgroupnsMode", "host"),
    ("privileged", True, "Privileged", True),
    ("device_cgroup_rules", ["c 1:3 mr"], "DeviceCgroupRules", ["c 1:3 mr"]),
    ("init", False, "Init", None),
    (
        "gpus",
        "all",
        "DeviceRequests",
        [{"Driver": "", "Count": -1, "DeviceIDs": [], "Capabilities": [["gpu"]], "Options": {}}],
    ),
]
NEEDS_KERNEL_SUPPORT: list[tuple[str, object, str, object]] = [
    ("cpu_percent", 50, "CpuPercent", 50),
    ("cpu_shares", 512, "CpuShares", 512),
    ("cpu_period", "50ms", "CpuPeriod", 50_000),
    ("cpu_quota", 25_000, "CpuQuota", 25_000),
    ("cpuset", "0", "CpusetCpus", "0"),
    ("mem_limit", "64m", "Memory", 64 << 20),
    ("mem_reservation", "32m", "MemoryReservation", 32 << 20),
    ("memswap_limit", "128m", "MemorySwap", 128 << 20),
    ("mem_swappiness", 10, "MemorySwappiness", 10),
    ("oom_kill_disable", True, "OomKillDisable", True),
]
"""An engine discards these settings with a warning if its kernel does not support them."""


async def test_the_engine_applies_each_setting_or_warns_that_it_discarded_it(engine: Engine, bench: Bench) -> None:
    runtime = bench.open()
    keys: dict[str, Any] = {key: value for key, value, _, _ in PASSED + NEEDS_KERNEL_SUPPORT}
    rates = {
        f"device_{way}_{unit}": [{"path": "/dev/null", "rate": "1k"}]
        for way in ("read", "write")
        for unit in ("bps", "iops")
    }
    blkio = {"weight": 300, "weight_device": [{"path": "/dev/null", "weight": 200}], **rates}
    container = await runtime.create(request(bench, **keys, blkio_config=blkio))
    host = inspected(engine, container)["HostConfig"]
    assert {field: host.get(field) for _, _, field, _ in PASSED} == {field: value for _, _, field, value in PASSED}
    wanted = {field: value for _, _, field, value in NEEDS_KERNEL_SUPPORT}
    wanted |= {"BlkioWeight": 300, "BlkioWeightDevice": [{"Path": "/dev/null", "Weight": 200}]}
    wanted |= {
        f"BlkioDevice{rate}": [{"Path": "/dev/null", "Rate": 1024}]
        for rate in ("ReadBps", "ReadIOps", "WriteBps", "WriteIOps")
    }
    assert (
        wanted.items()
        <= container_config.configuration(request(bench, **keys, blkio_config=blkio), (1, 41))["HostConfig"].items()
    )
    for field, value in wanted.items():
        assert host[field] == value or (host[field] in (None, 0, -1, "", []) and container.warning), field


@pytest.mark.parametrize(
    ("keys", "field", "seen", "refusal"),
    [
        ({"annotations": {"a": "b"}}, "Annotations", "'a': 'b'", "annotations needs engine API 1.43"),
        ({"storage_opt": {"size": "1G"}}, "StorageOpt", "1G", "storage-opt|quota"),
        ({"cpu_rt_period": "1s"}, "CpuRealtimePeriod", "1000000", "real-time"),
        ({"cpu_rt_runtime": "400us"}, "CpuRealtimeRuntime", "400", "real-time"),
        (
            {"volumes": [{"type": "volume", "target": "/a", "volume": {"subpath": "part"}}]},
            "Mounts",
            "part",
            "subpath|part",
        ),
    ],
)
async def test_optional_engine_features_are_applied_or_refused_by_name(
    engine: Engine, bench: Bench, keys: dict[str, Any], field: str, seen: str, refusal: str
) -> None:
    try:
        actual, wanted = (
            str(inspected(engine, await bench.open().create(request(bench, **keys)))["HostConfig"][field]),
            seen,
        )
    except StartRefused as error:
        actual, wanted = str(error), refusal
    assert any(part in actual for part in wanted.split("|"))


async def test_mounts_and_volumes_have_their_options(engine: Engine, bench: Bench, tmp_path: Path) -> None:
    runtime = bench.open()
    options = {"type": "tmpfs", "device": "tmpfs", "o": "mode=750"}
    volumes = [
        "data:/data:nocopy",
        f"{tmp_path}:/labelled:ro,z",
        {"type": "bind", "source": f"{tmp_path}/new", "target": "/new", "bind": {"create_host_path": True}},
        {
            "type": "bind",
            "source": str(tmp_path),
            "target": "/flat",
            "bind": {"propagation": "private", "recursive": "disabled"},
        },
        {"type": "tmpfs", "target": "/long", "tmpfs": {"mode": "0710"}},
    ]
    declared = {"data": {"driver_opts": options, "labels": {"team": "blue"}}}
    wanted = request(
        bench,
        0,
        declared,
        volumes=volumes,
        tmpfs="/short:exec,uid=7,mode=700,size=1m",
        command="stat -c %a:%u /data /long /short",
    )
    container = await runtime.start(wanted)
    assert (await written(runtime, container))["stdout"].split() == [b"750:0", b"710:0", b"700:7"]
    host = inspected(engine, container)["HostConfig"]
    assert host["Binds"] == [f"{tmp_path}:/labelled:z,ro", f"{tmp_path}/new:/new:rw"]
    assert host["Tmpfs"]["/short"] == "exec,uid=7,mode=700,size=1048576"
    assert host["Mounts"][0]["VolumeOptions"]["NoCopy"]
    assert host["Mounts"][1]["BindOptions"] == {"Propagation": "private", "NonRecursive": True}
    volume = engine.ask("GET", f"/volumes/{wanted.application}_data")
    assert (volume["Options"], volume["Labels"]["team"]) == (options, "blue")

    await runtime.create(request(bench, 1, declared, volumes=["data:/data"]))
    with pytest.raises(StartRefused, match="already exists with another driver or other options"):
        await runtime.create(request(bench, 2, {"data": {"driver_opts": {"type": "nfs"}}}, volumes=["data:/data"]))
    with pytest.raises(StartRefused, match="does not exist"):
        await runtime.start(request(bench, 2, volumes=[f"{tmp_path}/missing:/data:Z"]))


async def test_a_container_has_its_profile_platform_address_and_a_port_of_its_range(
    bench: Bench, tmp_path: Path
) -> None:
    runtime = bench.open()
    rule = {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}
    (tmp_path / "profile.json").write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    capacity = await runtime.capacity()
    assert "runc" in capacity.runtimes
    check = "! mkdir /made && grep 02:00:00:00:00:ab /sys/class/net/eth0/address && ! grep ' /proc/sys ' /proc/mounts"
    wanted = request(
        bench,
        network_mode="bridge",
        security_opt=[f"seccomp:{tmp_path}/profile.json", "systempaths=unconfined"],
        platform=f"{capacity.os}/{architecture(capacity.architecture)}",
        mac_address="02:00:00:00:00:AB",
        ports=["9090-9095:80"],
        post_start=[{"command": ["sh", "-c", check]}],
    )
    assert (await runtime.start(wanted)).ports[0].host_port in range(9090, 9096)
    with pytest.raises(ImageMissing, match="pull_policy is never"):
        await runtime.create(request(bench, 1, platform="linux/s390x", pull_policy="never"))


async def test_hooks_run_after_the_start_and_before_the_stop_by_any_agent(bench: Bench, tmp_path: Path) -> None:
    runtime = bench.open()
    hook = {"command": "sh -c 'echo $$WORD >> told'", "working_dir": "/out", "user": "0"}
    wanted = request(
        bench,
        user="7",
        stop_signal="KILL",
        volumes=[f"{tmp_path}:/out"],
        post_start=[{**hook, "environment": ["WORD=started"]}],
        pre_stop=[{**hook, "environment": ["WORD=stopping"]}, {"command": "false"}],
    )
    container = await runtime.start(wanted)
    await runtime.start(wanted)
    await bench.open().stop(container.id, 60)
    assert (tmp_path / "told").read_text() == "started\nstopping\n"
    with pytest.raises(StartRefused, match="post_start failed: false exited with code 1"):
        await runtime.start(request(bench, post_start=[{"command": "false"}]))
    assert not await runtime.containers(bench.node)


async def test_a_container_that_finds_its_port_taken_is_kept_with_its_network(bench: Bench) -> None:
    runtime = bench.open()
    first, second = (request(bench, i, network_mode="bridge", ports=["9099:80"], stop_signal="KILL") for i in range(2))
    kept = await runtime.start(first)
    assert isinstance(runtime, KeepingRuntime)
    await runtime.halt(kept.id, 0)
    rival = await runtime.start(second)
    with pytest.raises(PortTaken):
        await runtime.start(first)
    await runtime.stop(rival.id, 0)
    again = await runtime.start(first)
    assert (again.id, again.ports) == (kept.id, kept.ports)


async def test_a_sidecar_that_starts_while_its_owner_is_stopped_is_kept(bench: Bench) -> None:
    runtime, first, second = bench.open(), *(request(bench, i, stop_signal="KILL") for i in range(2))
    assert isinstance(runtime, KeepingRuntime)
    owner = await runtime.start(first)
    second = replace(second, service=replace(second.service, network_mode=f"container:{owner.id}"))
    sidecar = await runtime.start(second)
    for container in (sidecar, owner):
        await runtime.halt(container.id, 0)
    with pytest.raises(StartRefused):
        await runtime.start(second)
    await runtime.start(first)
    assert (await runtime.start(second)).id == sidecar.id


async def test_a_label_cannot_supply_a_hook(bench: Bench, tmp_path: Path) -> None:
    runtime, wanted = bench.open(), request(bench, stop_signal="KILL", volumes=[f"{tmp_path}:/out"])
    label = (pre_stop_label(wanted.name), '[{"Cmd": ["touch", "/out/ran"], "Privileged": true}]')
    container = await runtime.start(replace(wanted, service=replace(wanted.service, labels=(label,))))
    await runtime.stop(container.id, 60)
    assert not (tmp_path / "ran").exists()


async def test_pull_policy_always_pulls_for_a_new_container_even_if_the_image_is_present(
    engine: Engine, bench: Bench
) -> None:
    runtime = bench.open()
    engine.ask("POST", f"/images/{IMAGE}/tag?repo={NO_REGISTRY}")
    created = await runtime.create(request(bench, image=NO_REGISTRY, pull_policy="missing"))
    assert (await runtime.create(request(bench, image=NO_REGISTRY, pull_policy="always"))).id == created.id
    with pytest.raises(ImageMissing):
        await runtime.create(request(bench, 1, image=NO_REGISTRY, pull_policy="always"))
    engine.remove_tag(NO_REGISTRY)


async def test_a_health_check_without_a_test_leaves_the_other_values_of_the_image(engine: Engine, bench: Bench) -> None:
    runtime = bench.open()
    first = await runtime.create(request(bench, healthcheck={"test": "true", "timeout": "7s", "retries": 9}))
    engine.ask("POST", f"/commit?container={first.id}&repo=checked&tag=1", {})
    second = await runtime.create(request(bench, 1, image="checked:1", healthcheck={"interval": "5s"}))
    check = inspected(engine, second)["Config"]["Healthcheck"]
    assert check == {"Test": ["CMD-SHELL", "true"], "Interval": 5e9, "Timeout": 7e9, "Retries": 9}
    third = await runtime.create(request(bench, 2, image="checked:1", healthcheck={"interval": "5s", "retries": 3}))
    assert inspected(engine, third)["Config"]["Healthcheck"] == {**check, "Retries": 3}


async def test_a_log_driver_that_cannot_be_read_is_reported(bench: Bench) -> None:
    runtime = bench.open()
    container = await runtime.start(request(bench, logging={"driver": "none"}))
    with pytest.raises(LogUnreadable, match="log driver does not support reading"):
        await anext(runtime.logs(container.id, follow=False, tail=None))
