"""Services that reach each other through their host, on real engines."""

from __future__ import annotations

from typing import Any

import pytest

from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import DEPLOY_TIMEOUT_S, Inside, answering

pytestmark = [pytest.mark.engine, pytest.mark.soak]

NODES = 3


def service(*command: str, **keys: Any) -> dict[str, Any]:
    return {"image": IMAGE, "command": list(command), "stop_signal": "SIGKILL", **keys}


def test_a_log_driver_and_the_host_s_network_reach_the_loopback_ports_of_siblings(
    hosts: Cluster, nodes: list[Host]
) -> None:
    logging = {"driver": "syslog", "options": {"syslog-address": "tcp://127.0.0.1:1514"}}
    services = {
        "log": service(*answering("cat >> /tmp/lines"), ports=["127.0.0.1:1514:80"]),
        "db": service(
            "sh", "-c", "echo ready; sleep 1000", depends_on=["log"], logging=logging, volumes=["data:/data"]
        ),
        "proxy": service(*SLEEP, network_mode="host"),
        "app": service(*answering("echo hello"), ports=["127.0.0.1:80:80"]),
    }
    file = {"name": "logged", "services": services, "volumes": {"data": {}}}
    plan = nodes[0].agent.run("deploy", str(hosts.write(file)), "--dry-run")
    assert "on one host: app, db, log, proxy\n  proxy uses" in plan.output, plan.output
    hosts.deploy(nodes[0], file)
    (host,) = (host for host in nodes if host.running())
    assert Inside(host, "proxy/1").asked("127.0.0.1") == "hello"
    hosts.eventually(lambda: "ready" in Inside(host, "log/1").run("cat", "/tmp/lines"), 10.0, "the log arrives")


def test_a_hook_fills_the_cache_on_each_host_before_its_server_starts(hosts: Cluster, nodes: list[Host]) -> None:
    hook = {"command": ["sh", "-c", "sleep 1; echo page > /site/index.html"]}
    web = service("sh", "-c", "cp /site/index.html /seen; sleep 1000", volumes=["site:/site"], pre_start=[hook])
    file = {"name": "pages", "services": {"web": web | {"x-gary": {"partition": "heal"}}}, "volumes": {"site": {}}}
    hosts.deploy(nodes[0], file)

    def server_among(candidates: list[Host]) -> Host:
        (host,) = hosts.eventually(
            lambda: [each for each in candidates if "web/1" in hosts.running([each])[each.name]],
            DEPLOY_TIMEOUT_S,
            "the server runs",
        )
        hosts.eventually(
            lambda: Inside(host, "web/1").run("sh", "-c", "cat /seen; true").strip() == "page", 10.0, "page"
        )
        return host

    first = server_among(nodes)
    first.agent.gary_lines("drain", first.name)
    second = server_among([host for host in nodes if host is not first])
    second.power_off()
    server_among([host for host in nodes if host not in (first, second)])
