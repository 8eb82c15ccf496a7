"""Tests that the edits of a writable relative bind mount arrive, unless a service has written to it."""

from __future__ import annotations

import io
from dataclasses import replace
from typing import Any

import pytest

from gary.core.deployments.volumes.initial_contents import edited_sources, with_versions
from gary.spec import Constraint, Dependency, Mount, Payload, Service, Spec, fingerprint, to_json
from gary.spec.host_data import EMPTY
from gary.spec.upload_modes import hash_modes
from simulations.cluster import Cluster
from tests.simulations.replication.test_data_coverage import Shop, compose
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import is_whole
from tests.simulations.volumes.test_initial_contents import (
    DATA,
    beside,
    cluster_with_data,
    containers,
    deploy,
    home,
    on_disks,
    shop,
)

pytestmark = pytest.mark.long
both_kinds = pytest.mark.parametrize("kind", ["file:", "tree:"])


def causes(cluster: Cluster, imprint: str) -> list[str]:
    answer: Any = cluster.answer(cluster.hosts[0], "left_edits", {"app": "shop", "path": "data", "imprint": imprint})
    return [row["cause"] for row in answer["hosts"]]


def run(cluster: Cluster, operation: str, **arguments: object) -> None:
    cluster.answer(cluster.hosts[0], operation, {"app": "shop", **arguments})
    cluster.run(5.0)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0, 0.5)


@both_kinds
def test_a_path_follows_the_users_copy_until_the_service_writes_to_it(kind: str) -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside(f"{kind}1")))
    for version in (f"{kind}2", f"{kind}1"):
        before = containers(cluster)
        assert deploy(cluster, shop(beside(version)))["updated_mounts"] == ["data"]
        assert (on_disks(cluster), causes(cluster, version)) == ([{DATA: version}], [])
        assert before.isdisjoint(containers(cluster))
    home(cluster).files.own[DATA] = f"{kind}written"
    answer = deploy(cluster, shop(beside(f"{kind}3")))
    assert (answer["generation"], answer["kept_mounts"], answer["seeds_needless"]) == (3, ["data"], ["data"])
    assert (on_disks(cluster), causes(cluster, f"{kind}3")) == ([{DATA: f"{kind}written"}], ["written"])


def test_code_gets_edits_and_rollbacks_after_a_write() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(mount := beside("tree:1")))
    before, home(cluster).files.own[DATA] = containers(cluster), "tree:written"
    assert deploy(cluster, shop(mount, code=(mount.target,)))["generation"] == 2
    assert containers(cluster) == before
    assert deploy(cluster, shop(beside("tree:2"), code=(mount.target,)))["updated_mounts"] == ["data"]
    assert (on_disks(cluster), before & containers(cluster)) == ([{DATA: "tree:2"}], set())
    home(cluster).files.own[DATA] = "tree:written"
    run(cluster, "rollback")
    assert on_disks(cluster) == [{DATA: "tree:1"}]


def with_modes(version: str, modes: str) -> Mount:
    return replace(beside(version), payload=Payload.of(modes.encode()), modes=hash_modes({".": f" {modes}"}))


def is_edited_at_start(cluster: Cluster) -> bool:
    agent = home(cluster).agent
    (state,) = (each.state for each in agent.deployments.values() if each.name == "shop")
    return bool(edited_sources(with_versions(state, agent.here.node, state.services["web"])))


@both_kinds
def test_a_change_of_modes_is_an_edit_until_the_service_writes(kind: str) -> None:
    cluster = cluster_with_data()
    for _ in range(2):
        assert deploy(cluster, shop(with_modes(f"{kind}1", "a")))["generation"] == 1
    before, was_edited = containers(cluster), is_edited_at_start(cluster)
    assert deploy(cluster, shop(with_modes(f"{kind}1", "b")))["updated_mounts"] == ["data"]
    assert (before & containers(cluster), was_edited, is_edited_at_start(cluster)) == (set(), False, True)
    run(cluster, "rollback")
    assert is_edited_at_start(cluster)
    home(cluster).files.own[DATA] = f"{kind}written"
    answer = deploy(cluster, shop(with_modes(f"{kind}1", "c")))
    assert (answer["generation"], answer["kept_mounts"]) == (3, ["data"])


def test_an_upload_without_a_hash_of_modes_is_replaced_only_if_its_modes_differ() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(replace(with_modes("tree:1", "755"), modes="")))
    emptied = replace(with_modes(EMPTY, "700"), source="/srv/other/data")
    mounts = with_modes("tree:1", "755"), emptied, with_modes("tree:1", "777")
    assert [deploy(cluster, shop(mount))["generation"] for mount in mounts] == [1, 1, 2]


def test_a_rollback_says_that_the_hosts_own_checkout_stays_and_no_deploy_changes_its_modes() -> None:
    cluster = cluster_with_data()
    for version in ("file:1", "file:2"):
        cluster.hosts[0].files.own[DATA] = version
        deploy(cluster, shop(with_modes(version, "a")))
    assert deploy(cluster, shop(with_modes("file:2", "b")), at=2)["generation"] == 2
    answer = cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    assert (answer["generation"], [row["cause"] for row in answer["left_edits"]]) == (2, ["checkout"])


