"""A missing absolute directory is created for the deploy that introduces it, and never afterwards."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.volumes.path_search import HIDDEN
from gary.spec import Constraint, Mode, Mount, MountType, NewDirectory, Partition, Spec, to_json
from gary.spec.host_data import EMPTY
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, is_whole

PATH = "/srv/notes"
MOUNT = Mount(MountType.BIND, PATH, "/data")


def shop(*mounts: Mount, replicas: int = 1, **more: Any) -> Spec:
    """Return the spec that ``gary deploy`` sends for mounts in the short syntax."""
    spec = app(replicas, **{"mounts": mounts, "partition": Partition.HOLD, **more})
    return replace(spec, new_directories=tuple(NewDirectory(mount.source) for mount in mounts))


def deploy(cluster: Cluster, spec: Spec, **flags: bool) -> str:
    """Deploy ``spec`` and return the notes and warnings."""
    answer = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec), **flags})
    cluster.run(8.0)
    return "\n".join([*answer["notes"], *answer["warnings"]])


def hosts_with_path(cluster: Cluster, path: str = PATH) -> list[Host]:
    return [host for host in cluster.hosts if path in host.files.own]


def lose_directories(cluster: Cluster) -> None:
    """Delete the directories and crash the containers, as if a disk had been unmounted."""
    for host in cluster.live():
        host.files.own.clear()
        for container in host.engine.present(cluster.clock.now):
            host.engine.crash(container.id, cluster.clock.now)
    cluster.run(20.0)


def test_the_directory_is_created_where_replicas_start_and_a_dry_run_only_reports_it() -> None:
    cluster, spec = cluster_of(3, 1), shop(MOUNT, replicas=2, replicas_per_node_max=1)
    output = deploy(cluster, spec, dry_run=True)
    assert f"{PATH} does not exist on any host: Gary will create an empty directory" in output
    assert f"its data will be on that host ({PATH})" in output
    assert not hosts_with_path(cluster)
    assert deploy(cluster, spec) == output
    assert {host.name for host in hosts_with_path(cluster)} == {
        name for names in cluster.running().values() for name in names
    }
    assert len(hosts_with_path(cluster)) == 2
    again = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec)})
    assert (again["generation"], [change["action"] for change in again["changes"]]) == (1, ["keep"])
    assert "and will be used as is" in deploy(cluster, spec, dry_run=True)

    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 3}})
    cluster.run(8.0)
    assert len(hosts_with_path(cluster)) == 2


@pytest.mark.long
@pytest.mark.parametrize("kind", [{}, {"mode": Mode.GLOBAL}, {"partition": Partition.HEAL}])
def test_a_directory_that_has_been_used_is_never_created_again(kind: dict[str, Any]) -> None:
    cluster, spec = cluster_of(3, 1), shop(MOUNT, **kind)
    deploy(cluster, spec)
    assert len(hosts_with_path(cluster)) == (3 if "mode" in kind else 1)
    lose_directories(cluster)
    assert not hosts_with_path(cluster)
    planned = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec), "dry_run": True})
    assert "an earlier deploy mounted the path" in planned["notes"][0]
    cluster.answer(cluster.hosts[0], "restart", {"app": "shop"})
    cluster.run(8.0)
    deploy(cluster, shop(MOUNT, image="other", **kind))
    assert not hosts_with_path(cluster)


@pytest.mark.long
def test_the_directory_is_not_created_again_after_a_release_or_a_removal() -> None:
    cluster = cluster_of(3, 1)
    deploy(cluster, shop(MOUNT))
    (home,) = hosts_with_path(cluster)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.answer(home, "release", {"app": "shop", "slot": "web/1", "to": other.name})
    cluster.run(20.0)
    assert hosts_with_path(cluster) == [home]
    home.files.own.clear()
    cluster.answer(home, "remove", {"app": "shop"})
    cluster.run(20.0)
    assert "an earlier deploy mounted the path" in deploy(cluster, shop(MOUNT))
    assert not hosts_with_path(cluster)


@pytest.mark.long
def test_a_global_service_does_not_create_the_directory_on_a_host_that_joins_later() -> None:
    cluster = cluster_of(2, 1)
    deploy(cluster, shop(MOUNT, mode=Mode.GLOBAL))
    late = cluster.add()
    cluster.start(late)
    cluster.join(late, cluster.hosts[0])
    assert cluster.run_until(lambda: len(cluster.running()) == 3, 60.0)
    assert hosts_with_path(cluster) == cluster.hosts[:2]


@pytest.mark.long
@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (shop(MOUNT, same_everywhere=(PATH,)), "the path is listed under same_everywhere"),
        (replace(shop(MOUNT), new_directories=()), "Compose would not create it either"),
        (replace(shop(MOUNT, same_everywhere=(PATH,)), new_directories=(NewDirectory(PATH, True),)), "same_everywhere"),
        (shop(replace(MOUNT, source="/run/docker.sock")), "a system path that the host must provide"),
        (shop(replace(MOUNT, source="/etc/timezone", read_only=True)), "a system path that the host must provide"),
    ],
)
def test_a_deploy_explains_why_it_does_not_create_the_directory(spec: Spec, reason: str) -> None:
    cluster = cluster_of(2, 1)
    assert reason in deploy(cluster, spec)
    assert not any(host.files.own for host in cluster.hosts)


@pytest.mark.long
@pytest.mark.parametrize(
    ("content_hash", "reason"), [("tree:rows", "may contain data"), (HIDDEN, "cannot check the path")]
)
def test_only_a_host_that_may_run_the_service_prevents_the_creation(content_hash: str, reason: str) -> None:
    cluster = cluster_of(3, 1)
    other = cluster.hosts[2]
    other.files.own[PATH] = content_hash
    assert reason in deploy(cluster, shop(MOUNT), dry_run=True)
    deploy(cluster, shop(MOUNT, constraints=(Constraint("node.hostname", False, other.name),)))
    assert len(hosts_with_path(cluster)) == 2


@pytest.mark.long
def test_the_directory_is_not_created_until_a_deploy_reaches_every_host() -> None:
    cluster = cluster_of(3, 1)
    down, spec = cluster.hosts[2], shop(MOUNT, image="missing")
    for host in cluster.hosts:  # The virtual engine would start it without the path.
        host.engine.lose_image("missing")
    cluster.kill(down)
    cluster.run(20.0)
    assert f"{down.name} is unreachable, and may have data at that path" in deploy(cluster, spec)
    assert not hosts_with_path(cluster)
    cluster.start(down)
    assert cluster.run_until(cluster.sees_all, 30.0)
    assert "Gary will create an empty directory" in deploy(cluster, shop(MOUNT))
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0], "shop"), 60.0)
    assert len(hosts_with_path(cluster)) == 1


def test_a_host_that_loses_power_right_after_the_deploy_creates_the_directory_when_it_returns() -> None:
    cluster = cluster_of(2, 1)
    entry_host, host = cluster.hosts
    spec = shop(MOUNT, constraints=(Constraint("node.hostname", True, host.name),))
    cluster.post(entry_host, "deploy", {"spec": to_json(spec)})
    assert cluster.run_until(lambda: bool(host.agent and host.agent.deployments), 5.0, 0.0001)
    cluster.kill(host)
    assert not hosts_with_path(cluster)
    cluster.start(host)
    assert cluster.run_until(lambda: bool(cluster.running()), 60.0)
    assert host.files.own == {PATH: EMPTY}


@pytest.mark.long
def test_a_stateful_service_gets_an_additional_directory_but_not_one_inside_a_lost_directory() -> None:
    cluster = cluster_of(2, 1)
    deploy(cluster, shop(MOUNT))
    more, inner = Mount(MountType.BIND, "/srv/more", "/more"), Mount(MountType.BIND, f"{PATH}/inner", "/inner")
    deploy(cluster, shop(MOUNT, more))
    assert hosts_with_path(cluster, more.source) == hosts_with_path(cluster)
    lose_directories(cluster)
    deploy(cluster, shop(inner))
    assert not any(host.files.own for host in cluster.hosts)


@pytest.mark.long
def test_a_reader_and_a_writer_share_one_directory() -> None:
    cluster, spec = cluster_of(3, 1), shop(MOUNT)
    reader = replace(spec.services[0], name="reader", mounts=(replace(MOUNT, read_only=True),))
    assert "no service writes to the directory" in deploy(cluster, replace(spec, services=(reader,)), dry_run=True)
    assert "no service writes to the directory" not in deploy(cluster, replace(spec, services=(reader, *spec.services)))
    (home,) = hosts_with_path(cluster)
    assert cluster.running() == {"reader/1": [home.name], "web/1": [home.name]}


def test_a_read_only_path_may_be_an_empty_upload_only_if_no_host_has_it() -> None:
    cluster, mount = cluster_of(3, 1), Mount(MountType.BIND, PATH, "/certs", read_only=True)

    def absent() -> Any:
        arguments = {"spec": to_json(shop(mount)), "dry_run": True}
        return cluster.answer(cluster.hosts[0], "deploy", arguments).get("absent_paths")

    assert absent() == [PATH]
    cluster.hosts[1].files.own[PATH] = "tree:certificates"
    assert absent() is None
