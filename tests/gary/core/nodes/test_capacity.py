"""Tests of what a profile tells about a node's use of its limits, and of the ``capacity`` check of ``gary doctor``."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.keys import KeyPair
from gary.core.commands.doctor.capacity import Limit, capacity, shortages
from gary.core.commands.doctor.facts import CapacityFacts, HostFacts
from gary.core.commands.doctor.findings import Severity
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import MEMORY_STEP_BYTES, Amounts, Profile, decode_profile, encode_profile

MIB, GIB = 1 << 20, 1 << 30
KEY = KeyPair(b"k" * 32).public
HOST = Amounts(100, 2.0, 4 * GIB - 77 * MIB)
amounts = st.builds(Amounts, st.integers(0, 300), st.integers(0, 800).map(lambda n: n / 100), st.integers(0, 8 * GIB))


def advertised(total: Amounts, used: Amounts, *, is_engine_up: bool = True) -> Profile:
    """Return the profile that other nodes receive from a node that uses ``used`` of ``total``."""
    offered = total if is_engine_up else Amounts()
    room = AvailableResources(
        "a" * 32,
        runtimes=("docker",) if is_engine_up else (),
        free_cpus=offered.cpus - used.cpus,
        free_memory_bytes=offered.memory_bytes - used.memory_bytes,
        free_containers=total.containers - used.containers,
    )
    own = Profile("a", KEY, room, total.cpus, total.memory_bytes, used.containers, total.containers, "")
    assert own.used() == used
    received = decode_profile(encode_profile(own))
    assert received is not None
    return received


@given(amounts, amounts, st.booleans())
def test_a_received_profile_bounds_what_the_node_uses(total: Amounts, used: Amounts, is_engine_up: bool) -> None:
    profile = advertised(total, used, is_engine_up=is_engine_up)
    shown, least = profile.used(), profile.used_at_least()
    assert shown.cpus == least.cpus == used.cpus
    assert 0.8 * used.containers <= shown.containers == least.containers <= used.containers
    assert least.memory_bytes <= used.memory_bytes <= shown.memory_bytes < used.memory_bytes + MEMORY_STEP_BYTES


@pytest.mark.parametrize("used", [Amounts(), Amounts(3, 0.1, 96 * MIB), Amounts(99, 1.75, GIB), HOST])
def test_an_idle_node_a_full_node_and_round_reservations_are_received_exactly(used: Amounts) -> None:
    assert advertised(HOST, used).used() == used


def test_most_new_containers_do_not_change_the_profile() -> None:
    uses = [Amounts(count, 0.0, count * 32 * MIB) for count in range(20, 80)]
    assert len({encode_profile(advertised(HOST, used)) for used in uses}) <= len(uses) / 2


@given(st.lists(st.tuples(amounts, amounts, st.booleans()), max_size=5), st.sampled_from(Limit))
def test_a_shortage_is_what_remains_after_filling_the_other_nodes(
    drawn: list[tuple[Amounts, Amounts, bool]], limit: Limit
) -> None:
    nodes = [CapacityFacts(f"n{index}", *fields) for index, fields in enumerate(drawn)]
    expected = {}
    for lost in nodes:
        remaining = round(100 * limit.of(lost.used))
        for other in nodes:
            if other is not lost and other.is_accepting and limit.of(other.used) < limit.of(other.total):
                remaining -= round(100 * (limit.of(other.total) - limit.of(other.used)))
        if remaining > 0:
            expected[lost.name] = remaining
    found = shortages(nodes, limit)
    assert {shortage.host: round(100 * shortage.amount) for shortage in found} == expected
    assert [shortage.amount for shortage in found] == sorted((shortage.amount for shortage in found), reverse=True)


@pytest.mark.parametrize(
    ("used", "lack", "setting"),
    [
        (Amounts(containers=60), "20 more containers", "containers_max"),
        (Amounts(cpus=1.1), "0.2 more reserved CPU", "reservations.cpus"),
        (Amounts(memory_bytes=3 * GIB), "2.1 GiB more reserved memory", "reservations.memory"),
    ],
)
def test_the_warning_names_the_host_the_limit_the_amount_and_the_setting(
    used: Amounts, lack: str, setting: str
) -> None:
    [found] = capacity(HostFacts(capacities=(CapacityFacts("a", HOST, used), CapacityFacts("b", HOST, used))))
    assert found.verdict is Severity.WARNING
    assert (
        found.what == f"if a is lost, the other nodes need room for at least {lack}; the loss of b would not fit either"
    )
    assert setting in found.remedy


def test_a_single_node_and_a_cluster_with_just_enough_room_get_no_warning() -> None:
    half = CapacityFacts("a", HOST, Amounts(50, 1.0, HOST.memory_bytes // 2))
    assert not list(capacity(HostFacts(capacities=(half,))))
    [found] = capacity(HostFacts(capacities=(half, replace(half, name="b"))))
    assert found.verdict is Severity.OK
