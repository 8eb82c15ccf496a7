"""The applications that each release has left running survive the upgrade, keep their data and can be deployed."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from gary.model import formats
from gary.runtime.base import StartRequest
from gary.spec import Spec, to_json
from gary.storage.sqlite import SqliteStorage
from simulations.cluster import Cluster
from simulations.content.host_data import Contents, Run, written_keys
from simulations.host import WALL_S, Host
from tests.archives import extract_all
from tests.gary.state.recorded import HERE, recorded_answers
from tests.gary.state.simulated import RECORDINGS, copy_to_disk, read, upgraded
from tests.simulations.support import first_of, is_whole, soak

pytestmark = pytest.mark.long

WITH_EVERY_FORMAT = [name for name in RECORDINGS if name.endswith("/applications")]
ALL = [name if name in WITH_EVERY_FORMAT else soak(name) for name in RECORDINGS if not name.startswith("0.18.0/")]
"""The clusters of 0.18 were saved in the middle of their work, and are checked by ``test_recorded_features``."""


def requests(cluster: Cluster) -> Iterator[tuple[Host, StartRequest]]:
    """Yield the host and the request of each running container."""
    for host in cluster.hosts:
        yield from ((host, host.data.requests[id]) for id in host.engine.living(cluster.clock.now))


def mounted_data(cluster: Cluster) -> dict[str, Contents]:
    """Return what the running containers see in their volumes and paths."""
    return {
        key: host.data.contents_for(request, key)[key]
        for host, request in requests(cluster)
        for key in written_keys(request)
    }


def specs(cluster: Cluster) -> dict[str, Spec]:
    """Return the deployed spec of each application that has services."""
    states = (each.state for host in cluster.hosts for each in host.agent.deployments.values())
    return {state.name: state.specs[state.effective] for state in states if state.services}


def check_that_a_deploy_updates_every_container_on_its_data(cluster: Cluster) -> None:
    entry, data, count = cluster.hosts[0], mounted_data(cluster), len(cluster.started())
    for name, spec in specs(cluster).items():
        assert is_whole(cluster, entry, name), name
        services = tuple(replace(each, environment=(("VERSION", "new"),)) for each in spec.services)
        cluster.answer(entry, "deploy", {"spec": to_json(replace(spec, services=services))})

    def versions() -> list[str | None]:
        return [dict(request.service.environment).get("VERSION") for _, request in requests(cluster)]

    assert cluster.run_until(lambda: versions() == ["new"] * count, 90.0, 1.0)
    assert cluster.run_until(lambda: all(is_whole(cluster, entry, name) for name in specs(cluster)), 60.0, 1.0)
    assert {key: runs[:-1] for key, runs in mounted_data(cluster).items()} == data


def test_every_format_has_a_recorded_application() -> None:
    recorded = {format for name in WITH_EVERY_FORMAT for format in read(name)["formats"].values()}
    assert recorded == set(range(formats.FIRST, formats.READS))


@pytest.mark.parametrize("name", ALL)
def test_a_cluster_whose_agents_are_upgraded_together_keeps_its_containers_and_data(name: str) -> None:
    cluster = upgraded(name)
    states = [each.state for host in cluster.hosts for each in host.agent.deployments.values()]
    assert {state.name for state in states} == read(name)["formats"].keys()
    check_that_a_deploy_updates_every_container_on_its_data(cluster)


@pytest.mark.parametrize("name", first_of(*WITH_EVERY_FORMAT))
@pytest.mark.parametrize("service", ["db", "cache"], ids=["named volume", "anonymous volume"])
def test_a_service_waits_for_the_host_on_which_a_release_has_put_its_data(name: str, service: str) -> None:
    cluster, slot = upgraded(name), f"{service}/1"
    (home,) = (host for host, request in requests(cluster) if request.labels.slot == slot)
    cluster.kill(home)
    assert not cluster.run_until(lambda: bool(cluster.running(slot)), 45.0, 1.0)
    cluster.start(home)
    assert cluster.run_until(lambda: cluster.running(slot) == {slot: [home.name]}, 30.0, 1.0)


@pytest.mark.parametrize("packed", sorted(HERE.glob("*/docker.tar.xz")), ids=lambda path: path.parent.name)
def test_the_state_directory_of_a_host_with_docker_runs_its_application(packed: Path, tmp_path: Path) -> None:
    """The recording lacks the image, so only a simulated engine can run it. The other member stays down."""
    with tarfile.open(packed) as archive:
        extract_all(archive, tmp_path)
    recorded, cluster = recorded_answers(packed), Cluster(1, seed=1, has_private_networks=True)
    (host,) = cluster.hosts
    host.name, host.wall_skew_s = "h1", recorded["asked at"] - WALL_S
    with closing(SqliteStorage(tmp_path)) as storage:
        copy_to_disk(host, storage.load())
    host.content_store.stored = {
        (blob.parent.name, f"sha256:{blob.name}"): blob.stat().st_size for blob in tmp_path.glob("content/*/*")
    }
    (shop,) = (document for document in recorded["documents"].values() if document["fingerprints"])
    newest = max(shop["specs"])
    host.content_store.loaded = {shop["specs"][newest]["services"]["db"]["pin"]["variants"][0]["id"]}
    host.data.contents["shop_orders"] = (orders := Run("h1", "db/1", 0.0),)

    def complete_the_job(host: Host, request: StartRequest) -> None:
        for id, each in host.data.requests.items():
            if each is request and request.service.name == "migrate":
                cluster.clock.after(1.0, lambda id=id: host.engine.crash(id, cluster.clock.now, exit_code=0))

    cluster.driver.watch_starts(complete_the_job)
    cluster.start(host)
    assert cluster.run_until(lambda: list(cluster.running()) == ["db/1", "web/1", "web/2"], 180.0, 1.0)
    assert cluster.run_until(lambda: is_whole(cluster, host), 60.0, 1.0)
    assert mounted_data(cluster)["shop_orders"][0] == orders
    for _, request in requests(cluster):  # With another fingerprint, the release's container would have been replaced.
        assert request.labels.fingerprint == shop["fingerprints"][f"{newest}/{request.service.name}"]
    check_that_a_deploy_updates_every_container_on_its_data(cluster)