def test_a_directory_gets_its_first_files_and_loses_its_last() -> None:
    cluster = cluster_with_data()
    for version in ("", "tree:1", EMPTY):
        deploy(cluster, shop(beside(version)))
        assert on_disks(cluster) == [{DATA: version or EMPTY}]


def test_a_write_between_the_plan_and_the_start_is_kept() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1")))
    host = home(cluster)
    cluster.answer(cluster.hosts[0], "stop", {"app": "shop"})
    cluster.run(10.0)
    deploy(cluster, shop(beside("tree:2"), replicas=0))
    assert causes(cluster, "tree:2") == ["not_restarted"]
    host.files.own[DATA] = "tree:written"
    deploy(cluster, shop(beside("tree:2")))
    assert on_disks(cluster) == [{DATA: "tree:written"}]


def test_each_replicas_host_decides_for_itself() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1"), replicas=2))
    home(cluster, "web/1").files.own[DATA] = "tree:written"
    answer = deploy(cluster, shop(beside("tree:2"), replicas=2))
    assert answer["kept_mounts"] == answer["updated_mounts"] == ["data"]
    assert [home(cluster, slot).files.own[DATA] for slot in ("web/1", "web/2")] == ["tree:written", "tree:2"]


def test_a_reader_of_a_part_that_starts_before_the_writer_gets_the_newest_files() -> None:
    def spec(version: str) -> Spec:
        reader = Service("reader", image="img", mounts=(replace(beside("", "data/conf"), read_only=True),))
        return Spec("shop", (reader, *shop(beside(version), depends_on=(Dependency("reader"),)).services))

    cluster = cluster_with_data()
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec("tree:1"))})
    assert cluster.run_until(lambda: "reader/1" in cluster.running(), 30.0, 0.05)
    assert (on_disks(cluster), list(cluster.running())) == ([{DATA: "tree:1"}], ["reader/1"])
    deploy(cluster, spec("tree:1"))
    host, before = home(cluster), containers(cluster)
    cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(spec("tree:2"))})
    assert cluster.run_until(lambda: host.files.own[DATA] == "tree:2", 30.0, 0.05)
    assert [each.labels.slot for each in host.engine.present(cluster.clock.now) if (host.name, each.id) in before] == [
        "web/1"
    ]
    deploy(cluster, spec("tree:2"))
    assert before.isdisjoint(containers(cluster))


@both_kinds
def test_a_rollback_undoes_an_edit_unless_the_service_has_written_since(kind: str) -> None:
    cluster = cluster_with_data()
    for version in ("1", "2"):
        deploy(cluster, shop(beside(kind + version)))
    run(cluster, "rollback")
    assert on_disks(cluster) == [{DATA: f"{kind}1"}]
    deploy(cluster, shop(beside(f"{kind}2")))
    assert on_disks(cluster) == [{DATA: f"{kind}2"}]
    home(cluster).files.own[DATA] = f"{kind}written"
    before = containers(cluster)
    for options in (["--dry-run"], []):
        code, output = run_gary(cluster, cluster.hosts[0], "rollback", "shop", *options, errors=(said := io.StringIO()))
        assert (code, output.splitlines()[0]) == (0, "shop: nothing to change")
        assert f"changes to ./data stay behind, because it has been written on {home(cluster).name}" in said.getvalue()
    assert (on_disks(cluster), containers(cluster)) == ([{DATA: f"{kind}written"}], before)


def test_a_rollback_changes_the_rest_and_restarts_no_reader_of_a_written_path() -> None:
    def spec(version: str) -> Spec:
        reader = Service("reader", image="img", mounts=(replace(beside("", "data/conf"), read_only=True),))
        return Spec("shop", (reader, *shop(beside(f"tree:{version}"), environment=(("V", version),)).services))

    cluster = cluster_with_data()
    for version in ("1", "2"):
        deploy(cluster, spec(version))
    home(cluster).files.own[DATA] = "tree:written"
    answer: Any = cluster.answer(cluster.hosts[0], "rollback", {"app": "shop"})
    (change,) = (row for row in answer["changes"] if row["action"] != "keep")
    assert (change["service"], "files" in change["detail"], answer["kept_mounts"]) == ("web", False, ["data"])


def test_a_rollback_to_the_same_files_changes_nothing_and_one_host_may_take_what_another_keeps() -> None:
    cluster = cluster_with_data()
    for version in ("tree:1", "tree:2", "tree:1"):
        deploy(cluster, shop(beside(version), replicas=2))
    assert cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "generation": 1})["generation"] == 3
    home(cluster, "web/1").files.own[DATA] = "tree:written"
    answer: Any = cluster.answer(cluster.hosts[0], "rollback", {"app": "shop", "generation": 2})
    assert [row["slot"] for row in answer["left_edits"]] == ["web/1"]
    assert cluster.run_until(lambda: {DATA: "tree:2"} in on_disks(cluster), 60.0, 0.5)


