"""Tests of the checker that sends requests."""

from dataclasses import replace

import pytest

from simulations.commands.seeds import BROKEN_HOSTS, broken_hosts, play
from simulations.run import Run
from simulations.scenarios.library import Source

SCENARIO = 'for = "40s"\nhosts = [{ count = 2 }]\ndeployments = [{ frontends = 2 }]\nexpect = { served = true }'


def test_lost_routes_are_found_although_all_containers_run() -> None:
    run = Run(Source("requests.toml", SCENARIO).read())
    for now_s in run.steps():
        if now_s >= 15.0 and (network := run.cluster.hosts[0].private_network):
            network.applied = replace(network.applied, peers=())
        if run.checkers.findings:
            break
    assert "more than the limit of 10 s" in run.checkers.findings[0].said
    assert 25.0 <= now_s <= 27.0


@pytest.mark.long
def test_requests_succeed_again_in_time_while_hosts_break() -> None:
    result = play(broken_hosts(2), BROKEN_HOSTS)
    assert result.findings == [], result.replay
