"""The tunnel's packets fit the host's route to each peer."""

import pytest

from gary.daemon.networks.route_mtus import route_limit, with_route_limits
from gary.network.base import Peer
from tests.engines.namespaces import Machine
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_engines


@pytest.mark.parametrize("endpoint", ["127.0.0.1:51820", "unresolved:51820", "nonsense", "127.0.0.1:99999"])
def test_a_peer_without_a_narrow_route_keeps_the_mtu(endpoint):
    assert route_limit(endpoint, 1420) == 1420


@pytest.mark.engine
def test_each_peer_gets_the_limit_of_its_own_route_unless_probes_have_found_a_lower_one():
    require_engines()
    machine = Machine()
    machine.power_on()
    try:
        for number, mtu in enumerate((1500, 1450, 1280)):
            addresses = (
                f"address add 192.0.{number}.1/24 dev v{number}\naddress add fd0{number}::1/64 dev v{number} nodad"
            )
            link = f"link add v{number} mtu {mtu} up type veth peer name w{number}\nlink set w{number} up"
            machine.run(["ip", "-batch", "-"], stdin=f"{link}\n{addresses}\n")
        endpoints = [f"192.0.{n}.2:51820" for n in range(3)] + [f"[fd0{n}::2]:51820" for n in range(3)]
        peers = [Peer(b"", endpoint, ("a", "b"), mtus=(("b", 1300),)) for endpoint in endpoints]
        limited = in_namespace(machine.network, lambda: with_route_limits(peers, 1420))
    finally:
        machine.power_off()
    assert [dict(peer.mtus).get("a") for peer in limited] == [None, 1376, 1216, None, 1360, 1200]
    assert [dict(peer.mtus)["b"] for peer in limited] == [1300, 1300, 1216, 1300, 1300, 1200]
