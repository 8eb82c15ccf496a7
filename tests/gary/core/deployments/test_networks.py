"""Tests of address allocation in private networks, including members with stale or conflicting views."""

from __future__ import annotations

import re
from dataclasses import replace
from ipaddress import IPv4Network

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import FactReader
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_allocation import is_occupied
from gary.core.deployments.networks.address_claims import (
    ATTEMPTS_MAX,
    Claims,
    RangeHistory,
    claims,
    next_range,
)
from gary.core.deployments.networks.addresses import (
    MEMBER_SUBNETS,
    SPACE,
    Layout,
    RangeClaim,
    SubnetClaim,
    VirtualClaim,
)
from gary.core.messaging.messages import Acceptance, Invitation
from gary.model.identity import Generation, NodeId
from gary.spec import Network, RuntimeName
from tests.gary.core.deployments.hosts import NET, Host, address_of, application, assert_sound, settle
from tests.gary.epochs import begin, meet, write
from tests.gary.facts import G2, G3, INSTANCE, NODES, A, B, C, service, spec, view
from tests.gary.members import ID, Member, group, later, talk

MANY = tuple(f"{number:032x}" for number in range(1, 21))


# Convergence

STEPS = (*("keep",) * 6, "claim", "meet", "meet", "drop", "begin", "deploy", "occupy", "leave")
_steps = st.lists(
    st.tuples(st.sampled_from(STEPS), st.integers(0, 3), st.integers(0, 3), st.sets(st.sampled_from(NODES))),
    max_size=40,
)


@given(_steps)
def test_every_container_ends_up_with_a_unique_address_after_any_history(
    steps: list[tuple[str, int, int, set[NodeId]]],
) -> None:
    hosts = application(NODES[2:6], service(replicas=9, networks=("back", "front")))
    gone: list[Host] = []
    for number, (step, index, other, alive) in enumerate(steps, 2):
        host = hosts[index]
        if host in gone:
            continue
        match step:
            case "keep":
                host.keep(f"web/{2 * other + 1}", f"web/{2 * other + 2}")
                host.claim(alive)
            case "drop" if host.slots:
                host.drop(min(host.slots))
            case "claim":
                host.claim(alive)
            case "begin":
                begin(host.copy, frozenset(host.slots))
            case "meet" if hosts[other] not in gone:
                meet(host.copy, hosts[other].copy)
            case "deploy":
                generation = Generation(INSTANCE, number << 16, host.node)
                networks = (("back", "front"), ("back",), ("default", "front"), ())[other]
                services = (service(replicas=9, networks=networks), service(f"later-{other}"))
                write(host.copy, lambda draft, g=generation, s=services: draft.deploy(g, spec(*s)))  # type: ignore[misc]
            case "occupy":
                host.occupied = tuple(host.state.network.allocation.ranges.values())[:other]
            case "leave" if index:
                for slot in sorted(host.slots):
                    host.drop(slot)
                write(host.copy, lambda draft: draft.leave())
                meet(host.copy, hosts[0].copy)
                gone.append(host)
        assert list(host.copy.document.facts.items()) == list(FactReader(host.copy.document.replica).read()[0].items())
        assert host.copy.document.state == Document(host.copy.document.replica, host.copy.document.node).state
    staying = [host for host in hosts if host not in gone]
    settle(staying)
    assert_sound(staying)
    for network in staying[0].state.network.own:
        assert set(staying[0].state.network.allocation.subnets(network)) <= {host.node for host in staying}


@pytest.mark.long
def test_twenty_members_that_join_at_once_get_distinct_addresses() -> None:
    hosts = application(MANY, service(replicas=20))
    hosts[0].claim(MANY)
    meet(*(host.copy for host in hosts))
    for index, host in enumerate(hosts, 1):
        host.keep(f"web/{index}")
        host.claim(MANY)
    before = [host.addresses() for host in hosts]
    settle(hosts)
    assert_sound(hosts)
    assert [host.addresses() for host in hosts] == before


