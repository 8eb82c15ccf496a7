"""Tests for how a deploy resolves image names, from the operator's command to the running containers."""

from __future__ import annotations

import gc
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from gary.core.client.local_artifacts import LocalArtifacts, content_out
from gary.model.errors import CommandError
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Origin, Pin, Spec, to_json
from gary.transfer.base import Blob, RegistryCredentials
from simulations.cluster import Cluster
from simulations.content.images import LOGIN, make_image
from simulations.host import Host
from tests.simulations.images.test_content import on
from tests.simulations.support import app, cluster_of, runs, settled

SHOP = app(2, resilience=2)
BUILT: dict[str, Any] = {"at_hand": {"img": make_image("img")}, "built": frozenset({"img"})}
BLOB = Blob("sha256:" + "b" * 64, 1000)


def deploy(cluster: Cluster, host: Host, spec: Spec = SHOP, *, dry_run: bool = False, **has: Any) -> Mapping[str, Any]:
    artifacts = LocalArtifacts(
        lambda node, ticket, content: cluster.upload(host, ticket, content), lambda line: None, **has
    )
    answer = cluster.operator(host, wait_s=300.0).deploy({"spec": to_json(spec), "dry_run": dry_run}, artifacts)
    cluster.run(20.0)
    return answer


def members(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.hosts if host.agent is not None and host.agent.deployments]


def outsider(cluster: Cluster) -> Host:
    return next(host for host in cluster.hosts if host not in members(cluster))


def pinned(cluster: Cluster) -> Pin | None:
    held = (deployment for host in cluster.hosts if host.agent for deployment in host.agent.deployments.values())
    pin: Pin | None = next(held).state.services["web"].pin
    return pin


def pushed(cluster: Cluster, origin: Origin, **more: Any) -> Pin:
    cluster.registry.push("img", make_image("img", origin, **more))
    return cluster.registry.tags["img"]


@pytest.mark.long
def test_containers_follow_the_tag_and_keep_running_when_the_registry_is_down() -> None:
    cluster = cluster_of(3, 1)
    pushed(cluster, Origin.PUBLIC)
    deploy(cluster, cluster.hosts[0])
    before = cluster.started()
    assert {deploy(cluster, host)["generation"] for host in cluster.hosts} == {1}
    moved = pushed(cluster, Origin.PUBLIC, version=2)
    cluster.registry.is_down = True
    assert "using the existing image" in deploy(cluster, outsider(cluster))["notes"][0]
    assert cluster.started() == before
    cluster.registry.is_down = False
    assert deploy(cluster, outsider(cluster))["changes"][0]["action"] == "replace"
    assert runs(cluster, 2)
    assert cluster.started() != before
    cluster.answer(cluster.hosts[0], "scale", {"app": "shop", "services": {"web": 3}})
    cluster.answer(cluster.hosts[0], "restart", {"app": "shop"})
    assert (pin := pinned(cluster)) is not None
    assert pin.digest == moved.digest


def test_a_dry_run_reports_what_the_tag_resolves_to_and_transfers_nothing() -> None:
    cluster = cluster_of(2, 1)
    pin = pushed(cluster, Origin.PRIVATE)
    notes = deploy(cluster, cluster.hosts[0], dry_run=True, logins={"img": LOGIN})["notes"]
    assert notes == [f"img now resolves to {pin.identity} (from its registry)"]
    deploy(cluster, cluster.hosts[0], dry_run=True, blobs=(BLOB,), **BUILT)
    assert not any(cluster.counters[name] for name in ("images_pulled", "tickets", "uploads"))
    assert not members(cluster)


def test_a_private_image_is_pulled_once_for_each_platform_of_the_cluster() -> None:
    cluster = Cluster(3, 1)
    cluster.add(replace(DEFAULT_CAPACITY, architecture="arm64"))
    cluster.form()
    cluster.run(3.0)
    pushed(cluster, Origin.PRIVATE, platforms=("amd64", "arm64", "s390x"))
    deploy(cluster, cluster.hosts[0], app(4, replicas_per_node_max=1), logins={"img": LOGIN})
    assert runs(cluster, 4)
    assert cluster.counters["images_pulled"] == 2


def test_rejected_registry_credentials_deploy_nothing() -> None:
    cluster = cluster_of(2, 1)
    cluster.registry.push("team/img", make_image("team/img", Origin.PRIVATE))
    spec = replace(SHOP, services=(replace(SHOP.services[0], image="team/img"),))
    with pytest.raises(CommandError, match="docker login"):
        deploy(cluster, cluster.hosts[0], spec, logins={"team/img": RegistryCredentials({"password": "wrong"})})
    assert not members(cluster)


