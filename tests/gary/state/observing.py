"""What users and containers see of a recorded cluster after its agents have started again, in any release."""

from __future__ import annotations

from typing import Any

from simulations.cluster import Cluster
from simulations.content.host_data import written_keys
from simulations.host import Host

SETTLING_S = 45.0


def observed(cluster: Cluster) -> dict[str, Any]:
    before = cluster.started()
    for host in cluster.hosts:
        cluster.start(host)
    cluster.run(SETTLING_S)
    members = {each.name: host for host in cluster.live() for each in host.agent.deployments.values()}
    return {
        "containers": {host.name: _containers(cluster, host, before) for host in cluster.hosts},
        "data": {host.name: sorted(host.data.contents) for host in cluster.hosts},
        "deployments": {name: _deployment(cluster, host, name) for name, host in sorted(members.items())},
    }


def _containers(cluster: Cluster, host: Host, before: dict[str, float]) -> dict[str, Any]:
    found, started = {}, cluster.started()
    for id in host.engine.living(cluster.clock.now):
        request = host.data.requests[id]
        is_kept = id in before and before[id] == started.get(id)
        found[f"{request.application}/{request.labels.slot}"] = {
            "container": id if is_kept else "new",
            "fingerprint": request.labels.fingerprint,
            "data": sorted(written_keys(request)) if is_kept else [],
        }
    return found


def _deployment(cluster: Cluster, host: Host, name: str) -> dict[str, Any]:
    (state,) = (each.state for each in host.agent.deployments.values() if each.name == name)
    grants = {key: grant for (_, key), grant in state.grants.items() if grant.is_granted}
    found = {
        "fingerprints": {n: each for (g, n), each in state.versions.fingerprints.items() if g == state.effective},
        "addresses": sorted(f"{each.network} {each.slot} {each.offset}" for each in state.addresses),
        "virtual addresses": sorted({f"{each.network} {each.service} {each.offset}" for each in state.virtuals}),
        "ranges": sorted({f"{each.network} {each.addresses}" for each in state.ranges}),
        "guests": sorted(f"{each.application} {each.slot} {each.is_healthy}" for each in state.guests),
        "keys": sorted(f"{key.hex()} {each.role.name} {each.expires_s}" for key, each in grants.items()),
        "creator": state.creator.hex(),
        "unreadable": [state.malformed, *(each.name for each in state.services.values() if each.unread)],
    }
    if state.is_removed or not state.services:
        return found
    status, history = (cluster.answer(host, each, {"app": name}) for each in ("status", "history"))
    return found | {
        "state": status["state"],
        "generation": status["generation"],
        "problems": sorted(each["code"] for each in status["problems"]),
        "slots": {each["slot"]: [each["state"], each["node_name"]] for each in status["slots"]},
        "services": {each["name"]: [each["stopped"], each["labels"]] for each in status["services"]},
        "history": [[each["generation"], each["action"], each["outcome"]] for each in history["generations"]],
    }