def test_one_member_runs_sixty_containers() -> None:
    (host,) = application([A], service(replicas=60))
    host.keep(*(f"web/{index}" for index in range(1, 61)))
    assert len(host.claim([A]).subnets) == 5
    assert_sound([host])
    assert host.claim([A]) == Claims()


@pytest.mark.long
def test_the_last_surviving_host_gets_addresses_for_all_containers() -> None:
    hosts = application(MANY, service(replicas=280))
    for number, host in enumerate(hosts):
        host.keep(*(f"web/{number * 14 + index}" for index in range(1, 15)))
    settle(hosts)
    *lost, last = hosts
    before, taken = last.addresses(), {address for host in lost for address in host.addresses().values()}
    last.keep(*(f"web/{index}" for index in range(1, 281)))
    last.claim([last.node])
    assert_sound([last])
    assert last.addresses().items() >= before.items()
    assert taken.isdisjoint(last.addresses().values()), "the lost hosts may come back"


# Conflicting claims


def test_the_older_of_two_ranges_wins_and_its_addresses_stay_the_same() -> None:
    one, other = application([A, B])
    one.keep("web/1")
    one.claim([A])
    other.occupied = tuple(claim.addresses for claim in one.state.ranges)
    other.keep("web/2")
    other.claim([B])
    other.occupied = ()
    assert one.state.network.allocation.ranges.get(NET) != other.state.network.allocation.ranges.get(NET)
    before = one.state.network.allocation.ranges.get(NET), one.addresses()
    settle([one, other])
    assert_sound([one, other])
    assert (one.state.network.allocation.ranges.get(NET), one.addresses()) == before


def test_a_host_with_a_conflicting_range_claims_another_one_once_it_runs_a_slot() -> None:
    one, other = application([A, B])
    one.claim()
    meet(one.copy, other.copy)
    former = one.state.network.allocation.ranges.get(NET)
    assert former is not None
    other.occupied = (IPv4Network((int(former[0]) & ~0xFFFF, 16)),)
    assert is_occupied(former, other.occupied)
    assert other.claim() == Claims()
    other.keep("web/1")
    settle([one, other])
    assert_sound([one, other])
    network = one.state.network.allocation.ranges.get(NET)
    assert network is not None
    assert not is_occupied(network, other.occupied)


def test_new_ranges_are_spread_over_the_part_of_the_pool_that_a_large_route_leaves_free() -> None:
    (host,) = application([A])
    route, _ = SPACE.subnets()
    drawn = {next_range(host.state, f"network-{number}", [route], SPACE, RangeHistory()) for number in range(40)}
    assert len(drawn) >= 38
    assert not any(found is None or found.overlaps(route) for found in drawn)


def test_a_host_tries_a_limited_number_of_ranges_and_none_twice() -> None:
    (host,) = application([A])
    history = RangeHistory()
    for _ in range(ATTEMPTS_MAX):
        found = next_range(host.state, NET, (), SPACE, history)
        assert found is not None
        assert found not in history.tried
        history = RangeHistory(tried=(*history.tried, found))
    assert next_range(host.state, NET, (), SPACE, history) is None


def test_of_two_networks_that_claim_one_range_the_earlier_claim_wins() -> None:
    one, other = application([A, B], service("db", networks=("back",)), service("web", networks=("front",)))
    for host, network, since in ((one, "front", 2), (other, "back", 5)):
        claim = RangeClaim(host.node, network, 0, since, IPv4Network("10.130.16.0/20"))
        write(host.copy, lambda draft, claim=claim: draft.claim_range(claim))  # type: ignore[misc]
    meet(one.copy, other.copy)
    assert set(one.state.network.allocation.ranges) == {"front"}
    one.keep("db/1")
    other.keep("web/1")
    settle([one, other])
    assert_sound([one, other])
    assert one.state.network.allocation.ranges["front"] == IPv4Network("10.130.16.0/20")


