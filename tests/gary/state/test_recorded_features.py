"""After the upgrade, a cluster with any feature in use does what it did after a restart of the last release."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import to_json
from simulations.cluster import Cluster
from simulations.content.host_data import written_keys
from tests.engines.releases import PREVIOUS
from tests.gary.state.observing import observed
from tests.gary.state.simulated import RECORDINGS, read, stopped
from tests.gary.state.test_released_directories import differences
from tests.gary.state.test_simulated_clusters import requests, specs
from tests.simulations.floating import SUBNETS

pytestmark = pytest.mark.long

NOW_FIELDS = ("/gary.drill was ", "/gary.colocate was ", "/gary.at-most-once was ", "/gary.local-sites was ")
"""Undocumented labels that the status used to show."""
CORRECTED = {"0.18.0/merged-commands": ["/deployments/shop/history/1/2 was 'unknown' and is 'replaced'"]}
"""Of two merges that members wrote at once, one has replaced the other."""
FEATURES = [name for name in RECORDINGS if name.startswith(f"{PREVIOUS}/")]


@pytest.mark.parametrize("name", FEATURES)
def test_containers_addresses_data_and_reports_are_as_without_the_upgrade(name: str) -> None:
    before, after = read(name)["observed"], observed(stopped(name))
    for deployment, had in before["deployments"].items():  # As in a compaction, the unused addresses are dropped.
        now = after["deployments"][deployment]["addresses"]
        running = {name.partition("/")[2] for containers in before["containers"].values() for name in containers}
        used = {each.split()[1] for each in had["addresses"]} & running
        assert used <= {each.split()[1] for each in now}
        had["addresses"] = [each for each in had["addresses"] if each in now]
    found = [line for line in differences(before, after) if not any(label in line for label in NOW_FIELDS)]
    assert found == CORRECTED.get(name, []), "\n".join(found)
    assert after["containers"] == before["containers"]
    assert after["deployments"].keys() == before["deployments"].keys()


def versions(cluster: Cluster) -> dict[tuple[str, str], str | None]:
    running = (request for _, request in requests(cluster) if not request.service.schedule)
    return {(each.application, each.labels.slot): dict(each.service.environment).get("VERSION") for each in running}


@pytest.mark.soak
@pytest.mark.parametrize("name", FEATURES)
def test_a_deploy_then_updates_every_container_on_its_data(name: str) -> None:
    cluster = stopped(name)
    if name.endswith("anonymous-volume"):  # A recording lacks the registry and the LAN.
        cluster.registry.volumes["db"] = ("/db",)
    for host in cluster.hosts:
        host.subnets = SUBNETS
    observed(cluster)
    wanted = dict.fromkeys(versions(cluster), "new")
    data = [
        (host, request, key, host.data.contents_for(request, key)[key])
        for host, request in requests(cluster)
        for key in written_keys(request)
    ]
    members = {each.name: host for host in cluster.live() for each in host.agent.deployments.values()}
    for app, spec in specs(cluster).items():
        services = tuple(replace(each, environment=(("VERSION", "new"),)) for each in spec.services)
        changed = replace(spec, services=services, restore=None, drill=None)
        cluster.answer(members[app], "deploy", {"spec": to_json(changed)})
    assert cluster.run_until(lambda: wanted.items() <= versions(cluster).items(), 120.0, 1.0), versions(cluster)
    now = {(host, request.application, request.labels.slot): request for host, request in requests(cluster)}
    for host, old, key, runs in data:
        new = now[host, old.application, old.labels.slot]
        assert {each for each in old.service.mounts if not each.read_only} <= {*new.service.mounts}
        assert host.data.contents_for(new, key)[key][: len(runs)] == runs
