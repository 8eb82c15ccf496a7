"""Tests that all hosts stop routing to a replica before it gets its stop signal."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from gary.core.deployments.containers import admission, promise_keeper
from gary.core.deployments.containers.connection_draining import DRAIN_S, HEARING_S_MAX, LOOK_AGAIN_S
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import Withdrawal
from gary.core.deployments.updates import slot_updater
from gary.spec import DEFAULT_NETWORK, EndpointMode, Order, Service, Spec, Update
from simulations.driver import SHAPE_S
from tests.simulations.support import Safely, is_whole
from tests.simulations.traffic import EDGE, Traffic, traffic_of

FRONT = Spec("front", (Service("proxy", image="proxy", replicas=3, networks=("edge",)),), networks=(EDGE,))


def shop(**more: Any) -> Spec:
    web = Service("web", image="web:1", replicas=2, networks=(DEFAULT_NETWORK, "edge"))
    return Spec("shop", (replace(web, **more),), networks=(EDGE,))


def command(traffic: Traffic, operation: str, **arguments: Any) -> None:
    traffic.cluster.answer(traffic.one("web/1").host, operation, {"app": "shop", **arguments})


STOPS: dict[str, Callable[[Traffic, Spec], object]] = {
    "update": lambda traffic, spec: traffic.deploy(replace(spec, services=(replace(spec.services[0], image="web:2"),))),
    "restart": lambda traffic, spec: command(traffic, "restart"),
    "scale down": lambda traffic, spec: command(traffic, "scale", services={"web": 1}),
    "leave": lambda traffic, spec: traffic.cluster.post(traffic.one("web/2").host, "leave", {}),
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("stop", "spec"),
    [
        *(pytest.param(stop, shop(), id=stop) for stop in STOPS),
        pytest.param("update", shop(endpoint_mode=EndpointMode.DNSRR), id="dnsrr"),
        pytest.param("update", shop(replicas=1, update=Update(order=Order.START_FIRST)), id="start-first"),
    ],
)
@pytest.mark.parametrize("has_clients", [True, False], ids=["busy", "idle"])
def test_no_host_routes_to_a_replica_when_it_gets_its_stop_signal(stop: str, spec: Spec, has_clients: bool) -> None:
    traffic = traffic_of(FRONT, spec, hosts=4)
    for host in traffic.cluster.hosts:
        host.has_clients = has_clients
    assert len(traffic.routed_by(traffic.one("web/1"))) >= 3
    STOPS[stop](traffic, spec)
    for _ in range(150):
        traffic.cluster.run(0.1)
        proxy = next(traffic.running("proxy/1"))
        assert proxy.host.agent is None or proxy.reaches("web")
    signals = [signal for signal in traffic.signals if signal.slot.startswith("web/")]
    assert signals
    assert not any(signal.routed_by for signal in signals)


@pytest.mark.long
def test_a_drain_waits_for_a_slow_node_that_is_only_a_member_of_the_shared_network() -> None:
    traffic = traffic_of(FRONT, replace(shop(), resilience=1), hosts=4)
    members = [traffic.one(slot).host for slot in ("web/1", "web/2")]
    slow = next(replica.host for replica in traffic.running() if replica.host not in members)
    slow.timing.write_s = (4.0, 4.0)
    began_s = traffic.cluster.clock.now
    command(traffic, "scale", services={"web": 1})
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), 20.0)
    assert traffic.signals[0].at_s - began_s >= 4.0 + DRAIN_S


def test_the_drain_time_begins_as_soon_as_the_members_have_acknowledged() -> None:
    traffic = traffic_of(Spec("shop", (Service("web", image="web:1", replicas=2),)), hosts=3)
    began_s = traffic.cluster.clock.now
    command(traffic, "scale", services={"web": 1})
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), 20.0)
    assert DRAIN_S <= traffic.signals[0].at_s - began_s < DRAIN_S + LOOK_AGAIN_S


@pytest.mark.long
def test_a_drain_begins_at_once_although_most_members_get_the_change_from_a_relay() -> None:
    traffic = traffic_of(Spec("shop", (Service("web", image="web:1", replicas=14),)), hosts=14)
    began_s = traffic.cluster.clock.now
    command(traffic, "scale", services={"web": 13})
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), 20.0)
    assert DRAIN_S <= traffic.signals[0].at_s - began_s < DRAIN_S + 0.5


def drain_s(prepare=lambda traffic, other: None, spec=None) -> float:
    """Return the time until the stop of a replica without clients. ``other`` is a host of only the shared network."""
    traffic = traffic_of(FRONT, spec or replace(shop(), resilience=1), hosts=4)
    members = [traffic.one(slot).host for slot in ("web/1", "web/2")]
    for host in traffic.cluster.hosts:
        host.has_clients = False
    prepare(traffic, next(replica.host for replica in traffic.running() if replica.host not in members))
    began_s = traffic.cluster.clock.now
    command(traffic, "scale", services={"web": 1})
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), 20.0, 0.01)
    assert traffic.signals[0].routed_by == []
    return traffic.signals[0].at_s - began_s


def test_a_replica_without_clients_stops_as_soon_as_all_hosts_have_applied_the_change() -> None:
    assert drain_s() < 0.5


def test_a_drain_ends_when_the_last_client_on_any_host_is_done() -> None:
    def connect(traffic, other):
        other.has_clients = True
        traffic.cluster.clock.after(0.5, setattr, other, "has_clients", False)

    assert 0.5 < drain_s(connect) < DRAIN_S


def test_a_client_on_a_host_of_the_shared_network_gets_the_whole_drain_time() -> None:
    assert drain_s(lambda traffic, other: setattr(other, "has_clients", True)) >= DRAIN_S


def test_a_drain_waits_for_a_host_that_is_slow_to_apply_its_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    def slow_down(traffic, other):
        answer = traffic.cluster.driver._answer

        def late(host, life, delay_s, *rest):
            answer(host, life, delay_s + (host is other and delay_s == SHAPE_S), *rest)

        monkeypatch.setattr(traffic.cluster.driver, "_answer", late)

    assert 1.0 < drain_s(slow_down) < DRAIN_S


def test_clients_that_get_the_addresses_of_the_replicas_from_dns_get_the_whole_drain_time() -> None:
    assert drain_s(spec=replace(shop(endpoint_mode=EndpointMode.DNSRR), resilience=1)) >= DRAIN_S


def test_a_member_that_never_acknowledges_delays_the_stop_for_a_bounded_time() -> None:
    traffic = traffic_of(shop())
    members = [traffic.one(slot).host for slot in ("web/1", "web/2")]
    next(host for host in traffic.cluster.hosts if host not in members).timing.write_s = (600.0, 600.0)
    traffic.cluster.post(members[0], "scale", {"app": "shop", "services": {"web": 1}})
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), HEARING_S_MAX + 1.0)


def scaled_down_and_up() -> tuple[Traffic, Safely]:
    """Return a cluster that wants a new version of web/3 while the old one drains. No host may take the replica."""
    traffic, safely = traffic_of(shop(replicas=3)), Safely()
    traffic.cluster.watch(safely)
    command(traffic, "scale", services={"web": 2})
    for host in traffic.cluster.hosts:
        traffic.cluster.post(host, "drain", {})
    traffic.cluster.run(0.5)
    traffic.deploy(shop(replicas=3, image="web:2"))
    assert not traffic.signals
    assert traffic.cluster.run_until(lambda: bool(traffic.signals), HEARING_S_MAX)
    return traffic, safely


def test_the_stop_that_a_scale_down_began_is_justified_although_the_replica_is_wanted_again() -> None:
    traffic, safely = scaled_down_and_up()
    assert (traffic.signals[0].slot, traffic.signals[0].routed_by) == ("web/3", [])
    assert safely.violations == []


def test_the_absence_checker_finds_a_wanted_replica_that_is_stopped_after_an_earlier_scale_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    traffic, safely = scaled_down_and_up()
    host = traffic.one("web/3").host
    traffic.cluster.answer(host, "undrain", {})
    assert traffic.cluster.run_until(lambda: is_whole(traffic.cluster, host), 30.0)
    faulty = {"web/3": Withdrawal("for no reason")}
    for module in (promise_keeper, admission):
        monkeypatch.setattr(module, "reason_to_withdraw", lambda state, view, own: faulty.get(own.slot))
    traffic.cluster.post(host, "drain", {})
    traffic.cluster.run(HEARING_S_MAX)
    assert safely.violations == [f"{host.name} stopped web/3 although no node has promised to run it"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(shop(replicas=1), shop(replicas=1, image="web:2"), id="one replica"),
        pytest.param(shop(), shop(replicas=0), id="scaled to 0"),
        pytest.param(shop(), shop(image="web:2", update_parallelism=0), id="all at once"),
    ],
)
def test_there_is_no_wait_if_no_other_replica_serves(before: Spec, after: Spec) -> None:
    traffic = traffic_of(before)
    traffic.deploy(after)
    traffic.cluster.run(0.8)
    assert len(traffic.signals) == before.services[0].replicas


@pytest.mark.long
def test_a_drain_adds_little_more_than_its_fixed_time_to_each_step_of_an_update() -> None:
    traffic = traffic_of(shop())
    began_s = traffic.cluster.clock.now
    traffic.deploy(shop(image="web:2"))
    assert traffic.cluster.run_until(lambda: is_whole(traffic.cluster, traffic.cluster.hosts[0]), 20.0)
    assert DRAIN_S <= traffic.signals[0].at_s - began_s <= DRAIN_S + 0.5


@pytest.mark.long
def test_the_rollout_checker_finds_a_drained_replica_that_did_not_wait_for_its_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def waits_for(state: State, view: object, mine: Promise) -> tuple[str, ...]:
        has_first_moved = any(map(state.versions.is_current, state.active_promises["web/1"]))
        return () if mine.slot == "web/1" or (mine.slot == "web/2" and has_first_moved) else ("web/1",)

    traffic, safely = traffic_of(), Safely()
    traffic.cluster.watch(safely)
    traffic.deploy(shop(replicas=3))
    traffic.cluster.run(5.0)
    monkeypatch.setattr(slot_updater, "waits_for", waits_for)
    traffic.deploy(shop(replicas=3, image="web:2"))
    traffic.cluster.run(2 * DRAIN_S)
    assert "exceeding its parallelism" in safely.pop()
