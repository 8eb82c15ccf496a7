"""Agents fetch pinned images from each other, keep copies of them, and garbage-collect them."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from gary.core.agent import Agent
from gary.core.images.io_requests import Fetch, Find
from gary.core.images.staging import QUIET_S, STAGED_S
from gary.core.io.effects import Effect
from gary.core.io.io_requests import RequestIo
from gary.core.messaging.messages import Request
from gary.protocol import operations as ops
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Constraint, FailureAction, Mode, Order, Origin, Partition, Pin, Service, Spec, Update
from gary.transfer.base import Image
from simulations.cluster import Cluster
from simulations.content.images import PLATFORM, make_image
from simulations.host import Host
from tests.simulations.replicated import VOLUME
from tests.simulations.status.test_doctor import verdicts
from tests.simulations.support import Tap, app, cluster_of, growth, runs, settled
from tests.simulations.test_many_applications import counting

pytestmark = pytest.mark.long

ONE, TWO, THREE = (make_image("img", version=version) for version in (1, 2, 3))


def id_of(pin: Pin) -> str:
    return pin.variants[0].id


def on(host: Host, *, equal: bool = True) -> tuple[Constraint, ...]:
    return (Constraint(attribute="node.hostname", equal=equal, value=host.name),)


def built(cluster: Cluster, pin: Pin, replicas: int = 1, **more: Any) -> Spec:
    """Put the image on the first host, and return an application that uses it."""
    cluster.transfer_service.give(cluster.hosts[0], "img", pin)
    return app(replicas, pin=pin, **more)


def holders(cluster: Cluster, pin: Pin) -> list[Host]:
    def has(host: Host) -> bool:
        stored = (size for (_, id), size in host.content_store.stored.items() if id == id_of(pin))
        return id_of(pin) in host.content_store.loaded or pin.variants[0].size_bytes in stored

    return list(filter(has, cluster.live()))


def status(cluster: Cluster) -> Any:
    return cluster.answer(cluster.hosts[0], "status", {"app": "shop"})


def reasons(cluster: Cluster) -> set[str]:
    deployments = (
        deployment for host in cluster.live() if host.agent for deployment in host.agent.deployments.values()
    )
    return {promise.reason.text for deployment in deployments for promise in deployment.state.promises}


def seconds_until_it_runs(cluster: Cluster, spec: Spec) -> float:
    began = cluster.clock.now
    cluster.deploy(cluster.hosts[0], spec)
    assert cluster.run_until(lambda: runs(cluster, spec.services[0].replicas), 120.0)
    return cluster.clock.now - began


def test_the_periodic_check_of_an_unchanged_image_causes_no_further_evaluation() -> None:
    cluster, work = cluster_of(1, 1), Counter()
    settled(cluster, built(cluster, ONE))
    cluster.run(60.0)
    cluster.driver.watch(RequestIo, lambda host, effect: work.update([type(effect.question)]))
    with counting(work):
        cluster.run(600.0)
    assert work[Find] >= work["evaluations"] - 1 > 5


def test_an_image_has_as_many_copies_as_the_resilience_and_then_requests_stop() -> None:
    cluster = cluster_of(5, 1)
    settled(cluster, built(cluster, ONE, constraints=on(cluster.hosts[0])))
    reply = status(cluster)
    assert reply["services"][0]["pin"]["variants"][0]["id"] == id_of(ONE)
    assert reply["images"][0]["held_by"] == [host.name for host in holders(cluster, ONE)]
    assert len(holders(cluster, ONE)) == reply["images"][0]["wanted"] == 3
    cluster.watch(tap := Tap())
    assert not growth(cluster, 130.0)
    assert not [message for host in cluster.hosts for message in tap.to(host) if isinstance(message, Request)]


def test_nothing_is_transferred_if_the_engines_have_the_image() -> None:
    cluster = cluster_of(3, 1)
    for host in cluster.hosts:
        cluster.transfer_service.give(host, "img", ONE)
    settled(cluster, app(3, pin=ONE))
    assert not cluster.counters["tickets"]
    assert not any(host.content_store.stored for host in cluster.hosts)


def test_an_image_survives_the_loss_of_all_its_original_holders() -> None:
    cluster = cluster_of(6, 1)
    settled(cluster, built(cluster, ONE))
    for host in holders(cluster, ONE)[:3]:
        cluster.kill(host)
        assert cluster.run_until(lambda: runs(cluster, 1) and len(holders(cluster, ONE)) >= 3, 60.0)


def test_sending_an_image_to_ten_hosts_takes_little_longer_than_to_one() -> None:
    def seconds(count: int) -> float:
        cluster = cluster_of(count + 1, 1)
        spec = built(cluster, make_image("img", size_bytes=500_000_000), count + 1)
        took = seconds_until_it_runs(cluster, spec)
        assert (cluster.counters["transfers"], cluster.counters["transfers_broken"]) == (count, 0)
        return took

    assert seconds(10) < 1.5 * seconds(1)


def test_a_transfer_chain_continues_when_a_host_in_it_dies() -> None:
    cluster = cluster_of(5, 1)
    senders: list[Host] = []
    cluster.transfer_service.watch(lambda sender, *_: senders.append(sender))
    cluster.deploy(cluster.hosts[0], built(cluster, make_image("img", size_bytes=500_000_000), 5))
    cluster.run(2.0)
    cluster.kill(next(host for host in senders if host is not cluster.hosts[0]))
    assert cluster.run_until(lambda: runs(cluster, 5), 60.0)


def test_a_slot_waits_for_a_long_transfer_and_reports_it() -> None:
    cluster = cluster_of(3, 1)
    cluster.transfer_service.bytes_per_s = 400_000
    cluster.deploy(cluster.hosts[0], built(cluster, ONE, constraints=on(cluster.hosts[0], equal=False)))
    cluster.run(10.0)
    assert not growth(cluster, 100.0)
    assert reasons(cluster) == {"waiting for the image img"}
    assert cluster.run_until(lambda: runs(cluster, 1), 30.0)


@pytest.mark.parametrize("order", Order)
def test_the_old_container_runs_until_the_new_image_has_arrived(order: Order) -> None:
    cluster = cluster_of(2, 1)
    more: dict[str, Any] = {"constraints": on(cluster.hosts[1]), "update": Update(order=order)}
    before = settled(cluster, built(cluster, ONE, **more)).started()
    cluster.transfer_service.bytes_per_s = 2e6
    cluster.deploy(cluster.hosts[0], built(cluster, TWO, **more))
    cluster.run(20.0)
    assert (cluster.started(), reasons(cluster)) == (before, {"the update is waiting for the image img"})
    cluster.run(20.0)
    assert [cluster.hosts[1].content_store.runs[id] for id in cluster.started()] == [id_of(TWO)]


def test_an_update_to_an_unavailable_image_is_rolled_back() -> None:
    cluster, update = cluster_of(3, 1), Update(failure_action=FailureAction.ROLLBACK)
    before = settled(cluster, built(cluster, ONE, update=update)).started()
    cluster.deploy(cluster.hosts[0], app(1, pin=TWO, update=update))
    cluster.run(20.0)
    assert status(cluster)["rolled_back_from"]
    assert cluster.started() == before


def test_a_node_that_cannot_get_the_image_hands_over_the_slot_and_reports_why() -> None:
    cluster = cluster_of(2, 1)
    cluster.hosts[0].content_store.damages = True
    cluster.deploy(cluster.hosts[0], built(cluster, ONE, 2))
    why = f"cannot get the image img: {cluster.hosts[0].name}: the received data does not match its digest"
    assert cluster.run_until(lambda: why in reasons(cluster), 15.0, 0.001)  # The handover follows within milliseconds.
    assert cluster.run_until(lambda: runs(cluster, 2, cluster.hosts[:1]), 15.0)
    cluster.run(5.0)
    assert "does not match its digest" in status(cluster)["images"][0]["reason"]


def test_an_unavailable_image_causes_no_writes_and_runs_once_a_host_has_it() -> None:
    cluster = cluster_of(3, 1)
    cluster.deploy(cluster.hosts[0], app(1, pin=ONE))
    cluster.run(60.0)
    assert "cannot get the image img: no reachable node of the deployment has a copy" in reasons(cluster)
    assert not growth(cluster, 70.0)
    cluster.transfer_service.give(cluster.hosts[0], "img", ONE)
    assert cluster.run_until(lambda: runs(cluster, 1) and len(holders(cluster, ONE)) == 3, 60.0)


@pytest.mark.parametrize("bad", [0, 1])
def test_another_source_is_tried(bad: int) -> None:
    cluster = cluster_of(3, 1)
    cluster.transfer_service.give(cluster.hosts[1], "img", ONE)
    cluster.hosts[bad].content_store.damages = True
    assert seconds_until_it_runs(cluster, built(cluster, ONE, 3)) < 3.0


@pytest.mark.parametrize("failure", ["", "is_down", "is_silent"])
def test_a_public_image_is_pulled_or_fetched_from_a_peer_if_the_registry_fails(failure: str) -> None:
    cluster, pin = cluster_of(2, 1), make_image("img", Origin.PUBLIC, size_bytes=10_000_000)
    cluster.registry.push("img", pin)
    cluster.registry.is_down, cluster.registry.is_silent = failure == "is_down", failure == "is_silent"
    assert seconds_until_it_runs(cluster, built(cluster, pin, 2)) < 2.5
    assert (cluster.counters["images_pulled"], cluster.counters["transfers"]) == ((0, 1) if failure else (1, 0))


@pytest.mark.parametrize("is_silent", [False, True])
def test_an_unavailable_public_image_fails_with_the_registry_error(is_silent: bool) -> None:
    cluster = cluster_of(2, 1)
    cluster.registry.is_down, cluster.registry.is_silent = not is_silent, is_silent
    cluster.deploy(cluster.hosts[0], app(1, pin=make_image("img", Origin.PUBLIC)))
    assert cluster.run_until(lambda: any("cannot get the image img: " in reason for reason in reasons(cluster)), 90.0)
    assert any("registry" in reason for reason in reasons(cluster))


@pytest.mark.parametrize("hosts", [1, 3])
def test_a_new_database_starts_once_the_registry_is_back(hosts: int) -> None:
    cluster, pin = cluster_of(hosts, 1), make_image("img", Origin.PUBLIC, size_bytes=10_000_000)
    cluster.registry.push("img", pin)
    cluster.registry.is_down = True
    cluster.deploy(cluster.hosts[0], app(1, pin=pin, mounts=(VOLUME,), partition=Partition.HOLD))
    cluster.run(60.0)
    assert any("cannot get the image img: " in reason for reason in reasons(cluster))
    cluster.registry.is_down = False
    assert cluster.run_until(lambda: runs(cluster, 1), 90.0)


def test_a_pruned_image_is_fetched_again() -> None:
    cluster = cluster_of(2, 1)
    other = cluster.hosts[1]
    settled(cluster, built(cluster, ONE, constraints=on(other)))
    other.content_store.prune(())
    other.content_store.stored.clear()
    assert seconds_until_it_runs(cluster, app(2, pin=ONE, constraints=on(other))) < 3.0
    cluster.hosts[0].content_store.prune(())
    assert cluster.run_until(lambda: len(holders(cluster, ONE)) == 2, 130.0)


def test_a_host_that_restarts_alone_starts_from_its_stored_copy() -> None:
    cluster = cluster_of(2, 1)
    other = cluster.hosts[1]
    settled(cluster, built(cluster, ONE, constraints=on(other)))
    for host in cluster.hosts:
        cluster.kill(host)
    other.content_store.prune(())
    cluster.start(other)
    assert cluster.run_until(lambda: runs(cluster, 1), 10.0)


def test_a_node_leaves_only_when_enough_others_have_its_images() -> None:
    cluster = cluster_of(3, 1)
    cluster.transfer_service.bytes_per_s = 4e6
    cluster.deploy(cluster.hosts[0], built(cluster, ONE, 0, resilience=2))
    assert cluster.command(cluster.hosts[0], "leave", {}, 60.0).error is None
    assert set(holders(cluster, ONE)) >= set(cluster.hosts[1:])


def test_a_member_that_is_not_needed_stays_until_its_image_is_elsewhere() -> None:
    cluster = cluster_of(2, 1)
    cluster.transfer_service.bytes_per_s = 1e6
    seconds_until_it_runs(cluster, built(cluster, ONE, resilience=1, constraints=on(cluster.hosts[1])))
    agent = cluster.hosts[0].agent
    assert agent is not None
    assert cluster.run_until(lambda: not agent.deployments, 40.0)


def test_only_the_images_of_four_versions_are_kept_until_the_application_is_removed() -> None:
    cluster = cluster_of(3, 1)
    for pin, replicas in ((ONE, 3), (TWO, 3), (THREE, 3), (THREE, 4)):
        settled(cluster, built(cluster, pin, replicas))
    assert [len(holders(cluster, pin)) for pin in (ONE, TWO, THREE)] == [3, 3, 3]
    for pin, replicas in ((THREE, 5), (THREE, 6), (THREE, 7)):
        settled(cluster, built(cluster, pin, replicas))
    assert [len(holders(cluster, pin)) for pin in (ONE, TWO, THREE)] == [1, 3, 3]
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(15.0)
    assert not any(host.content_store.loaded or host.content_store.stored for host in cluster.hosts[1:])


def test_a_staged_image_is_kept_until_it_expires() -> None:
    cluster = cluster_of(1, 1)
    host, deployment = cluster.hosts[0], "ab" * 16

    def stage(agent: Agent, now: float) -> list[Effect]:
        agent.here.supply.stage(deployment, [Image("img", TWO, PLATFORM)])
        return agent.here.take_effects()

    cluster.act(host, stage)
    host.content_store.bring(deployment, id_of(TWO))
    settled(cluster, built(cluster, ONE))
    assert holders(cluster, TWO)
    cluster.run(STAGED_S + QUIET_S)
    assert not holders(cluster, TWO)


def test_an_image_left_over_from_before_a_restart_is_removed() -> None:
    cluster = cluster_of(1, 1)
    cluster.hosts[0].content_store.bring("ab" * 16, id_of(ONE))
    cluster.restart(cluster.hosts[0])
    assert cluster.run_until(lambda: not holders(cluster, ONE), 90.0)


def test_a_host_of_another_platform_declines_and_reports_why() -> None:
    cluster = cluster_of(2, 1)
    cluster.deploy(cluster.hosts[0], built(cluster, make_image("img", platforms=["linux/arm64"])))
    cluster.run(5.0)
    assert "the node's platform is linux/amd64, but the image is for linux/arm64" in str(status(cluster)["missing"])


def test_each_host_runs_its_own_variant_and_keeps_a_copy_of_all() -> None:
    cluster, pin = Cluster(2, 1), make_image("img", platforms=[PLATFORM, "linux/arm64"])
    arm = cluster.add(replace(DEFAULT_CAPACITY, architecture="aarch64"))
    cluster.join_all()
    cluster.run(5.0)
    cluster.hosts[0].content_store.loaded.update(variant.id for variant in pin.variants)
    settled(cluster, app(3, pin=pin))
    assert arm.content_store.loaded == {pin.variants[1].id}
    assert len(status(cluster)["images"][0]["held_by"]) == 3


def test_only_members_get_tickets_and_only_for_content_in_the_document() -> None:
    cluster = cluster_of(3, 1)
    first = cluster.hosts[0]
    cluster.transfer_service.give(first, "other", TWO)
    settled(cluster, built(cluster, ONE, resilience=2, constraints=on(first)))
    assert first.agent is not None
    (deployment,), (_, peer) = first.agent.deployments, holders(cluster, ONE)
    non_member = next(host for host in cluster.hosts if host not in (first, peer))

    def answer(host: Host, operation: str, **arguments: object) -> object:
        heard: list[object] = []

        def ask(agent: Agent, now: float) -> list[Effect]:
            agent.here.requests.ask(
                first.node,
                operation,
                {"deployment": deployment, **arguments},
                now,
                timeout_s=1.0,
                heard=lambda item, last: heard.append(sorted(item)),
                failed=lambda error: heard.append(error.code.name),
            )
            return agent.here.take_effects()

        cluster.act(host, ask)
        cluster.run(1.0)
        return heard[0]

    assert (
        answer(non_member, ops.CONTENT_TICKET.name, key=id_of(ONE))
        == answer(non_member, ops.CONTENT_HOLDINGS.name, keys=[id_of(ONE)])
        == "REFUSED"
    )
    assert answer(peer, ops.CONTENT_TICKET.name, key=id_of(ONE)) == ["after", "certificate", "port", "secret"]
    assert answer(peer, ops.CONTENT_TICKET.name, key=id_of(TWO)) == "NOT_FOUND"
    assert answer(peer, ops.CONTENT_HOLDINGS.name, keys=[id_of(TWO), {}]) == []
    assert answer(peer, ops.CONTENT_HOLDINGS.name, keys=7) == "BAD_REQUEST"


def test_another_node_takes_a_copy_when_a_member_cannot_replace_its_lost_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = cluster_of(4, 1)
    spec = built(cluster, ONE, resilience=2, constraints=on(cluster.hosts[0]))
    settled(cluster, replace(spec, services=(Service("all", "other", mode=Mode.GLOBAL), *spec.services)))
    cluster.run(40.0)
    (_, loser), ask = holders(cluster, ONE), cluster.transfer_service.ask

    def failing(host: Host, request: Any, on_result: Any) -> None:
        if host is loser and isinstance(request, Fetch):
            request = replace(request, sources=())
        ask(host, request, on_result)

    monkeypatch.setattr(cluster.transfer_service, "ask", failing)
    loser.content_store.stored.clear()
    assert cluster.run_until(lambda: len(holders(cluster, ONE)) == 2, 180.0)
    assert loser not in holders(cluster, ONE)
    cluster.run(60.0)
    cluster.watch(tap := Tap())
    cluster.run(60.0)
    assert not [message for host in cluster.hosts for message in tap.to(host) if isinstance(message, Request)]


def test_doctor_reports_an_image_that_cannot_be_fetched_and_why() -> None:
    cluster = cluster_of(2, 1)
    cluster.hosts[0].content_store.damages = True
    cluster.deploy(cluster.hosts[0], built(cluster, ONE, constraints=on(cluster.hosts[0])))
    cluster.run(20.0)
    why = f"shop: cannot get the image img: {cluster.hosts[0].name}: the received data does not match its digest"
    assert [verdicts(cluster, host).get("content") for host in cluster.hosts] == [None, ("warning", why)]
