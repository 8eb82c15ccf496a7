"""Properties of the decision which node holds a floating address, and of its document entry."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_holders import (
    grade,
    holder_of,
    live_holder,
    lost_holder,
    majority_margin,
    next_turn,
    successors,
    valid_holds,
)
from gary.core.deployments.networks.address_holds import (
    PROBLEM_LENGTH_MAX,
    AddressHold,
    HoldState,
    decode_hold,
    encode_hold,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.spec import Port
from tests.gary.facts import G1, NODES, A, members, promise, service, spec, state, view

ADDRESS = "192.168.1.50"
MEMBERS = NODES[:4]
WEB = spec(service(replicas=len(MEMBERS), ports=(Port(80, host=80),), floating_addresses=(ADDRESS,)))
World = tuple[State, ClusterView]

some_nodes = st.frozensets(st.sampled_from(MEMBERS))


def holds_of(node: NodeId) -> st.SearchStrategy[AddressHold]:
    fields = st.sampled_from(HoldState), st.integers(0, 3), st.just(1), st.sampled_from(["", "failed"])
    return st.builds(AddressHold, st.just(node), st.just(ADDRESS), *fields)


@st.composite
def worlds(draw: st.DrawFn) -> World:
    failing, rebooted, alive = draw(some_nodes), draw(some_nodes), draw(some_nodes) | {A}
    promises = (
        promise(node, f"web/{number}", state=PromiseState.FAILING if node in failing else PromiseState.HEALTHY)
        for number, node in enumerate(sorted(draw(some_nodes)), 1)
    )
    holds = tuple(draw(holds_of(node)) for node in sorted(draw(some_nodes)))
    return state(*promises, specs={G1: WEB}, members=members(*MEMBERS), holds=holds), view(
        alive=alive,
        awaited=draw(some_nodes) - alive,
        draining=draw(some_nodes),
        faults=dict.fromkeys(draw(some_nodes), (HostFault.DATA_UNWRITABLE,)),
        host_epoch=lambda node: 2 if node in rebooted else 0,
    )


def taken_by(node: NodeId, before: State, seen: ClusterView) -> State:
    hold = AddressHold(node, ADDRESS, HoldState.HELD, next_turn(before, seen, ADDRESS), boot_epoch=2)
    return replace(before, holds=(*(each for each in before.holds if each.node != node), hold))


@given(worlds())
def test_a_holder_has_promised_the_address_since_its_host_booted_and_may_still_be_reached(world: World) -> None:
    known, seen = world
    if holder := holder_of(known, seen, ADDRESS):
        assert holder.state is HoldState.HELD
        assert not seen.host_epoch(holder.node)
        assert holder.node in seen.alive or holder.node in seen.awaited


@given(worlds())
def test_only_live_nodes_with_a_healthy_replica_take_the_address_and_one_does_if_nobody_holds_it(world: World) -> None:
    known, seen = world
    healthy = {each.node for each in known.promises if each.state is PromiseState.HEALTHY}
    able = {node for node in healthy if node in seen.alive and not seen.host_epoch(node)}
    found = set(successors(known, seen, ADDRESS))
    assert found <= able if live_holder(known, seen, ADDRESS) else found == able


@given(worlds())
def test_members_with_the_same_facts_agree_whatever_the_order_of_the_entries(world: World) -> None:
    known, seen = world
    other = replace(known, holds=known.holds[::-1]), replace(seen, node=max(seen.alive))
    for decide in (valid_holds, holder_of, successors, next_turn):
        assert decide(*other, ADDRESS) == decide(known, seen, ADDRESS)


@given(worlds())
def test_a_successor_becomes_the_holder_and_no_node_that_is_only_as_good_takes_it_back(world: World) -> None:
    known, seen = world
    for node in successors(known, seen, ADDRESS):
        after = taken_by(node, known, seen)
        holder = live_holder(after, seen, ADDRESS)
        assert holder is not None
        assert holder.node == node
        own = grade(after, seen, ADDRESS, node)
        assert all(grade(after, seen, ADDRESS, each) < own for each in successors(after, seen, ADDRESS))


@given(worlds())
def test_nodes_that_have_failed_to_take_the_address_try_last(world: World) -> None:
    failed = {each.node for each in valid_holds(*world, ADDRESS) if each.problem}
    order = [node in failed for node in successors(*world, ADDRESS)]
    assert order == sorted(order)


@given(worlds())
def test_only_a_node_that_may_be_cut_off_leaves_precedence_to_the_lost_holder(world: World) -> None:
    known, seen = world
    is_minority = 2 * len(seen.alive) < len(MEMBERS)
    assert (majority_margin(known, seen) < 0) is is_minority
    if is_minority and lost_holder(known, seen, ADDRESS) and not live_holder(known, seen, ADDRESS):
        assert next_turn(known, seen, ADDRESS) == 0
    else:
        assert all(next_turn(known, seen, ADDRESS) > each.turn for each in known.holds)


@given(holds_of(A), st.sampled_from([ADDRESS, "2001:db8::1", "www.example.com"]), st.lists(st.integers(0, 9)))
def test_an_entry_is_decoded_as_written_also_with_later_fields(hold: AddressHold, address: str, later: list) -> None:
    fields = msgpack.unpackb(msgpack.packb([*encode_hold(hold), *later]))
    assert decode_hold(f"{A}/{address}", fields) == replace(hold, address=address)


anything = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary() | st.lists(st.integers())


@given(st.text() | st.text().map(f"{A}/".__add__) | st.just(f"{A}/{ADDRESS}"), st.integers(0, 3), anything)
def test_a_damaged_entry_is_refused_or_decodes_to_a_valid_one(key: str, index: int, value: object) -> None:
    fields = encode_hold(AddressHold(A, ADDRESS, HoldState.HELD, 1, 1, "x" * 2 * PROBLEM_LENGTH_MAX))
    fields[index] = value
    try:
        hold = decode_hold(key, fields)
    except (ValueError, TypeError):
        return
    assert f"{hold.node}/{hold.address}" == key
    assert all(type(number) is int and 0 <= number < 2**62 for number in (hold.turn, hold.boot_epoch))
    assert len(hold.problem) <= PROBLEM_LENGTH_MAX


@given(anything)
def test_an_entry_of_another_shape_is_refused(fields: object) -> None:
    with pytest.raises((ValueError, TypeError)):
        decode_hold(f"{A}/{ADDRESS}", fields)