def test_a_member_that_loses_a_subnet_claims_another_one_for_its_containers() -> None:
    one, other = application([A, B])
    for host, lamport in ((one, 7), (other, 5)):
        host.keep(f"web/{lamport}")
        claim = SubnetClaim(host.node, NET, lamport, 9)
        write(host.copy, lambda draft, claim=claim: draft.claim_subnets(NET, [claim]))  # type: ignore[misc]
        host.claim([host.node])
    before = other.addresses()
    meet(one.copy, other.copy)
    assert one.addresses() == {"web/7": ""}
    settle([one, other])
    assert_sound([one, other])
    assert other.addresses() == before


def test_a_returning_slot_does_not_take_an_address_that_was_reassigned() -> None:
    (host,) = application([A], service(replicas=20))
    host.keep(*(f"web/{index}" for index in range(1, 15)))
    host.claim()
    host.drop("web/1")
    host.keep("web/20")
    host.claim()
    before = host.addresses()
    assert len(host.state.network.allocation.subnets(NET)[A]) == 1
    host.keep("web/1")
    host.claim()
    assert_sound([host])
    assert host.addresses().items() >= before.items()


def test_a_container_that_outlives_its_promise_keeps_its_address() -> None:
    (host,) = application([A])
    host.keep("web/1")
    host.claim()
    host.promise("web/1", PromiseState.WITHDRAWN)
    begin(host.copy, frozenset(host.slots))
    before = host.addresses()
    host.keep("web/2")
    host.claim()
    assert_sound([host])
    assert host.addresses()["web/1"] == before["web/1"]


# Lifetime of claims


def test_addresses_survive_epochs_even_on_a_host_that_is_down() -> None:
    hosts = application([A, B, C])
    for index, host in enumerate(hosts, 1):
        host.keep(f"web/{index}")
    settle(hosts)
    before = [host.addresses() for host in hosts], [host.state.network.allocation.subnets(NET) for host in hosts]
    for number in range(4):
        begin(hosts[number % 2].copy)
        meet(hosts[0].copy, hosts[1].copy)
        assert address_of(hosts[0].state, C, "web/3") == before[0][2]["web/3"]
    settle(hosts)
    assert (
        [host.addresses() for host in hosts],
        [host.state.network.allocation.subnets(NET) for host in hosts],
    ) == before


@pytest.mark.parametrize("role", [MemberRole.LEFT, MemberRole.FORGOTTEN])
def test_the_subnets_of_a_member_that_left_or_was_forgotten_are_freed(role: MemberRole) -> None:
    one, other = application([A, B])
    other.keep("web/1")
    settle([one, other])
    assert set(one.state.network.allocation.subnets(NET)) == {B}
    if role is MemberRole.LEFT:
        write(other.copy, lambda draft: draft.leave())
        meet(one.copy, other.copy)
    else:
        write(one.copy, lambda draft: draft.forget(B))
    assert one.state.members[B].role is role
    assert one.state.network.allocation.subnets(NET) == {}
    for _ in range(2):
        begin(one.copy)
    assert (one.state.subnets, one.state.addresses) == ((), ())


def test_a_member_that_rejoins_does_not_get_its_old_subnets_back() -> None:
    one, other = application([A, B])
    other.keep("web/1")
    settle([one, other])
    write(other.copy, lambda draft: draft.leave())
    meet(one.copy, other.copy)
    write(one.copy, lambda draft: draft.invite(B))
    assert B in one.state.holders
    assert one.state.network.allocation.subnets(NET) == {}


def test_subnets_of_forgotten_members_are_reused_when_none_are_free() -> None:
    one, other = application([A, B], service(replicas=5000))
    claims_ = [SubnetClaim(B, NET, 1, subnet) for subnet in MEMBER_SUBNETS]
    write(other.copy, lambda draft: draft.claim_subnets(NET, claims_))
    meet(one.copy, other.copy)
    one.keep("web/1")
    one.claim()
    assert one.addresses() == {"web/1": ""}
    assert one.claim() == Claims()
    write(one.copy, lambda draft: draft.forget(B))
    one.claim()
    assert_sound([one])


# Virtual addresses of services


