"""Tests for tags that move while a service is removed, and its data is kept."""

from dataclasses import replace
from functools import partial

import pytest

from gary.core.client.local_artifacts import TagsMoved
from gary.model.errors import CommandError
from gary.spec import Origin, Partition, PullPolicy
from simulations.content.images import LOGIN
from tests.simulations.images.test_kept_images import images_running, with_moved_tag
from tests.simulations.images.test_kept_images import shop as any_shop
from tests.simulations.images.test_resolving import deploy, outsider

UNATTENDED = {"logins": {"img": LOGIN}, "unconfirmed": frozenset({"db", "web"})}
shop = partial(any_shop, partition=Partition.HOLD)


def removed(origin, what):
    """Return a cluster that has only the data of ``db``, a host to deploy through, and the old and the new image."""
    cluster, old, new = with_moved_tag(shop(), origin, count=4)
    host = outsider(cluster)
    if what == "application":
        cluster.answer(host, "remove", {"app": "shop"})
    else:
        deploy(cluster, host, replace(shop(), services=shop().services[1:]))
    cluster.run(60.0)
    assert old.variants[0].id not in images_running(cluster)
    return cluster, host, old, new


@pytest.mark.parametrize("what", ["application", "service"])
@pytest.mark.parametrize("origin", [Origin.PUBLIC, Origin.PRIVATE])
def test_a_moved_tag_does_not_open_the_kept_data_and_the_old_image_can_be_kept(origin, what):
    cluster, host, old, new = removed(origin, what)
    with pytest.raises(TagsMoved) as refusal:
        deploy(cluster, host, shop(), **UNATTENDED)
    assert [(row["service"], row["from"], row["to"]) for row in refusal.value.moved] == [
        ("db", old.identity, new.identity)
    ]
    if origin is Origin.PUBLIC:
        deploy(cluster, host, shop(), kept={"db": None}, **UNATTENDED)
        assert old.variants[0].id in images_running(cluster)
    else:
        with pytest.raises(CommandError, match="its image is not public") as error:
            deploy(cluster, host, shop(), kept={"db": None}, **UNATTENDED)
        assert f"'image: img@{old.digest}'" in error.value.hint


def test_the_hosts_remember_the_image_after_a_restart_and_pull_policy_missing_keeps_it():
    cluster, host, old, _ = removed(Origin.PUBLIC, "application")
    for each in cluster.hosts:
        cluster.restart(each)
    cluster.run(30.0)
    deploy(cluster, host, shop(pull_policy=PullPolicy.MISSING), **UNATTENDED)
    assert old.variants[0].id in images_running(cluster)


def test_another_name_of_the_image_is_no_moved_tag():
    cluster, host, _, new = removed(Origin.PUBLIC, "application")
    cluster.registry.push("img:2", new)
    deploy(cluster, host, shop(image="img:2"), **UNATTENDED)
    assert new.variants[0].id in images_running(cluster)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_new_name_of_the_service_or_another_spelling_of_the_tag_hides_no_moved_tag(is_removed):
    cluster, _, new = with_moved_tag(shop())
    host, (db, web) = cluster.hosts[0], shop().services
    cluster.registry.push("img:latest", new)
    if is_removed:
        cluster.answer(host, "remove", {"app": "shop"})
        cluster.run(30.0)
    for edited, is_moved in (
        (replace(db, name="database"), True),
        (replace(db, image="img:latest"), True),
        (replace(db, name="client", mounts=()), False),
    ):
        plan = deploy(cluster, host, replace(shop(), services=(edited, web)), dry_run=True)
        assert [row["service"] for row in plan.get("moved_tags", ())] == [edited.name] * is_moved
