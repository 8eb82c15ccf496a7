"""A host whose agent is paused keeps serving the clients of other hosts."""

from __future__ import annotations

import signal

import pytest

from tests.engines.floating import PORT, visitor, web
from tests.engines.hosts import Cluster
from tests.engines.namespaces import address

pytestmark = [pytest.mark.engine, pytest.mark.soak]


def test_the_only_replica_stays_a_target_after_its_node_is_declared_dead(hosts: Cluster) -> None:
    entry, server = hosts.start_agents(2)
    placement = {"constraints": [f"node.hostname == {server.name}"]}
    ports = [{"target": 80, "published": PORT, "mode": "ingress"}]
    service = web(ports=ports, deploy={"placement": placement}) | {"x-gary": {}}
    hosts.deploy(entry, {"name": "shop", "services": {"web": service}})

    process = server.agent._process
    assert process is not None

    def is_dead() -> bool:
        return any(node["status"] == "dead" for node in entry.agent.ask("/v1/nodes")["nodes"])

    with visitor(hosts) as client:
        hosts.eventually(lambda: client.get(address(entry.number)), 30.0, "the other host forwards the port")
        with client.browsing(address(entry.number), timeout_s=10.0) as results:
            process.freeze()
            try:
                hosts.eventually(is_dead, 30.0, "the paused node is declared dead")
                hosts.always(is_dead, 5.0, "it stays dead")
            finally:
                process.send(signal.SIGCONT)
            hosts.eventually(lambda: not is_dead(), 30.0, "it returns")
    assert [error for _, error in results if error] == []
    assert [node["problems"] for node in server.agent.ask("/v1/nodes")["nodes"]] == [[], []]
    assert server.agent.long_stalls_s()
    server.agent.log.write_text("")  # Otherwise the stall would fail the test.
