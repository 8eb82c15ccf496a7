"""What a service writes beside its Compose file goes along once, and what hosts have already wins."""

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
OF_THE_HOST = Mount(MountType.BIND, DATA, "/data")


def beside(imprint: str, path: str = "data", project: str = "/etc/shop") -> Mount:
    payload = None if imprint in ("", UNKNOWN) else Payload.of(imprint.encode())
    return Mount(MountType.BIND, f"{project}/{path}", f"/{path}", beside=path, payload=payload, imprint=imprint)


def shop(*mounts: Mount, replicas: int = 1, **more: Any) -> Spec:
    return app(replicas, mounts=mounts, partition=Partition.HOLD, **more)


def having(*imprints: str) -> Cluster:
    """Four hosts, of which the first ones have these at ``DATA``. Commands are typed on the very first."""
    cluster = cluster_of(4, 1)
    for host, imprint in zip(cluster.hosts, imprints, strict=False):
        if imprint:
            host.files.own[DATA] = imprint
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
    return {(host.name, one.id) for host in cluster.hosts for one in host.engine.present(cluster.clock.now)}


def test_a_directory_goes_along_once_whatever_changes_in_whichever_checkout() -> None:
    cluster = having()
    assert "./data will be uploaded once (1 KiB)" in deploy(cluster, shop(beside("tree:1")))["notes"][0]
    for later in (beside("tree:2"), beside(UNKNOWN), beside("", project="/srv/other")):
        answer = deploy(cluster, shop(later))
        assert (answer["generation"], answer["seeds_needless"]) == (1, ["data"])
    assert on_disks(cluster) == [{DATA: "tree:1"}]


@pytest.mark.parametrize(
    ("imprints", "winner"),
    [
        (("tree:1", EMPTY, "tree:rows", "tree:1"), 2),
        (("tree:1", UNKNOWN), 1),
        (("tree:1", EMPTY, "", "tree:1"), 3),
        (("tree:1", EMPTY), 0),
    ],
)
def test_the_host_that_has_most_at_the_path_is_the_home(imprints: tuple[str, ...], winner: int) -> None:
    cluster = having(*imprints)
    answer = deploy(cluster, shop(beside("tree:1")))
    assert home(cluster) is cluster.hosts[winner]
    assert home(cluster).files.own == {DATA: imprints[winner]}
    assert f"./data already exists on {home(cluster).name}" in answer["notes"][0]


def test_a_directory_is_seeded_before_another_service_makes_a_path_in_it() -> None:
    cluster = having()
    spec = shop(beside("tree:all"), depends_on=(Dependency("db"),))
    first = replace(spec.services[0], name="db", mounts=(beside("tree:part", "data/db"),), depends_on=())
    deploy(cluster, replace(spec, services=(first, *spec.services)))
    assert list(home(cluster).files.own.values()) == ["tree:all", "tree:part"]


def test_the_user_s_own_copy_does_not_draw_all_replicas() -> None:
    cluster = having("file:1")
    deploy(cluster, shop(beside("file:1"), replicas=4))
    assert on_disks(cluster) == [{DATA: "file:1"}] * 4


def test_hosts_that_may_not_run_it_or_are_away_are_named() -> None:
    cluster = having("", "tree:rows")
    _, barred, away, _ = cluster.hosts
    cluster.kill(away)
    cluster.run(20.0)
    spec = shop(beside("tree:1"), constraints=(Constraint(attribute="node.hostname", equal=False, value=barred.name),))
    warnings = "\n".join(deploy(cluster, spec)["warnings"])
    assert f"./data has different contents on {barred.name}" in warnings
    assert f"cannot check for existing data at ./data on {away.name} (unreachable)" in warnings


def test_what_cannot_go_along_has_to_be_where_each_replica_runs() -> None:
    cluster = having(UNKNOWN)
    assert "cannot upload ./data: it is too large" in str(
        cluster.deploy(cluster.hosts[0], shop(beside(UNKNOWN), replicas=2)).error
    )
    deploy(cluster, shop(beside(UNKNOWN)))
    assert home(cluster) is cluster.hosts[0]


def test_vanished_data_are_seeded_again_only_after_a_release() -> None:
    cluster = having()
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


@pytest.mark.parametrize("project", ["/etc/shop", "/srv/other"])
def test_who_removes_and_deploys_again_finds_the_data(project: str) -> None:
    cluster = having("", "tree:rows")
    deploy(cluster, shop(beside("tree:1")))
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    cluster.hosts[3].files.own[f"{project}/data"] = "tree:2"
    assert (
        f"an earlier deployment with this name left at {DATA}"
        in deploy(cluster, shop(beside("tree:2", project=project)), at=3)["notes"][0]
    )
    assert home(cluster).files.own == {DATA: "tree:rows"}


def test_a_path_that_an_update_adds_is_seeded_at_the_home() -> None:
    cluster = having()
    deploy(cluster, shop(beside("tree:1")))
    deploy(cluster, shop(beside("tree:1"), beside("", "logs")))
    assert on_disks(cluster) == [{DATA: "tree:1", "/etc/shop/logs": EMPTY}]


