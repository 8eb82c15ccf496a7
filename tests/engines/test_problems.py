"""Tests of job timeouts and of the reports of problems, on a real engine."""

from __future__ import annotations

import signal
import sys

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine

SERVE = {"image": IMAGE, "command": ["sh", "-c", "trap 'exit 0' TERM; echo working; sleep 1000000 & wait"]}
LISTEN = "import socket, time; held = socket.create_server(('', 8080)); time.sleep(600)"


def test_a_job_times_out_and_a_taken_port_is_reported(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    job = {**SERVE, "network_mode": "none", "deploy": {"mode": "replicated-job"}, "x-gary": {"timeout": "2s"}}
    web = {**SERVE, "ports": [{"target": 80, "published": 8080, "mode": "ingress"}]}
    with (host.agent.directory / "listener.log").open("wb") as log:
        listener = host.machine.spawn([sys.executable, "-c", LISTEN], log)
    try:
        failed = host.agent.run("deploy", "-f", str(hosts.write({"name": "once", "services": {"job": job}})))
        assert (failed.exit_code, "timed out after 2 s" in failed.talk) == (1, True), failed.talk
        hosts.eventually(lambda: not host.running(), 30.0, "the job is stopped")
        assert host.agent.run("logs", "once/job", "--previous").output == "job/1 | working\n"

        hosts.deploy(host, {"name": "shop", "services": {"web": web}}, "--detach")
        sample = b'gary_node_problems{cause="port_closed",host="h1"} 1.0'
        hosts.eventually(lambda: sample in host.agent.read("/metrics"), 60.0, "the port is reported")
        assert "h1: another program or application also uses port 8080/tcp" in host.agent.run("ps").output
    finally:
        listener.send(signal.SIGKILL)
        listener.wait(10.0)
    hosts.eventually(lambda: host.agent.ask("/v1/deployments/shop")["state"] == "whole", 60.0, "the port is open")
