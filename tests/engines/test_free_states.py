"""Tests that a node declines services that its host policy forbids or that it cannot run."""

from __future__ import annotations

import platform

import pytest

from gary.spec.platforms import architecture
from tests.engines.applications import SLEEP
from tests.engines.hosts import Cluster
from tests.engines.networked import anywhere

pytestmark = pytest.mark.engine


def test_a_node_runs_only_allowed_and_supported_services_and_reports_why(hosts: Cluster) -> None:
    allowed = hosts.write({"name": "allowed"}).with_suffix("")
    allowed.mkdir()
    (allowed / "out").symlink_to(allowed.parent)
    (host,) = hosts.start_agents(1, arguments=("--decline", "engine-socket", "--bind-dir", str(allowed)))
    hosts.eventually(lambda: "docker" in host.agent.gary("nodes")["nodes"][0]["runtimes"], 60, "the engine responds")
    (node,) = host.agent.gary("nodes")["nodes"]
    assert node["platform"].startswith(f"linux/{architecture(platform.machine())}")
    plain = anywhere(*SLEEP, constraints=(f"node.platform.arch == {platform.machine()}", "node.platform.os == linux"))
    services = {
        "fine": plain | {"volumes": [f"{allowed}:/data:ro"], "runtime": "runc"},
        "linked": plain | {"volumes": [f"{allowed}/out:/data:ro"]},
        "socket": plain | {"volumes": [f"{host.engine.socket.parent}:/data:ro"]},
        "foreign": plain | {"platform": "linux/mips64le", "image": "elsewhere:1", "pull_policy": "never"},
        "sandboxed": plain | {"runtime": "absent"},
    }
    reasons = ("declines engine-socket", "not linux/mips64le", "has no runtime named absent")
    warnings = str(hosts.deploy(host, {"name": "shop", "services": services}, "--detach")["warnings"])
    assert all(reason in warnings for reason in reasons), warnings

    def shows_all_reasons() -> bool:
        status = str(host.agent.gary("status", "shop"))
        return all(reason in status for reason in (*reasons, "out resolves to that path")) and bool(host.running())

    hosts.eventually(shows_all_reasons, 120, "each reason is in the status")
    assert [container.slot for container in host.running()] == ["fine/1"]
    assert len(host.engine.ask("GET", "/containers/json?all=1")) == 1
