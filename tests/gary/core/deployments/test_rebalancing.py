"""Tests of the plan of ``gary rebalance``."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.rebalancing import Relocation, relocations
from gary.core.host.resources import AvailableResources
from gary.model.identity import Claim, NodeId, Slot
from gary.spec import Service, Spec
from tests.gary.facts import G1

NODES = tuple(f"{number:032x}" for number in range(1, 6))
_nodes = st.sampled_from(NODES)


def plan(spec: Spec, where: dict[Slot, NodeId], zones: list[str]) -> list[Relocation]:
    promises = tuple(Promise(n, slot, Claim(1, n), G1, 1, PromiseState.HEALTHY) for slot, n in sorted(where.items()))
    rooms = {
        node: AvailableResources(node, node, {"zone": zone, "rack": zone + node[-1]}, ("docker",), 4.0, 2**34, 100)
        for node, zone in zip(NODES, zones, strict=True)
    }
    view = ClusterView(NODES[0], dict.fromkeys(NODES, 1))
    return list(relocations(State(specs={G1: spec}, promises=promises), view, rooms))


@given(
    st.lists(st.lists(_nodes, min_size=1, max_size=7), min_size=1, max_size=3),
    st.lists(st.sampled_from("xyz"), min_size=len(NODES), max_size=len(NODES)),
    st.sampled_from([(), ("node.labels.zone",), ("node.labels.zone", "node.labels.rack")]),
)
def test_repeated_rebalancing_reaches_an_even_placement_and_never_returns_to_an_earlier_one(
    replicas: list[list[NodeId]], zones: list[str], spread: tuple[str, ...]
) -> None:
    services = tuple(Service(f"s{n}", image="img", replicas=len(on), spread=spread) for n, on in enumerate(replicas))
    where = {f"s{n}/{index}": node for n, on in enumerate(replicas) for index, node in enumerate(on, 1)}
    seen = [dict(where)]
    while moves := plan(Spec("shop", services), where, zones):
        assert len({move.slots for move in moves}) == len(moves)
        for move in moves:
            where[move.slots[0]] = move.target
            assert where not in seen
            seen.append(dict(where))

    for service in services:
        own = [node for slot, node in where.items() if slot.startswith(service.name)]
        assert len({zones[NODES.index(node)] for node in own}) == min(len(own), len(set(zones)))
        if not spread:
            assert max(map(own.count, NODES)) - min(map(own.count, NODES)) <= 1