@pytest.mark.long
def test_a_non_member_gets_no_spec_or_login_and_no_member_keeps_the_login(monkeypatch: pytest.MonkeyPatch) -> None:
    def logins() -> int:
        gc.collect()
        return sum(type(value) is RegistryCredentials for value in gc.get_objects())

    cluster = settled(cluster_of(4, 1), SHOP)
    pin, post, posted = pushed(cluster, Origin.PRIVATE), cluster.post, []

    def recording_post(host: Host, operation: str, arguments: Mapping[str, Any], **options: bool) -> int:
        posted.append(repr(arguments))
        return post(host, operation, arguments, **options)

    monkeypatch.setattr(cluster, "post", recording_post)
    before = logins()
    deploy(cluster, outsider(cluster), logins={"img": LOGIN})
    assert pinned(cluster) == pin
    assert not [text for text in posted if "'img'" in text or LOGIN.fields["password"] in text]
    assert logins() <= before


@pytest.mark.long
def test_a_member_whose_engine_is_down_asks_a_peer_to_pull() -> None:
    cluster = settled(cluster_of(2, 1), SHOP)
    pin = pushed(cluster, Origin.PRIVATE)
    cluster.hosts[0].engine.go_down("it was stopped")
    cluster.run(10.0)
    deploy(cluster, cluster.hosts[0], logins={"img": LOGIN})
    assert pinned(cluster) == pin


@pytest.mark.long
def test_only_what_the_member_lacks_is_uploaded() -> None:
    cluster = settled(cluster_of(4, 1), SHOP)
    deploy(cluster, outsider(cluster), blobs=(BLOB,), **BUILT)
    assert cluster.counters["uploads"] == 2
    assert deploy(cluster, outsider(cluster), **BUILT)["images"] == [{"name": "img", "origin": "local"}]
    assert cluster.counters["uploads"] == 2
    assert pinned(cluster) == make_image("img")
    assert runs(cluster, 2)


def test_an_image_with_two_names_is_uploaded_once() -> None:
    cluster, (web,) = cluster_of(2, 1), SHOP.services
    spec = replace(SHOP, services=(web, replace(web, name="worker", image="same")))
    at_hand = dict.fromkeys(("img", "same"), make_image("img"))
    deploy(cluster, cluster.hosts[0], spec, at_hand=at_hand, built=frozenset(at_hand))
    assert cluster.counters["uploads"] == 1
    assert sorted(cluster.running()) == ["web/1", "web/2", "worker/1", "worker/2"]


def test_nothing_is_uploaded_that_was_not_offered() -> None:
    artifacts = LocalArtifacts(lambda node, ticket, content: pytest.fail("it was uploaded"), lambda line: None)
    with pytest.raises(CommandError, match="not an image or file that this deploy offered"):
        artifacts.deliver({"uploads": [content_out(BLOB)], "ticket": {"port": 1, "certificate": "c", "secret": "s"}})


@pytest.mark.long
def test_a_local_image_is_found_on_a_peer_without_querying_a_registry() -> None:
    cluster = settled(cluster_of(2, 1), SHOP)
    cluster.registry.is_silent = True
    cluster.transfer_service.give(cluster.hosts[1], "img", make_image("img"))
    deploy(cluster, cluster.hosts[0])
    assert pinned(cluster) == make_image("img")
    assert not cluster.counters["registry_failed"]


@pytest.mark.long
@pytest.mark.parametrize("version", [1, 2])
def test_the_first_pin_replaces_containers_only_if_the_tag_has_moved(version: int) -> None:
    cluster = cluster_of(2, 1)
    pushed(cluster, Origin.PUBLIC)
    before = settled(cluster, SHOP).started()
    pushed(cluster, Origin.PUBLIC, version=version)
    deploy(cluster, cluster.hosts[0])
    assert pinned(cluster) is not None
    assert runs(cluster, 2)
    assert (cluster.started() == before) is (version == 1)


@pytest.mark.long
@pytest.mark.parametrize("host_index", [0, 1])
def test_without_a_registry_the_first_pin_is_the_running_image_even_if_the_tag_differs_elsewhere(
    host_index: int,
) -> None:
    cluster = cluster_of(2, 1)
    spec, other = app(1, constraints=on(cluster.hosts[host_index])), cluster.hosts[1 - host_index]
    cluster.transfer_service.give(other, "img", pushed(cluster, Origin.PUBLIC))
    running = pushed(cluster, Origin.PUBLIC, version=2)
    before = settled(cluster, spec).started()
    cluster.registry.is_down = True
    assert f"using the existing image {running.identity} for img" in deploy(cluster, other, spec)["notes"][0]
    assert cluster.started() == before
