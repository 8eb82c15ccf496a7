"""Tests of which faults of hosts are problems of a deployment."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.networks.endpoints_json import endpoint_rows
from gary.core.deployments.documents.state import State
from gary.core.deployments.status.problems import problems
from gary.model.host_faults import HostFault
from gary.spec import Port
from tests.gary.core.status.test_views import TWO, report
from tests.gary.facts import G1, NODES, A, B, C, promise, service, spec, state, view

ALONE = state(promise(B))
SPREAD = state(promise(A), promise(B, "web/2"), specs=TWO)
PUBLISHED = state(promise(B), specs={G1: spec(service(ingress=(Port(80, host=80),)))})
BLOCKED, HUNG = (HostFault.TUNNEL_BLOCKED,), (HostFault.ENGINE_NOT_RESPONDING,)


@pytest.mark.parametrize(
    ("deployed", "reported", "expected"),
    [
        (ALONE, {"faults": {B: BLOCKED}}, []),
        (PUBLISHED, {"faults": {C: HUNG}}, []),
        (PUBLISHED, {"faults": {C: BLOCKED}, "unreachable": {C: (A, B), B: (C,)}}, [(C, "tunnel_blocked")]),
        (PUBLISHED, {"faults": {C: BLOCKED}, "entries": {"web": (A,)}}, []),
        (PUBLISHED, {"entries": {"web": ()}}, [("", "port_closed")]),
        (PUBLISHED, {"unreachable": {A: (C,), C: (A,)}}, []),
        (PUBLISHED, {"unreachable": {B: (C,), C: (B,)}}, [(C, "unreachable")]),
    ],
)
def test_a_fault_counts_only_if_requests_depend_on_it(deployed: State, reported: Any, expected: object) -> None:
    assert [
        (each.node, each.code) for each in problems(deployed, replace(view(), **reported), {}, str, 0.0)
    ] == expected


@given(st.dictionaries(st.sampled_from(NODES), st.tuples(st.sampled_from(HostFault))))
def test_exactly_the_faulty_hosts_with_replicas_are_named(faults: Any) -> None:
    assert {each.node for each in problems(SPREAD, replace(view(), faults=faults), {}, str, 0.0)} == {
        A,
        B,
    } & faults.keys()


@pytest.mark.parametrize(("faulty", "expected"), [((B,), [A]), ((A, B), [A, B])])
def test_endpoints_omit_a_faulty_host_unless_all_are_faulty(faulty: tuple[str, ...], expected: list[str]) -> None:
    seen, reports = replace(view(), faults=dict.fromkeys(faulty, HUNG)), {A: report(A, "web/1"), B: report(B, "web/2")}
    assert [row["node"] for row in endpoint_rows(SPREAD, seen, str, reports)] == expected
