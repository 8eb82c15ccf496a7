"""Tests for tags that move under a service with data, and for deploys that keep an image."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import pytest

from gary.core.client.local_artifacts import RunningImage, TagsMoved
from gary.core.deployments.volumes.anonymous_volumes import SETTLE_S
from gary.model.errors import CommandError
from gary.spec import Mount, MountType, Origin, Pin, PullPolicy, Service, Spec
from gary.spec.caches import as_cache
from simulations.cluster import Cluster
from simulations.content.images import LOGIN, make_image
from tests.simulations.images.test_content import on
from tests.simulations.images.test_resolving import BUILT, deploy, members, outsider, pushed
from tests.simulations.support import app, cluster_of, runs, settled

DATA = Mount(MountType.VOLUME, "data", "/data")


def shop(edit: str = "", **db: Any) -> Spec:
    """Return an application with ``db`` on the tag ``img``, and ``web`` with an ``edit``."""
    web = Service("web", image="web", environment=(("EDIT", edit),))
    return Spec("shop", (Service("db", **{"image": "img", "mounts": (DATA,), **db}), web), 2)


def with_moved_tag(spec: Spec, origin: Origin = Origin.PUBLIC, count: int = 2) -> tuple[Cluster, Pin, Pin]:
    cluster = cluster_of(count, 1)
    cluster.registry.push("web", make_image("web", Origin.PUBLIC))
    old = pushed(cluster, origin)
    assert "moved_tags" not in deploy(cluster, cluster.hosts[0], spec, logins={"img": LOGIN})
    return cluster, old, pushed(cluster, origin, version=2)


def actions(answer: Any) -> dict[str, str]:
    return {change["service"]: change["action"] for change in answer["changes"]}


def images_running(cluster: Cluster) -> list[str]:
    running = cluster.started()
    return [id for host in cluster.hosts for container, id in host.content_store.runs.items() if container in running]


@pytest.mark.parametrize("dry_run", [True, False])
def test_a_moved_tag_of_a_service_with_data_is_reported_and_followed(dry_run: bool) -> None:
    cluster, old, new = with_moved_tag(shop())
    answer = deploy(cluster, cluster.hosts[0], shop("1"), dry_run=dry_run)
    moved = {"service": "db", "image": "img", "from": old.identity, "to": new.identity, "pull_policy_keeps": True}
    assert answer["moved_tags"] == [{**moved, "from_digest": old.digest}]
    assert (old if dry_run else new).variants[0].id in images_running(cluster)


@pytest.mark.long
@pytest.mark.parametrize(
    ("db", "is_reported"),
    [
        ({"mounts": ()}, False),
        ({"mounts": (replace(DATA, read_only=True),)}, False),
        ({"mounts": (Mount(MountType.BIND, "/var/run/docker.sock", "/var/run/docker.sock"),)}, False),
        ({"mounts": (replace(DATA, source=""),)}, True),
        ({"same_everywhere": ("data",)}, True),
        ({"replicas": 0}, True),
    ],
)
def test_only_a_service_that_writes_data_is_reported(db: dict[str, Any], is_reported: bool) -> None:
    cluster, _, _ = with_moved_tag(shop(**db))
    assert ("moved_tags" in deploy(cluster, cluster.hosts[0], shop(**db), dry_run=True)) is is_reported


@pytest.mark.long
@pytest.mark.parametrize(
    ("case", "is_reported"),
    [("written", True), ("stopped", True), ("scaled to 0", True), ("unwritten", False), ("cache", False)],
)
def test_the_volume_of_an_image_is_data_too(case: str, is_reported: bool) -> None:
    cluster, db = cluster_of(2, 1), Service("db", image="img")
    cluster.registry.volumes["img"] = ("/db",)
    cluster.registry.not_writing.update(["img"] if case == "unwritten" else [])
    first, spec = cluster.hosts[0], Spec("shop", (as_cache(db) if case == "cache" else db,), 2)
    pushed(cluster, Origin.PUBLIC)
    deploy(cluster, first, spec)
    cluster.run(2 * SETTLE_S)
    if case == "stopped":
        cluster.answer(first, "stop", {"app": "shop"})
    if case == "scaled to 0":
        cluster.answer(first, "scale", {"app": "shop", "services": {"db": 0}})
    cluster.run(30.0)
    pushed(cluster, Origin.PUBLIC, version=2)
    assert ("moved_tags" in deploy(cluster, first, spec, dry_run=True)) is is_reported


@pytest.mark.long
def test_an_edit_of_the_service_does_not_hide_its_moved_tag_but_a_new_name_or_a_build_is_no_moved_tag() -> None:
    cluster, _, new = with_moved_tag(shop())
    cluster.registry.push("img:2", new)
    assert "moved_tags" in deploy(cluster, cluster.hosts[0], shop(user="db"), dry_run=True)
    assert "moved_tags" not in deploy(cluster, cluster.hosts[0], shop(image="img:2"), dry_run=True)
    assert "moved_tags" not in deploy(cluster, cluster.hosts[0], shop(), dry_run=True, **BUILT)


@pytest.mark.long
@pytest.mark.parametrize("origin", [Origin.PUBLIC, Origin.PRIVATE])
def test_an_unconfirmed_image_changes_nothing_and_can_be_kept_while_the_rest_is_deployed(origin: Origin) -> None:
    cluster, old, _ = with_moved_tag(shop(), origin, count=4)
    before, login = cluster.started(), {"img": LOGIN}
    with pytest.raises(TagsMoved):
        deploy(cluster, outsider(cluster), shop("1"), logins=login, unconfirmed=frozenset({"db", "web"}))
    cluster.run(10.0)
    assert cluster.started() == before
    answer = deploy(cluster, outsider(cluster), shop("1"), kept={"db": None}, unconfirmed=frozenset({"db", "web"}))
    assert (actions(answer), answer["generation"]) == ({"db": "keep", "web": "replace"}, 2)
    assert len(cluster.started().items() & before.items()) == 1
    assert old.variants[0].id in images_running(cluster)
    assert "moved_tags" in deploy(cluster, outsider(cluster), shop("1"), logins=login, dry_run=True)


@pytest.mark.long
@pytest.mark.parametrize("is_pulled_by_user", [False, True])
def test_pull_policy_missing_is_offered_only_if_it_keeps_the_image(is_pulled_by_user: bool) -> None:
    cluster, old, new = with_moved_tag(shop())
    if is_pulled_by_user:
        cluster.transfer_service.give(cluster.hosts[0], "img", new)
    (moved,) = deploy(cluster, cluster.hosts[0], shop(), dry_run=True)["moved_tags"]
    deploy(cluster, cluster.hosts[0], shop(pull_policy=PullPolicy.MISSING))
    assert moved["pull_policy_keeps"] is (old.variants[0].id in images_running(cluster)) is (not is_pulled_by_user)


@pytest.mark.long
def test_a_service_without_a_pin_is_reported_and_can_be_kept() -> None:
    cluster, spec = cluster_of(2, 1), app(1, resilience=2, mounts=(DATA,))
    pushed(cluster, Origin.PUBLIC)
    before = settled(cluster, spec).started()
    pushed(cluster, Origin.PUBLIC, version=2)
    assert deploy(cluster, cluster.hosts[0], spec, dry_run=True)["moved_tags"][0]["from"] == ""
    deploy(cluster, cluster.hosts[0], spec, kept={"web": None})
    assert cluster.started() == before


def test_a_new_service_has_no_image_to_keep_and_a_new_name_is_refused() -> None:
    cluster = cluster_of(2, 1)
    old = pushed(cluster, Origin.PUBLIC)
    deploy(cluster, cluster.hosts[0], app(1), kept={"web": None})
    assert images_running(cluster) == [old.variants[0].id]
    with pytest.raises(CommandError, match="cannot keep the image of web: its 'image'"):
        deploy(cluster, cluster.hosts[0], app(1, image="img:2"), kept={"web": None})


@pytest.mark.long
@pytest.mark.parametrize("origin", [Origin.LOCAL, Origin.PUBLIC])
def test_an_image_that_only_another_nodes_engine_has_runs_everywhere_although_its_tag_has_moved(origin: Origin) -> None:
    cluster = cluster_of(3, 1)
    first, _, owner = cluster.hosts
    old, new = make_image("img", origin), make_image("img", origin, version=2)
    cluster.transfer_service.give(owner, "img", old)
    cluster.transfer_service.give(owner, "img", new)
    cluster.registry.push("img", make_image("img", Origin.PUBLIC, version=2))
    spec = app(3, mounts=(DATA,), replicas_per_node_max=1)
    deploy(cluster, first, spec, kept={"web": RunningImage(owner.node, old.variants[0].id)})
    assert runs(cluster, 3)
    assert images_running(cluster) == [old.variants[0].id] * 3
    assert not cluster.counters["images_pulled"]
    plan = deploy(cluster, first, spec, dry_run=True)
    assert actions(plan) == {"web": "replace"}
    assert [row["to"] for row in plan.get("moved_tags", ())] == ([] if origin is Origin.LOCAL else [new.identity])


@pytest.mark.long
@pytest.mark.parametrize("origin", [Origin.LOCAL, Origin.PUBLIC])
def test_the_next_deploy_restarts_nothing_if_the_tag_still_means_the_kept_image(origin: Origin) -> None:
    cluster = cluster_of(3, 1)
    first, _, owner = cluster.hosts
    image = make_image("img") if origin is Origin.LOCAL else pushed(cluster, origin)
    cluster.transfer_service.give(owner, "img", image)
    spec = app(1, mounts=(DATA,), constraints=on(owner))
    deploy(cluster, first, spec, kept={"web": RunningImage(owner.node, image.variants[0].id)})
    before = cluster.started()
    assert "moved_tags" not in deploy(cluster, first, spec)
    assert cluster.started() == before != {}


@pytest.mark.parametrize(
    ("id", "is_down", "error"),
    [
        ("sha256:" + "0" * 64, False, "no longer has all of the image sha256:000"),
        ("sha256:0000", False, "a full image ID"),
        ("sha256:" + "0" * 64, True, "cannot keep the image of web: n1: n1 became unreachable.* is up;"),
    ],
)
def test_nothing_is_deployed_without_the_image_to_keep(id: str, is_down: bool, error: str) -> None:
    cluster = cluster_of(2, 1)
    pushed(cluster, Origin.PUBLIC)
    kept = {"web": RunningImage(cluster.hosts[1].node, id)}
    if is_down:
        cluster.kill(cluster.hosts[1])
    with pytest.raises(CommandError) as raised:
        deploy(cluster, cluster.hosts[0], kept=kept)
    assert re.search(error, f"{raised.value.message}; {raised.value.hint}")
    assert not members(cluster)
