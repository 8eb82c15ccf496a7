"""Tests on real engines that ``gary deploy`` returns only after the restarts that it implies."""

import pytest

from tests.engines.engines import IMAGE

pytestmark = [pytest.mark.engine, pytest.mark.soak]


def test_a_deploy_waits_for_a_sidecar_and_for_the_begin_and_end_of_replication(hosts):
    nodes = hosts.start_agents(3)
    vpn = {"image": IMAGE, "command": "sleep 100000", "stop_signal": "SIGKILL"}
    app = vpn | {
        "network_mode": "service:vpn",
        "volumes": ["data:/data"],
        "command": ["sh", "-c", "rm -f /up; sleep 3; touch /up; sleep 100000"],
        "healthcheck": {"test": ["CMD", "test", "-e", "/up"], "interval": "1s", "start_period": "60s"},
    }
    other, seen = nodes[0], set()
    for version, replicate in (("1", False), ("2", False), ("2", True), ("2", False)):
        services = {"vpn": vpn | {"environment": {"V": version}}, "app": app | {"x-gary": {"replicate": replicate}}}
        other.agent.gary("deploy", str(hosts.write({"name": "side", "services": services, "volumes": {"data": {}}})))
        ((home, container),) = ((host, each) for host in nodes for each in host.running() if each.slot == "app/1")
        home.docker("exec", container.id, "test", "-e", "/up")
        assert container.id not in seen
        seen.add(container.id)
        other = next(host for host in nodes if host is not home)
