"""A firewall before the courier's port is found before an image has to travel."""

from __future__ import annotations

import pytest

from tests.engines.agents import PORT
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine

PATIENCE_S = 90.0
RULE = ("INPUT", "-p", "tcp", "--dport", str(PORT + 2), "-j", "DROP")


def test_the_doctor_tells_a_firewall_from_a_courier_that_is_idle(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)

    def says(verdict: str, *words: str) -> bool:
        return any(
            (found["check"], found["verdict"]) == ("transfers", verdict) and all(word in str(found) for word in words)
            for found in first.agent.ask("/v1/doctor")["findings"]
        )

    second.machine.run(["iptables", "-w", "-I", *RULE])
    try:
        hosts.eventually(
            lambda: says("warning", f":{PORT + 2}: connection timed out", "content_port"), PATIENCE_S, "it warns"
        )
    finally:
        second.machine.run(["iptables", "-w", "-D", *RULE])
    hosts.eventually(lambda: says("ok"), PATIENCE_S, "it finds the way open")
