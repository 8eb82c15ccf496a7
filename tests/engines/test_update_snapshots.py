"""Tests that the advice after a failed rollback brings back a service whose data a newer version has changed."""

from __future__ import annotations

import re

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster
from tests.engines.networked import Inside
from tests.engines.requirement import require_btrfs

pytestmark = pytest.mark.engine

# Like Redis, the old version saves only when it stops, and does not start on a dump in a newer format.
OLD = """! grep -s newer /data/dump || exit 1
    trap 'echo saved at the stop > /data/dump; exit' TERM
    sleep 3600 & wait"""
NEW = "echo a newer format > /data/dump; exit 1"


def test_the_failure_of_a_rollback_names_the_restore_that_brings_the_service_back(hosts: Cluster) -> None:
    def file(script: str) -> str:
        service = {
            "image": IMAGE,
            "command": ["sh", "-c", script],
            "volumes": ["data:/data"],
            "deploy": {"update_config": {"failure_action": "rollback", "monitor": "4s"}},
            "x-gary": {"replicate": {"history": "1k"}},
        }
        return str(hosts.write({"name": "shop", "services": {"cache": service}, "volumes": {"data": {}}}))

    require_btrfs()
    with hosts.own_directories():
        (host,) = hosts.start_agents(1)
        try:
            host.agent.gary("deploy", file(OLD))
            failed = host.agent.run("deploy", file(NEW), "--timeout", "15")
            assert failed.exit_code, failed.talk
            advice = re.search(r"run: gary (restore shop/cache/1 --snapshot (\w+))", failed.talk)
            assert advice is not None, failed.talk
            assert advice[2] in host.agent.run("status", "shop").output
            host.agent.gary(*advice[1].split())
            assert Inside(host, "cache/1").run("cat", "/data/dump").strip() == "saved at the stop"
        finally:  # The writer must end before its directory is removed.
            host.agent.kill()
            host.engine.remove_everything()
