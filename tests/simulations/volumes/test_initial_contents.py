"""Tests that a writable relative bind mount is uploaded, and that data already on a host takes precedence."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.spec import Constraint, Dependency, Mount, MountType, Partition, Payload, Service, Spec, to_json
from gary.spec.host_data import EMPTY, UNKNOWN
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, is_whole

DATA = "/etc/shop/data"
HOST_MOUNT = Mount(MountType.BIND, DATA, "/data")


def beside(content_hash: str, path: str = "data", project: str = "/etc/shop") -> Mount:
    payload = None if content_hash in ("", UNKNOWN) else Payload.of(content_hash.encode())
    return Mount(MountType.BIND, f"{project}/{path}", f"/{path}", beside=path, payload=payload, imprint=content_hash)


def shop(*mounts: Mount, replicas: int = 1, **more: Any) -> Spec:
    return app(replicas, mounts=mounts, partition=Partition.HOLD, **more)


def cluster_with_data(*content_hashes: str) -> Cluster:
    """Return four hosts, of which the first ones have these contents at ``DATA``. Commands go to the first host."""
    cluster = cluster_of(4, 1)
    for host, content_hash in zip(cluster.hosts, content_hashes, strict=False):
        if content_hash:
            host.files.own[DATA] = content_hash
    return cluster


def deploy(cluster: Cluster, spec: Spec, at: int = 0) -> Any:
    answer = cluster.answer(cluster.hosts[at], "deploy", {"spec": to_json(spec)})
    cluster.run(5.0)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[at], "shop"), 30.0, 0.5)
    return answer


def home(cluster: Cluster, slot: str = "web/1") -> Host:
    (name,) = cluster.running()[slot]
    return next(host for host in cluster.hosts if host.name == name)


def on_disks(cluster: Cluster) -> list[dict[str, str]]:
    return [host.files.own for host in cluster.hosts if host.files.own]


def containers(cluster: Cluster) -> set[tuple[str, str]]:
    return {(host.name, container.id) for host in cluster.hosts for container in host.engine.present(cluster.clock.now)}


def test_a_directory_is_not_uploaded_again_from_a_checkout_that_lacks_its_files() -> None:
    cluster = cluster_with_data()
    assert "./data will be uploaded (1 KiB)" in deploy(cluster, shop(beside("tree:1")))["notes"][0]
    for later in (beside("tree:1"), beside(UNKNOWN), beside(""), beside(EMPTY, project="/srv/other")):
        answer = deploy(cluster, shop(later))
        assert (answer["generation"], answer["seeds_needless"]) == (1, ["data"])
        assert ("./data keeps its contents" in str(answer["notes"])) is (later.imprint != "tree:1")
    assert on_disks(cluster) == [{DATA: "tree:1"}]


@pytest.mark.long
@pytest.mark.parametrize(
    ("content_hashes", "winner"),
    [
        (("", EMPTY, "tree:rows", "tree:1"), 2),
        (("", UNKNOWN), 1),
        (("tree:1", EMPTY, "", "tree:1"), 3),
        (("tree:1", EMPTY), 0),
    ],
)
def test_the_host_with_the_most_valuable_contents_becomes_the_home_node(
    content_hashes: tuple[str, ...], winner: int
) -> None:
    cluster = cluster_with_data(*content_hashes)
    answer = deploy(cluster, shop(beside("tree:1")))
    assert home(cluster) is cluster.hosts[winner]
    assert home(cluster).files.own == {DATA: content_hashes[winner]}
    assert f"./data already exists on {home(cluster).name}" in answer["notes"][0]


@pytest.mark.long
def test_a_directory_is_initialized_before_another_service_creates_a_path_in_it() -> None:
    cluster = cluster_with_data()
    spec = shop(beside("tree:all"), depends_on=(Dependency("db"),))
    first = replace(spec.services[0], name="db", mounts=(beside("tree:part", "data/db"),), depends_on=())
    deploy(cluster, replace(spec, services=(first, *spec.services)))
    assert list(home(cluster).files.own.values()) == ["tree:all", "tree:part"]


@pytest.mark.long
def test_the_users_own_copy_does_not_attract_all_replicas_to_its_host() -> None:
    cluster = cluster_with_data("file:1")
    deploy(cluster, shop(beside("file:1"), replicas=4))
    assert on_disks(cluster) == [{DATA: "file:1"}] * 4


@pytest.mark.long
@pytest.mark.parametrize(
    ("content_hashes", "choice"),
    [(("", "tree:rows", "tree:more"), 2), (("tree:1", "tree:old"), 0), (("tree:1", "tree:rows"), 1)],
)
def test_different_directories_on_two_hosts_are_refused_until_a_constraint_chooses_one(
    content_hashes: tuple[str, ...], choice: int
) -> None:
    cluster = cluster_with_data(*content_hashes)
    names = ", ".join(host.name for host, each in zip(cluster.hosts, content_hashes, strict=False) if each)
    assert f"{names} have files at ./data" in str(cluster.deploy(cluster.hosts[0], shop(beside("tree:1"))).error)
    assert not any(host.agent.deployments for host in cluster.live())
    deploy(
        cluster, shop(beside("tree:1"), constraints=(Constraint("node.hostname", True, cluster.hosts[choice].name),))
    )
    assert home(cluster) is cluster.hosts[choice]
    assert home(cluster).files.own == {DATA: content_hashes[choice]}


@pytest.mark.long
def test_a_service_does_not_start_elsewhere_while_only_an_excluded_host_has_its_directory() -> None:
    cluster = cluster_with_data("", "tree:rows")
    excluded = cluster.hosts[1]
    spec = shop(beside("tree:1"), constraints=(Constraint("node.hostname", False, excluded.name),))
    assert f"{DATA} has files on {excluded.name}" in str(cluster.deploy(cluster.hosts[0], spec).error)
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec), "new_data": True})
    deploy(cluster, spec)
    assert home(cluster).files.own == {DATA: "tree:1"}


def test_directories_are_not_judged_in_the_dry_run_that_precedes_their_packing() -> None:
    """Without an archive, the hosts compare nothing, and identical checkouts would seem to differ."""
    cluster, draft = cluster_with_data(UNKNOWN, UNKNOWN), shop(replace(beside("tree:1"), payload=None))
    answer = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(draft), "dry_run": True})
    assert "seeds_needless" not in answer


@pytest.mark.long
def test_a_warning_names_unreachable_hosts() -> None:
    cluster = cluster_with_data()
    cluster.kill(down := cluster.hosts[2])
    cluster.run(20.0)
    warnings = "\n".join(deploy(cluster, shop(beside("tree:1")))["warnings"])
    assert f"cannot check for existing data at ./data on {down.name} (unreachable)" in warnings


@pytest.mark.long
def test_a_path_that_cannot_be_uploaded_must_exist_on_the_host_of_each_replica() -> None:
    cluster = cluster_with_data(UNKNOWN)
    assert "cannot upload ./data: it is too large" in str(
        cluster.deploy(cluster.hosts[0], shop(beside(UNKNOWN), replicas=2)).error
    )
    deploy(cluster, shop(beside(UNKNOWN)))
    assert home(cluster) is cluster.hosts[0]


@pytest.mark.long
def test_lost_data_is_initialized_again_only_after_a_release() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1")))
    host = home(cluster)
    host.files.own.clear()
    (container,) = host.engine.present(cluster.clock.now)
    host.engine.crash(container.id, cluster.clock.now)
    cluster.run(30.0)
    assert not cluster.running()
    assert not on_disks(cluster)
    answer: Any = cluster.answer(host, "release", {"app": "shop", "slot": "web/1"})
    assert "starts with the files that were uploaded" in answer["notes"][0]
    assert cluster.run_until(lambda: bool(cluster.running()), 400.0, 1.0)
    assert home(cluster).files.own == {DATA: "tree:1"}


@pytest.mark.long
@pytest.mark.parametrize("project", ["/etc/shop", "/srv/other"])
def test_a_deploy_after_a_removal_reuses_the_data(project: str) -> None:
    cluster = cluster_with_data("", "tree:rows")
    deploy(cluster, shop(beside("tree:1")))
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    cluster.hosts[3].files.own[f"{project}/data"] = "tree:2"
    assert (
        f"an earlier deployment with this name left at {DATA}"
        in deploy(cluster, shop(beside("tree:1", project=project)), at=3)["notes"][0]
    )
    assert home(cluster).files.own == {DATA: "tree:rows"}


@pytest.mark.long
def test_a_path_that_an_update_adds_is_initialized_on_the_home_node() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1")))
    deploy(cluster, shop(beside("tree:1"), beside("", "logs")))
    assert on_disks(cluster) == [{DATA: "tree:1", "/etc/shop/logs": EMPTY}]


@pytest.mark.long
def test_a_service_that_reads_part_of_a_writable_mount_runs_on_the_writers_host() -> None:
    cluster, spec = cluster_with_data(), shop(beside("tree:1"))
    reader = Service("backup", image="img", mounts=(replace(beside("", "data/dumps"), read_only=True),))
    deploy(cluster, replace(spec, services=(reader, *spec.services)))
    assert home(cluster, "backup/1") is home(cluster)


@pytest.mark.long
@pytest.mark.parametrize("read_only", [False, True])
def test_a_mount_deployed_as_a_host_path_stays_a_host_path_until_its_service_changes(read_only: bool) -> None:
    cluster = cluster_with_data(*["tree:rows"] * 4)
    mounts, partition = (replace(beside("tree:1"), read_only=read_only),), Partition("heal" if read_only else "hold")
    deploy(cluster, app(4, mounts=(replace(HOST_MOUNT, read_only=read_only),), partition=partition))
    places = cluster.running()
    answer = deploy(cluster, app(4, mounts=mounts, partition=partition))
    assert (answer["generation"], answer["host_paths"]) == (1, ["data"])
    assert "host_paths" not in deploy(cluster, app(4, mounts=mounts, partition=partition, user="1"))
    assert cluster.running() == places
    assert on_disks(cluster) == [{DATA: "tree:rows"}] * 4


@pytest.mark.long
@pytest.mark.parametrize("versions", [("file:rows",), ("file:empty", "file:rows")])
def test_another_checkout_does_not_replace_a_file_that_was_deployed_on_its_home_node(versions: tuple[str, ...]) -> None:
    cluster = cluster_with_data()
    for version in versions:
        cluster.hosts[0].files.own[DATA] = version
        deploy(cluster, shop(beside(version)))
    answer = deploy(cluster, shop(beside("file:empty", project="/srv/other")), at=3)
    assert on_disks(cluster) == [{DATA: "file:rows"}]
    assert answer["kept_mounts"] == ["data"]
    cluster.hosts[0].files.own[DATA] = "file:copied"
    for version in ("file:copied", "file:next"):
        deploy(cluster, shop(beside(version, project="/srv/other")), at=3)
    assert on_disks(cluster) == [{DATA: "file:next"}]


@pytest.mark.long
@pytest.mark.parametrize(("mine", "is_warned"), [("tree:new", True), ("tree:old", False), ("", False)])
def test_a_deploy_warns_if_the_local_contents_differ_from_those_on_the_chosen_host(mine: str, is_warned: bool) -> None:
    answer = deploy(cluster_with_data("", "tree:old"), shop(beside(mine)))
    assert ("./data on n1 differs from your copy" in str(answer["warnings"])) is is_warned


@pytest.mark.long
def test_a_host_path_must_be_uploaded_once_one_of_its_two_services_changes() -> None:
    def both(mount: Mount, user: str) -> Spec:
        (web,) = shop(mount).services
        return Spec("shop", (replace(web, user=user), replace(web, name="worker")))

    cluster = cluster_of(2, 1)
    deploy(cluster, both(replace(HOST_MOUNT, source="/srv/shop/data"), ""))
    home(cluster).files.own["/srv/shop/data"] = "tree:rows"
    answer = deploy(cluster, both(beside("tree:1", project="/srv/shop"), "1"))
    assert not {"host_paths", "seeds_needless"} & answer.keys()
    assert "each host keeps using its own ./data" in str(answer["notes"])
    assert "differs from your copy" not in str(answer["warnings"])
    assert on_disks(cluster) == [{"/srv/shop/data": "tree:rows"}]


@pytest.mark.long
def test_a_deploy_warns_once_when_an_upload_replaces_a_read_only_host_path() -> None:
    cluster = cluster_with_data(*["tree:certificates"] * 4)
    deploy(cluster, app(1, mounts=(replace(HOST_MOUNT, read_only=True),)))
    mounts = (replace(beside("tree:1"), read_only=True),)
    warnings = [str(deploy(cluster, app(1, mounts=mounts, user=user))["warnings"]) for user in ("", "1", "2")]
    assert ["web now reads your uploaded ./data" in text for text in warnings] == [False, True, False]