def test_who_reads_a_part_of_what_another_writes_runs_beside_it() -> None:
    cluster, spec = having(), shop(beside("tree:1"))
    reader = Service("backup", image="img", mounts=(replace(beside("", "data/dumps"), read_only=True),))
    deploy(cluster, replace(spec, services=(reader, *spec.services)))
    assert home(cluster, "backup/1") is home(cluster)


def test_a_file_follows_the_user_s_copy_until_the_service_changes_it() -> None:
    cluster = having()
    deploy(cluster, shop(beside("file:1")))
    for version in ("file:2", "file:1"):
        before = containers(cluster)
        deploy(cluster, shop(beside(version)))
        assert on_disks(cluster) == [{DATA: version}]
        assert before.isdisjoint(containers(cluster))
    home(cluster).files.own[DATA] = "file:written"
    for version in ("file:1", "file:3"):
        answer = deploy(cluster, shop(beside(version)))
        assert answer["generation"] == 3
        assert ("was changed both locally and on" in str(answer["warnings"])) is (version == "file:3")
    assert on_disks(cluster) == [{DATA: "file:written"}]


@pytest.mark.parametrize("read_only", [False, True])
def test_what_was_deployed_as_a_path_of_the_hosts_stays_so_until_its_service_changes(read_only: bool) -> None:
    cluster = having(*["tree:rows"] * 4)
    deploy(cluster, app(2, mounts=(replace(OF_THE_HOST, read_only=read_only),)))
    mounts, partition = (replace(beside("tree:1"), read_only=read_only),), Partition("heal" if read_only else "hold")
    places = cluster.running()
    answer = deploy(cluster, app(2, mounts=mounts, partition=partition))
    assert (answer["generation"], answer["host_paths"]) == (1, ["data"])
    assert "host_paths" not in deploy(cluster, app(2, mounts=mounts, partition=partition, user="1"))
    assert cluster.running() == places
    assert on_disks(cluster) == [{DATA: "tree:rows"}] * 4


@pytest.mark.parametrize("versions", [("file:rows",), ("file:empty", "file:rows")])
def test_another_checkout_does_not_replace_a_file_that_was_deployed_on_its_home(versions: tuple[str, ...]) -> None:
    cluster = having()
    for version in versions:
        cluster.hosts[0].files.own[DATA] = version
        deploy(cluster, shop(beside(version)))
    answer = deploy(cluster, shop(beside("file:empty", project="/srv/other")), at=3)
    assert on_disks(cluster) == [{DATA: "file:rows"}]
    assert "the service's version is kept" in str(answer["warnings"])
    cluster.hosts[0].files.own[DATA] = "file:copied"
    for version in ("file:copied", "file:next"):
        deploy(cluster, shop(beside(version, project="/srv/other")), at=3)
    assert on_disks(cluster) == [{DATA: "file:next"}]


def test_a_file_that_is_edited_on_one_home_reaches_the_others() -> None:
    cluster = having()
    for version in ("file:1", "file:2", "file:3"):
        cluster.hosts[0].files.own[DATA] = version
        deploy(cluster, shop(beside(version), replicas=2))
    assert on_disks(cluster) == [{DATA: "file:3"}] * 2


@pytest.mark.parametrize(("mine", "is_warned"), [("tree:new", True), ("tree:old", False), ("", False)])
def test_who_has_other_contents_than_the_host_that_wins_is_warned(mine: str, is_warned: bool) -> None:
    answer = deploy(having(mine, "tree:old"), shop(beside(mine)))
    assert ("./data on n1 differs from your copy" in str(answer["warnings"])) is is_warned


def test_a_path_of_the_hosts_is_to_be_packed_once_one_of_its_two_services_changes() -> None:
    def both(mount: Mount, user: str) -> Spec:
        (web,) = shop(mount).services
        return Spec("shop", (replace(web, user=user), replace(web, name="worker")))

    cluster = cluster_of(2, 1)
    deploy(cluster, both(replace(OF_THE_HOST, source="/srv/shop/data"), ""))
    home(cluster).files.own["/srv/shop/data"] = "tree:rows"
    answer = deploy(cluster, both(beside("tree:1", project="/srv/shop"), "1"))
    assert not {"host_paths", "seeds_needless"} & answer.keys()
    assert "each host keeps using its own ./data" in str(answer["notes"])
    assert "differs from your copy" not in str(answer["warnings"])
    assert on_disks(cluster) == [{"/srv/shop/data": "tree:rows"}]


def test_who_brings_a_copy_of_what_a_service_has_read_from_its_host_is_warned_once() -> None:
    cluster = having(*["tree:certificates"] * 4)
    deploy(cluster, app(1, mounts=(replace(OF_THE_HOST, read_only=True),)))
    mounts = (replace(beside("tree:1"), read_only=True),)
    said = [str(deploy(cluster, app(1, mounts=mounts, user=user))["warnings"]) for user in ("", "1", "2")]
    assert ["web now reads your uploaded ./data" in one for one in said] == [False, True, False]