def test_an_edit_arrives_after_a_move_and_a_release_starts_with_it() -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1")))
    first = home(cluster)
    second, third, _ = (host for host in cluster.hosts if host is not first)
    run(cluster, "move", slot="web/1", to=second.name)
    deploy(cluster, shop(beside("tree:2")))
    assert (first.files.own[DATA], second.files.own[DATA]) == ("tree:1", "tree:2")
    for host in (third, first):
        run(cluster, "release", slot="web/1", to=host.name)
        assert (home(cluster), host.files.own[DATA]) == (host, "tree:2")


def test_an_edit_waits_for_a_host_that_is_down() -> None:
    cluster = cluster_with_data()
    elsewhere = (Constraint("node.hostname", True, cluster.hosts[2].name),)
    deploy(cluster, shop(beside("tree:1"), constraints=elsewhere))
    cluster.kill(host := home(cluster))
    cluster.run(20.0)
    spec = to_json(shop(beside("tree:2"), constraints=elsewhere))
    answer = cluster.answer(cluster.hosts[0], "deploy", {"spec": spec})
    assert f"on {host.name} it is used only if" in str(answer["notes"])
    cluster.start(host)
    assert cluster.run_until(lambda: host.files.own[DATA] == "tree:2", 60.0, 1.0)


def test_an_edit_of_the_hosts_own_checkout_changes_nothing_and_no_other_checkout_overwrites_it() -> None:
    cluster = cluster_with_data("tree:1")
    deploy(cluster, shop(beside("tree:1")))
    assert deploy(cluster, shop(beside("tree:other", project="/srv/other")), at=3)["generation"] == 1
    assert (on_disks(cluster), causes(cluster, "tree:other")) == ([{DATA: "tree:1"}], ["checkout"])
    cluster.hosts[0].files.own[DATA] = "tree:2"
    answer = deploy(cluster, shop(beside("tree:2")))
    assert (answer["generation"], answer["notes"], answer["seeds_needless"]) == (1, [], ["data"])


@both_kinds
def test_an_edit_of_one_hosts_checkout_reaches_the_other_hosts(kind: str) -> None:
    cluster = cluster_with_data()
    for version in ("1", "2", "3"):
        cluster.hosts[0].files.own[DATA] = kind + version
        deploy(cluster, shop(beside(kind + version), replicas=2))
    assert on_disks(cluster) == [{DATA: f"{kind}3"}] * 2


@pytest.mark.parametrize(("left", "expected"), [("tree:1", "tree:2"), ("tree:written", "tree:written")])
def test_an_edit_arrives_in_the_unwritten_directory_of_a_removed_application(left: str, expected: str) -> None:
    cluster = cluster_with_data()
    deploy(cluster, shop(beside("tree:1")))
    home(cluster).files.own[DATA] = left
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    refusal = cluster.deploy(cluster.hosts[0], shop(edited := beside("tree:2")), dry_run=True).error
    assert ("would stay behind" in str(refusal)) is (left == expected)
    assert cluster.deploy(cluster.hosts[0], shop(beside("tree:1")), dry_run=True).error is None
    deploy(cluster, shop(edited, include_data=(edited.target,) if refusal else ()))
    assert on_disks(cluster) == [{DATA: expected}]


def test_a_replicated_directory_gets_edits_also_after_a_failover_until_it_is_written() -> None:
    def edited(version: str, image: str = "web") -> Spec:
        spec = compose(web={"image": image, "volumes": ["./site:/site"]})
        (web,) = spec.services
        mount = replace(web.mounts[0], imprint=version, payload=Payload.of(version.encode()))
        return replace(spec, services=(replace(web, mounts=(mount,)),))

    def live() -> dict[str, str]:
        host = it.host_of("web")
        (id,) = (id for id, each in host.agent.deployments.items() if each.name == "shop")
        (store,) = host.agent.here.replicator.live_stores(id)
        return host.data.live(store).imprints

    def web() -> Service:
        (state,) = (each.state for each in it.host_of("web").agent.deployments.values() if each.name == "shop")
        return state.services["web"]

    it = Shop()
    for version in ("tree:1", "tree:2"):
        it.up(edited(version))
    it.lose_host_of("web")
    assert list(live().values()) == ["tree:2"]
    earlier = fingerprint(web())
    it.up(edited("tree:3", "web2"))
    assert list(live().values()) == ["tree:3"]
    live().update(dict.fromkeys(live(), "tree:written"))
    before, answer = web(), it.up(edited("tree:4", "web2"))
    assert (web(), answer["kept_mounts"]) == (before, ["site"])
    # The snapshot from before the update names the earlier version, so a restore needs exactly that one.
    it.ask("rollback")
    assert it.cluster.run_until(lambda: it.becomes_whole() and fingerprint(web()) == earlier, 30.0, 1.0)