@pytest.mark.long
def test_the_address_of_a_service_never_changes_whatever_else_is_deployed() -> None:
    (host,) = application([A], service("db"))
    host.keep("db/1")
    host.claim()
    address = dict(host.network().names)["db"]
    for clock in range(2, 9):
        others = [service(f"other-{clock}-{number}") for number in range(40)]
        generation = Generation(INSTANCE, clock << 16, A)
        services = (*others, service("db")) if clock % 2 else others
        write(host.copy, lambda draft, g=generation, s=services: draft.deploy(g, spec(*s)))  # type: ignore[misc]
        host.claim()
        begin(host.copy)
        names = dict(host.network().names)
        assert names.get("db", address) == address
        assert len({names[other.name] for other in others}) == len(others)


def test_two_partitions_that_add_the_same_service_give_it_the_same_address() -> None:
    one, other = application([A, B])
    for host in (one, other):
        host.keep("web/1")
        host.claim([host.node])
    assert one.network().virtual[0].address == other.network().virtual[0].address


_claims = st.lists(
    st.builds(
        VirtualClaim,
        st.sampled_from(NODES),
        st.just(NET),
        st.sampled_from("abcd"),
        st.integers(0, 5),
        st.integers(3600, 3604),
    ),
    unique_by=lambda claim: (claim.node, claim.service),
)


@given(_claims, _claims)
def test_services_never_share_an_address_and_a_conflict_does_not_move_other_services(
    one: list[VirtualClaim], more: list[VirtualClaim]
) -> None:
    all_claims = {(claim.node, claim.service): claim for claim in (*more, *one)}.values()
    fresh = [claim for claim in all_claims if claim not in one]
    before, after = (
        State(virtuals=tuple(given)).network.allocation.virtual_offsets(NET) for given in (one, all_claims)
    )
    assert len(set(after.values())) == len(after)
    for name, offset in before.items():
        if not [claim for claim in fresh if claim.service == name or claim.offset == offset]:
            assert after[name] == offset


def test_no_virtual_address_is_claimed_when_no_claim_can_be_older() -> None:
    (host,) = application([A], service("db"))
    taken = tuple(VirtualClaim(B, NET, f"former-{offset}", 0, offset) for offset in Layout().virtual_offsets)
    state = replace(host.state, virtuals=taken)
    assert claims(state, view(A, [A]), (), ()).virtuals == ()


@given(st.lists(st.sets(st.integers(0, 40).map("s{}".format), min_size=10, max_size=15), max_size=4))
def test_new_services_reuse_the_virtual_addresses_of_removed_ones_and_move_no_others(deploys: list[set[str]]) -> None:
    (host,), small = application([A], service("a")), (Network(NET, subnet="10.99.0.0/25"),)
    before: dict[str, int] = {}
    for number, names in enumerate(deploys, 2):
        draft = host.copy.document.draft()
        draft.deploy(Generation(INSTANCE, number << 16, A), replace(spec(*map(service, sorted(names))), networks=small))
        host.copy.document.commit(draft)
        host.claim([A])
        begin(host.copy, frozenset())
        after = {name: host.state.network.allocation.virtual_offsets(NET)[name] for name in names}
        assert all(after[name] == before[name] for name in names & before.keys())
        assert len(host.state.virtuals) <= 15
        before = after


def test_host_network_and_process_services_get_no_addresses() -> None:
    own, process = service("own", network_mode="host"), service("process", runtime=RuntimeName.PROCESS)
    (host,) = application([A], own, process)
    host.keep("own/1", "process/1")
    assert host.claim() == Claims()
    (host,) = application([A], own, process, service("web"))
    host.keep("own/1", "process/1", "web/1")
    host.claim()
    assert [given.slot for given in host.state.addresses] == ["web/1"]
    assert {name for name, _ in host.network().names if "shop" not in name} == {"web", "tasks.web", "web.1"}


# When members claim


