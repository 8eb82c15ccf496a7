"""Copies move to a zone that is added later."""

from __future__ import annotations

import pytest

from tests.engines.bank import SQLITE, TIMEOUT_S, bank
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine


def test_a_host_in_a_new_zone_replaces_the_holder_in_the_zone_of_the_home(hosts: Cluster) -> None:
    with bank(hosts, SQLITE, servers=2) as app:
        app.deploy_together({"replicate": {"copies": 1}})
        app.wait_for_copies()
        home, added = app.home(), hosts.hosts[2]

        def has_only_copy() -> bool:
            status = home.agent.ask("/v1/deployments/bank")
            copies = status["replication"][0]["copies"]
            assert any(copy["age_s"] is not None for copy in copies)
            return [copy["node_name"] for copy in copies] == [added.name] and not status["other_problems"]

        added.agent.start(arguments=["--label", "zone=b"])
        joined = added.agent.run("join", "--token-file", "-", stdin=home.agent.invite())
        assert joined.exit_code == 0, joined.talk
        hosts.eventually(has_only_copy, TIMEOUT_S, "the copy has moved to the new zone")
