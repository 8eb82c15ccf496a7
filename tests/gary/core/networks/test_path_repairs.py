"""Property tests for path reports and the routes that follow from them."""

from __future__ import annotations

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from gary.core.host.path_reports import PathReport, decode_report, encode_report
from gary.core.networks.path_repairs import Reports, routes

NODES = [f"{number:032x}" for number in range(5)]
nodes = st.sampled_from(NODES)
peers = st.lists(nodes, max_size=2).map(tuple)
mtus = st.lists(st.tuples(nodes, st.integers(576, 1400)), max_size=2).map(tuple)
path_reports = st.builds(PathReport, peers, peers, mtus, peers, st.booleans())


@given(path_reports)
def test_a_report_survives_encoding(report: PathReport) -> None:
    assert decode_report(msgpack.unpackb(msgpack.packb(encode_report(report)))) == report


@given(st.dictionaries(nodes, path_reports), st.sets(nodes, min_size=3))
def test_both_ends_choose_the_same_mtu_and_the_same_relay_in_their_network(reports: Reports, hosts: set[str]) -> None:
    network = {host: [f"subnet of {host}"] for host in sorted(hosts)}
    table = {(host, route.node): route for host in hosts for route in routes(host, [network], reports, NODES)}
    for (source, target), route in table.items():
        back = table[target, source]
        assert route.mtu == back.mtu
        if route.via != target:
            assert route.via == back.via
            assert table[route.via, target].via == target
