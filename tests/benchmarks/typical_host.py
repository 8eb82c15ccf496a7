"""The workload of a typical host: a proxy's socket, and two replicated applications that write a line each second."""

from __future__ import annotations

from typing import Any

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host

WRITERS = ("notes", "orders")
CURRENT_S = 10.0
TIMEOUT_S = 90.0


def deploy_typical(hosts: Cluster) -> Host:
    """Deploy the workload on three or more running agents, and wait until its copies are current.

    Return the host with the socket, which is the home of the first writer.
    """
    first = hosts.hosts[0]
    writer = {
        **_service("while sleep 1; do date >> /data/log; done"),
        "volumes": ["data:/data"],
        "x-gary": {"replicate": True, "partition": "failover"},
    }
    for name in WRITERS:
        hosts.deploy(first, {"name": name, "services": {name: writer}, "volumes": {"data": {}}})
    homes = {name: _home(hosts, name) for name in WRITERS}
    typical = homes[WRITERS[0]]
    proxy = {
        **_service("exec sleep 1d"),
        "deploy": {"placement": {"constraints": [f"node.hostname == {typical.name}"]}},
        "x-gary": {"docker_socket": "cluster"},
    }
    hosts.deploy(first, {"name": "proxy", "services": {"proxy": proxy}})
    hosts.eventually(lambda: all(map(_are_copies_current, homes, homes.values())), TIMEOUT_S, "the copies are current")
    return typical


def _service(script: str) -> dict[str, Any]:
    return {"image": IMAGE, "command": ["sh", "-ec", script], "stop_signal": "SIGKILL"}


def _home(hosts: Cluster, name: str) -> Host:
    def running() -> list[Host]:
        return [host for host in hosts.hosts if any(each.slot.startswith(f"{name}/") for each in host.running())]

    return hosts.eventually(running, TIMEOUT_S, f"{name} runs")[0]


def _are_copies_current(name: str, home: Host) -> bool:
    (group,) = home.agent.ask(f"/v1/deployments/{name}")["replication"]
    ages_s = [copy["age_s"] for copy in group["copies"]]
    return bool(ages_s) and all(age_s is not None and age_s < CURRENT_S for age_s in ages_s)
