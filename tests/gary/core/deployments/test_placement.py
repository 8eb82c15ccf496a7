"""Tests of placement: a service's requirements, which nodes meet them, and how slots are spread over volunteers."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.scheduling.placement import (
    DEFAULT_MEMORY_BYTES,
    Call,
    Vacancy,
    after,
    choose_witnesses,
    distribute,
    per_node_max,
    refusal,
    requirement,
    sample,
    unmet_constraint,
)
from gary.core.host.resources import AvailableResources, Requirement
from gary.core.messaging.messages import CallForVolunteers, encode
from gary.spec import Constraint, Healthcheck, Mode, Mount, MountType, Port, Resources, RuntimeName, Service
from tests.gary.facts import NODES, A, B, C, room, service

NEEDED = Requirement(RuntimeName.DOCKER, 1.0, 100, ((80, "tcp"),), (Constraint("node.labels.disk", True, "ssd"),))
FITTING = room(labels={"disk": "ssd"}, free_cpus=1.0, free_memory_bytes=100, free_containers=1)


def vacancies(count: int, wanted: Service, barred: frozenset[str] = frozenset()) -> list[Vacancy]:
    return [Vacancy(f"{wanted.name}/{number}", wanted, barred) for number in range(1, count + 1)]


# Requirements


def test_a_container_without_reservations_requires_no_cpu_and_default_memory_capped_by_its_limit() -> None:
    assert requirement(service()).shown() == Requirement(RuntimeName.DOCKER, 0.0, DEFAULT_MEMORY_BYTES)
    small = requirement(service(resources=Resources(limit_cpus=0.01, limit_memory_bytes=1000)))
    assert (small.cpus, small.memory_bytes) == (0.0, 1000)
    reserved = requirement(service(resources=Resources(reserve_cpus=2.0, reserve_memory_bytes=5, limit_cpus=4.0)))
    assert (reserved.cpus, reserved.memory_bytes) == (2.0, 5)


def test_only_fixed_host_ports_are_required() -> None:
    ports = (Port(443, host=443), Port(80), Port(53, "udp", host=53))
    assert requirement(service(ports=ports)).ports == ((53, "udp"), (443, "tcp"))


CANARY = "canary-7f3a"


def test_a_call_for_volunteers_reveals_only_the_requirements() -> None:
    secretive = Service(
        name=CANARY,
        image=CANARY,
        command=(CANARY,),
        entrypoint=(CANARY,),
        environment=((CANARY, CANARY),),
        labels=((CANARY, CANARY),),
        mounts=(Mount(MountType.BIND, f"/{CANARY}", f"/{CANARY}"),),
        user=CANARY,
        working_dir=CANARY,
        healthcheck=Healthcheck(("CMD", CANARY)),
        constraints=(Constraint("node.labels.disk", True, "ssd"),),
        ports=(Port(80, host=8080),),
    )
    payload = encode(CallForVolunteers(1, A, (requirement(secretive),)))
    assert CANARY.encode() not in payload
    fields = msgpack.unpackb(payload)
    assert fields[1:] == [
        1,
        A,
        [["docker", 0.0, DEFAULT_MEMORY_BYTES, [[8080, "tcp"]], [["node.labels.disk", True, "ssd"]]]],
    ]


# Refusals


def test_a_node_with_exactly_enough_capacity_accepts() -> None:
    assert refusal(NEEDED, FITTING) is None


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"accepting": False}, "the node is draining"),
        ({"runtimes": ("process",)}, "the docker runtime is not available"),
        ({"labels": {"disk": "hdd"}}, "constraint node.labels.disk == ssd is not satisfied"),
        ({"labels": {}}, "constraint node.labels.disk == ssd is not satisfied"),
        ({"free_containers": 0}, "no room for another container: containers_max is reached"),
        ({"free_cpus": 0.99}, "not enough CPU"),
        ({"free_memory_bytes": 99}, "not enough memory"),
        ({"ports": frozenset({(80, "tcp")})}, "host port 80/tcp is already in use"),
    ],
)
def test_a_node_that_declines_gives_the_reason(change: dict[str, object], reason: str) -> None:
    given_room: dict[str, Any] = {"labels": {"disk": "ssd"}, **change}
    assert refusal(NEEDED, room(**given_room)) == reason


def test_a_port_of_another_protocol_is_free() -> None:
    assert refusal(NEEDED, room(labels={"disk": "ssd"}, ports=frozenset({(80, "udp")}))) is None


def test_any_runtime_is_accepted_if_the_service_names_none() -> None:
    anywhere = Requirement(RuntimeName.ANY, 0.1, 1)
    assert refusal(anywhere, room(runtimes=("process",))) is None
    assert refusal(anywhere, room(runtimes=())) == "no container runtime is available"


@pytest.mark.parametrize(
    ("attribute", "value", "is_so"),
    [
        ("node.id", A, True),
        ("node.id", B, False),
        ("node.hostname", "host-a", True),
        ("node.hostname", "host-b", False),
        ("node.labels.zone.east", "1", True),
        ("node.labels.nothing", "1", False),
        ("node.labels.nothing", "", True),
    ],
)
def test_constraints_compare_the_attributes_that_the_node_advertises(attribute: str, value: str, is_so: bool) -> None:
    here = room(A, name="host-a", labels={"zone.east": "1"})
    assert (unmet_constraint([Constraint(attribute, True, value)], here) is None) is is_so
    assert (unmet_constraint([Constraint(attribute, False, value)], here) is None) is not is_so


# Spreading


@pytest.mark.parametrize(("slots", "nodes"), [(20, 5), (8, 8), (21, 5), (3, 5)])
def test_slots_are_spread_evenly(slots: int, nodes: int) -> None:
    rooms = [room(node, free_containers=100 - place) for place, node in enumerate(NODES[:nodes])]
    found = distribute(vacancies(slots, service()), rooms, {}, {A: ""})
    counts = sorted(len(found.invited.get(node, ())) for node in NODES[:nodes])
    assert sum(counts) == slots
    assert counts[-1] - counts[0] <= 1


def test_slots_that_nodes_already_run_count_for_spreading() -> None:
    kept = {A: ["web/1", "web/2"], B: ["db/1", "db/2"], C: ["web/3"]}
    vacant = [Vacancy("web/9", service())]
    rooms = [room(node) for node in (A, B, C)]
    assert distribute(vacant, rooms, kept, {}).invited == {B: ("web/9",)}
    assert distribute(vacant, rooms[::2], kept, {}).invited == {C: ("web/9",)}


def test_a_node_where_the_service_just_failed_is_the_last_resort() -> None:
    kept = {B: ["web/1", "web/2"], C: ["web/3"]}
    vacant = [Vacancy("web/9", service())]
    rooms = [room(node) for node in (A, B, C)]
    assert distribute(vacant, rooms, kept, {}, {(A, "web")}).invited == {C: ("web/9",)}
    assert distribute(vacant, rooms, kept, {}, {(A, "db")}).invited == {A: ("web/9",)}
    assert distribute(vacant, rooms[:1], kept, {}, {(A, "web")}).invited == {A: ("web/9",)}


def test_a_member_is_preferred_if_spreading_allows_it() -> None:
    rooms = [room(A), room(B), room(C)]
    assert distribute([Vacancy("web/1", service())], rooms, {}, {B: ""}).invited == {B: ("web/1",)}


def zoned(**zones: str) -> list[AvailableResources]:
    return [
        room(node, labels={"zone": zone} if zone else {}) for node, zone in zip(NODES, zones.values(), strict=False)
    ]


def test_each_zone_gets_a_replica_before_any_gets_two() -> None:
    rooms = zoned(a="x", b="x", c="x", d="y", e="")
    found = distribute(vacancies(3, service()), rooms, {}, {A: "x"})
    assert set(found.invited) == {A, NODES[3], NODES[4]}
    assert distribute([Vacancy("web/9", service())], rooms[:4], {B: ["web/1"]}, {B: "x"}).invited == {
        NODES[3]: ("web/9",)
    }


def test_further_replicas_are_spread_evenly_over_nodes_regardless_of_zone_size() -> None:
    found = distribute(vacancies(10, service()), zoned(a="x", b="x", c="x", d="x", e="y"), {}, {})
    assert {len(slots) for slots in found.invited.values()} == {2}


def test_services_of_one_replica_are_in_different_zones() -> None:
    apart = [Vacancy(f"{name}/1", service(name)) for name in ("one", "two", "three")]
    found = distribute(apart, zoned(a="x", b="x", c="y", d="y", e="z"), {}, {})
    assert len({dict(zip(NODES, "xxyyz", strict=False))[node] for node in found.invited}) == 3


def test_witnesses_are_chosen_in_zones_without_a_member() -> None:
    rooms = zoned(a="x", b="x", c="y", d="y", e="z")
    zone = {room.node: room.zone for room in rooms}
    assert sorted(zone[node] for node in choose_witnesses(rooms, 2, ["x"], "shop")) == ["y", "z"]
    assert sorted(zone[node] for node in choose_witnesses(rooms, 9, [], "shop")[:3]) == ["x", "y", "z"]
    assert choose_witnesses(rooms, -1, [], "shop") == []


def test_the_witnesses_of_many_deployments_are_spread_over_all_nodes() -> None:
    rooms = [AvailableResources(f"{number:032x}", free_containers=100 - number) for number in range(8)]
    chosen = [node for number in range(100) for node in choose_witnesses(rooms, 2, [], f"deployment-{number}")]
    assert all(12 <= chosen.count(room.node) <= 40 for room in rooms)


def test_a_fixed_host_port_and_the_limit_per_node_bound_the_replicas_of_a_node() -> None:
    fixed = service(ports=(Port(80, host=80),))
    assert per_node_max(service()) == 0
    assert per_node_max(fixed) == 1
    assert per_node_max(service(replicas_per_node_max=2)) == 2
    assert per_node_max(service(replicas_per_node_max=2, ports=(Port(80, host=80),))) == 1
    rooms = [room(A), room(B), room(C)]
    found = distribute(vacancies(7, service(replicas_per_node_max=2)), rooms, {}, {})
    assert sorted(len(slots) for slots in found.invited.values()) == [2, 2, 2]
    assert found.declined == {"web/7": dict.fromkeys((A, B, C), "the limit of replicas per node (2) is reached")}


def test_two_services_with_one_host_port_do_not_share_a_node() -> None:
    both = [Vacancy(f"{name}/1", service(name, ports=(Port(80, host=80),))) for name in ("one", "two", "three")]
    found = distribute(both, [room(A), room(B)], {}, {})
    assert sorted(len(slots) for slots in found.invited.values()) == [1, 1]
    assert found.declined == {
        "three/1": {A: "host port 80/tcp is already in use", B: "host port 80/tcp is already in use"}
    }


def test_a_slot_does_not_go_where_it_failed_before() -> None:
    found = distribute(vacancies(1, service(), frozenset({A})), [room(A)], {}, {})
    assert found.declined == {"web/1": {A: "the replica has already failed on the node"}}


def test_a_global_slot_goes_to_its_own_node_or_to_none() -> None:
    everywhere = service("log", mode=Mode.GLOBAL)
    wanted = [Vacancy(f"log/{node}", everywhere) for node in (A, B, C)]
    found = distribute(wanted, [room(A), room(B)], {}, {})
    assert found.invited == {A: (f"log/{A}",), B: (f"log/{B}",)}
    assert found.declined == {
        f"log/{C}": dict.fromkeys((A, B), "this replica of a global service belongs to another node")
    }


rooms_offered = st.lists(
    st.builds(
        lambda node, containers, cpus, memory: room(
            node, free_containers=containers, free_cpus=cpus / 10, free_memory_bytes=memory
        ),
        st.sampled_from(NODES),
        st.integers(-2, 6),
        st.integers(0, 20),
        st.integers(0, 100),
    ),
    max_size=6,
    unique_by=lambda r: r.node,
)


@given(rooms_offered, st.integers(0, 15), st.integers(0, 4), st.randoms(use_true_random=False))
def test_no_node_is_invited_beyond_its_capacity_and_every_slot_is_placed_or_has_a_reason(
    rooms: list[AvailableResources], count: int, limit: int, rng: random.Random
) -> None:
    needs = service(resources=Resources(reserve_cpus=0.3, reserve_memory_bytes=10), replicas_per_node_max=limit)
    wanted = vacancies(count, needs)
    found = distribute(wanted, rooms, {}, {})
    given_out = [slot for slots in found.invited.values() for slot in slots]
    assert sorted([*given_out, *found.declined]) == sorted(vacancy.slot for vacancy in wanted)
    left = {r.node: r for r in rooms}
    for node, slots in found.invited.items():
        assert not limit or len(slots) <= limit
        for _ in slots:
            assert refusal(requirement(needs), left[node]) is None
            left[node] = after(left[node], requirement(needs))
    for reasons in found.declined.values():
        assert set(reasons) == {r.node for r in rooms}
        assert all(reasons.values())
    shuffled = list(rooms)
    rng.shuffle(shuffled)
    assert distribute(wanted, shuffled, {}, {}).invited == found.invited


# Calls for volunteers


def test_a_sample_has_the_requested_size_and_prefers_higher_weights() -> None:
    weights = {A: 50.0, **dict.fromkeys(NODES[1:], 1.0)}
    first = Counter(sample(weights, 1, random.Random(seed))[0] for seed in range(200))
    assert first[A] > 120
    assert sorted(sample(weights, 99, random.Random(1))) == sorted(weights)
    assert sample({}, 3, random.Random(1)) == []
    assert len(sample(dict.fromkeys(NODES, 0.0), 3, random.Random(1))) == 3


def test_a_call_is_complete_when_all_asked_nodes_have_answered_and_ignores_other_nodes() -> None:
    call = Call(1, (), 0, (A, B))
    answered = []
    for node in (C, A, A, B):
        call.offer(room(node))
        answered.append(call.is_answered)
    assert answered == [False, False, False, True]
    assert set(call.offers) == {A, B}
