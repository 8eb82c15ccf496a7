"""Tests that the agent does not undo a change of Docker's firewall backend."""

from __future__ import annotations

import pytest

from gary.host_faults import HostFault
from tests.engines.hosts import cluster
from tests.engines.requirement import require_engines
from tests.engines.test_host_repairs import REPAIR_S, reports, rules

pytestmark = [pytest.mark.engine, pytest.mark.soak]

MIGRATION = "flush ruleset; add table ip docker-bridges; add chain ip docker-bridges filter-FORWARD"
"""Imitates a restart of Docker 29 with ``firewall-backend: nftables``. The engines of the tests are older."""


def test_iptables_rules_are_not_restored_once_docker_has_its_own_nftables_tables() -> None:
    require_engines()
    with cluster(1) as hosts:
        (host,) = hosts.start_agents(1)
        hosts.eventually_constant(lambda: rules(host), 4.0, REPAIR_S, "the agent has seen the rules")
        host.machine.run(["nft", MIGRATION])
        hosts.eventually(lambda: reports(host, HostFault.ENGINE_NETWORKS_BROKEN), REPAIR_S, "the engine is tested")
        assert "docker0" not in str(rules(host))