def test_members_claim_addresses_once_they_have_networks_and_then_stop_writing() -> None:
    members = group(A, B, C)
    later(members, 1.0)
    talk(members)
    assert members[A].document.state.addresses == ()
    for member in members.values():
        member.has_networks = True
    for _ in range(4):
        later(members, 1.0)
        talk(members)
    doc_state = members[A].document.state
    assert len({address_of(doc_state, node, member.keeps.slot) for node, member in members.items()} - {""}) == 3
    assert set(doc_state.network.allocation.virtual_offsets(NET)) == {"web"}
    changes = members[A].document.replica.change_count
    for _ in range(4):
        later(members, 60.0)
        talk(members)
    assert members[A].document.replica.change_count == changes


def with_a_vacant_slot() -> dict[NodeId, Member]:
    """Return members A and B, which run one slot each. web/3 is unassigned."""
    members = group(A, B)
    for member in members.values():
        member.has_networks = True
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3))))
    talk(members)
    return members


def test_a_host_with_a_conflicting_address_range_declines_a_slot() -> None:
    members = with_a_vacant_slot()
    members[A].deployment.evaluate(members[A].now)
    talk(members)
    network = members[B].document.state.network.allocation.ranges.get(NET)
    assert network is not None
    members[B].occupied = (network,)
    members[B].hear(A, Invitation(1, ID, ("web/3",), b""))
    members[B].flush()
    (answer,) = [message for _, message in members[B].sent if isinstance(message, Acceptance)]
    ((slot, reason),) = answer.declined
    assert (slot, re.sub(r"10\.[0-9./]+", "RANGE", reason)) == (
        "web/3",
        "the network's address range RANGE is already in use on this host",
    )


def test_a_host_without_private_networks_declines_only_services_that_need_them() -> None:
    for networks, declined in (((), ()), (("back",), (("web/3", "private networks are not available on the host"),))):
        members = with_a_vacant_slot()
        members[B].has_networks = False
        members[A].write(lambda draft, n=networks: draft.deploy(G3, spec(service(replicas=3, networks=n))))  # type: ignore[misc]
        talk(members)
        members[B].hear(A, Invitation(1, ID, ("web/3",), b""))
        members[B].flush()
        (answer,) = [message for _, message in members[B].sent if isinstance(message, Acceptance)]
        assert answer.declined == declined


def test_accepting_a_slot_claims_its_address_in_the_same_change() -> None:
    members = with_a_vacant_slot()
    before = members[B].document.replica.change_count
    members[B].hear(A, Invitation(1, ID, ("web/3",), b""))
    doc_state = members[B].document.state
    assert [given.slot for given in doc_state.addresses if given.node == B] == ["web/2", "web/3"]
    assert doc_state.promise(B, "web/3") is not None
    assert members[B].document.replica.change_count == before + 1


# Malformed claims


@pytest.mark.parametrize(
    ("place", "value"),
    [
        (f"ranges/{A}/default", [0, 1, "10.130.16.0/21"]),
        (f"ranges/{A}/default", [0, 1, "8.8.0.0/20"]),
        (f"ranges/{A}/default", [0, 1, "10.130.17.0/20"]),
        (f"ranges/{A}/default", [0, 1, 7]),
        (f"subnets/{A}/default", [[1, 0]]),
        (f"subnets/{A}/default", [[1, 224]]),
        (f"subnets/{A}/default", 7),
        (f"addresses/{A}/default/web/1", [4096]),
        (f"addresses/{A}/default/web/1", [-1]),
        (f"virtuals/{A}/default/web", [1, 4096]),
        (f"virtuals/{A}/default/web", []),
        (f"ranges/{A}", [0, 1, "10.130.16.0/20"]),
        (f"subnets/{A}/No", [[1, 1]]),
        (f"addresses/{A}/default", [18]),
    ],
)
def test_an_invalid_claim_is_counted_as_malformed_and_changes_nothing_else(place: str, value: object) -> None:
    one, other = application([A, B])
    other.keep("web/1")
    other.claim([B])
    before = other.state
    meet(one.copy, other.copy)
    one.copy.write_raw("meta", place, msgpack.packb(value))
    meet(one.copy, other.copy)
    assert other.state == replace(before, malformed=1)
