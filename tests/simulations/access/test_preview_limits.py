"""The previews of a grant stay within its limits on every path, so production keeps room to fail over."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from gary.core.host.memory_room import MIB
from gary.protocol import operations as ops
from gary.spec import Mode, Resources, Service, Spec, to_json
from simulations.memory_use import MemoryUse
from tests.simulations.access.test_previews import PATTERN, Scene
from tests.simulations.access.test_roles import KEY, THIRD
from tests.simulations.images.test_content import ONE
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import settled

pytestmark = pytest.mark.long


def preview(number=1, **service):
    return Spec(f"shop-pr-{number}", (Service("worker", "img", pin=ONE, **service),))


def test_every_container_gets_the_limits_and_is_killed_before_production():
    scene = Scene()
    settings = (("cpu_shares", 9000), ("oom_kill_disable", True), ("oom_score_adj", -500))
    scene.deploy(preview(settings=settings, resources=Resources(reserve_cpus=1.0, reserve_memory_bytes=MIB * 900)))
    service = scene.traffic.one("worker/1").request.service
    assert service.resources == Resources(limit_memory_bytes=512 * MIB, limit_pids=512)
    assert service.settings == (("oom_score_adj", 1000),)
    for change, reason in [
        ({"resources": Resources(limit_memory_bytes=513 * MIB)}, "memory limit above the 512 MiB"),
        ({"resources": Resources(limit_pids=513)}, "more than the 512 processes"),
        ({"cap_add": ("SYS_RESOURCE",)}, "lower its OOM score"),
        ({"mode": Mode.GLOBAL}, "run on every host"),
    ]:
        assert reason in scene.refusal("deploy", spec=to_json(preview(**change)))
        assert reason in scene.refusal("run", app="shop-pr-1", service="worker", spec=to_json(preview(**change)))


def test_no_command_takes_the_previews_of_a_grant_beyond_its_containers():
    scene = Scene()
    credential = scene.client().credential("")
    limits = ("--max-containers", "4", "--max-memory", "1g")
    assert run_gary(scene.cluster, scene.first, "grant", PATTERN, credential, *limits)[0] == 0
    assert "4 containers, each with 1024 MiB and 512" in run_gary(scene.cluster, scene.first, "grant", "--list")[1]
    scene.grant(THIRD)
    scene.deploy(preview(9, replicas=2), THIRD)
    scene.deploy(preview(replicas=3))
    scene.run("scale", app="shop-pr-1", services={"worker": 1})
    scene.deploy(preview(2, replicas=2))
    scene.run("stop", app="shop-pr-2")
    scene.cluster.run(3.0)
    scene.deploy(preview(3, replicas=2))
    client = scene.cluster.operator(scene.first, KEY, wait_s=5.0, key_socket=True)
    with contextlib.suppress(TimeoutError):  # Its container waits for the client to start it.
        list(client.command(ops.RUN, {"app": "shop-pr-3", "service": "worker", "detach": True}))
    for operation, arguments in [
        ("deploy", {"spec": to_json(preview(4))}),
        ("deploy", {"spec": to_json(preview(replicas=2))}),
        ("scale", {"app": "shop-pr-1", "services": {"worker": 2}}),
        ("rollback", {"app": "shop-pr-1", "generation": 1}),
        ("start", {"app": "shop-pr-2"}),
        ("run", {"app": "shop-pr-1", "service": "worker"}),
    ]:
        assert "their grant allows 4" in scene.refusal(operation, **arguments), operation

    scene.grant(KEY, max_containers=1)  # What already runs may still be updated.
    scene.deploy(preview(3, replicas=2, user="nobody"))
    assert scene.state("shop-pr-3").services["worker"].resources.limit_memory_bytes == 512 * MIB
    assert run_gary(scene.cluster, scene.first, "grant", PATTERN, credential, "--max-memory", "0")[0] != 0


@pytest.mark.parametrize(("containers", "fails_over"), [(None, True), (30, False)], ids=["default", "control"])
def test_a_large_preview_leaves_production_room_to_fail_over(containers, fails_over):
    scene = Scene()
    cluster, memory = scene.cluster, MemoryUse(scene.cluster, 4096 * MIB)
    memory.sizes = {"search": 1500 * MIB, "worker": 250 * MIB}
    scene.grant(KEY, max_containers=containers)
    settled(cluster, replace(preview(), name="index", services=(Service("search", "img"),)))
    cluster.run(70.0)
    if containers is None:
        assert "their grant allows 16" in scene.refusal("deploy", spec=to_json(preview(replicas=30)))
    scene.deploy(preview(replicas=containers or 16))
    cluster.run(25.0)
    cluster.kill(lost := scene.traffic.one("search/1").host)

    def has_failed_over():
        return any(each.host is not lost for each in scene.traffic.running("search/1"))

    assert cluster.run_until(has_failed_over, 60.0, 1.0) is fails_over
    cluster.run(10.0)
    assert (has_failed_over() and "search" not in memory.kills) is fails_over
