"""In real namespaces, a host tells whether its clients may still use a container that is out of service."""

from __future__ import annotations

import contextlib

import pytest

from gary.network.base import Standing
from gary.network.testing import SHOP, network
from tests.gary.network.published import NEAR, TO_NEAR, echoes, run_container, seconds_until, site
from tests.gary.network.test_fence import NEIGHBOUR, connected
from tests.gary.network.test_open_connections import apply

pytestmark = pytest.mark.engine

ID = network(SHOP, 1).id


def with_clients(place):
    return [name for name in ("entry", "other") if getattr(place, name).agent.has_clients(ID)]


def test_a_client_counts_on_its_own_host_while_it_is_connected_or_may_have_cached_the_address():
    with site() as place:
        neighbour = run_container(place.entry, NEIGHBOUR)
        through_router = {
            "entry": [(neighbour, TO_NEAR, 80), (place.other.place, place.entry.place.address, 8080)],
            "other": [(place.far, TO_NEAR, 80), (place.entry.place, place.other.place.address, 8080)],
        }
        for host, ways in through_router.items():
            for client, *to in ways:
                apply(place, Standing.HEALTHY)
                with contextlib.ExitStack() as stack:
                    connected(stack, client, place.near, *to)
                    assert with_clients(place) == []
                    apply(place, Standing.EXPECTED)
                    assert with_clients(place) == [host]
                    assert not getattr(place, host).agent.has_clients("0000ffff")
                seconds_until(lambda: with_clients(place) == [])

        with contextlib.ExitStack() as stack:
            connected(stack, place.far, place.near, NEAR, 80)
        assert with_clients(place) == ["other"]

        with neighbour.datagrams() as client, place.near.datagrams(53) as server:
            assert echoes(client, server, (TO_NEAR, 53))
        assert with_clients(place) == ["entry", "other"]
