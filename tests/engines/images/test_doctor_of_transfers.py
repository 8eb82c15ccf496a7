"""Tests that ``gary doctor`` detects a firewall on the transfer port before an image has to be transferred."""

from __future__ import annotations

import pytest

from tests.engines.agents import PORT
from tests.engines.hosts import Cluster

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PATIENCE_S = 90.0
RULE = ("INPUT", "-p", "tcp", "--dport", str(PORT + 2), "-j", "DROP")


def test_doctor_distinguishes_a_firewall_from_an_idle_transfer_worker(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)

    def reports(verdict: str, *words: str) -> bool:
        return any(
            (found["check"], found["verdict"]) == ("transfers", verdict) and all(word in str(found) for word in words)
            for found in first.agent.ask("/v1/doctor")["findings"]
        )

    second.machine.run(["iptables", "-w", "-I", *RULE])
    try:
        hosts.eventually(
            lambda: reports("warning", f":{PORT + 2}: connection timed out", "content_port"), PATIENCE_S, "doctor warns"
        )
    finally:
        second.machine.run(["iptables", "-w", "-D", *RULE])
    hosts.eventually(lambda: reports("ok"), PATIENCE_S, "doctor reports the port as open")
