"""The cleanup of the hosts that tests share."""

import pytest

pytestmark = [pytest.mark.engine, pytest.mark.soak]

START_ROUTER = """
ip netns add router
setsid --fork wireguard-go -f router0 </dev/null >/dev/null 2>&1
until wg show router0 >/dev/null 2>&1; do sleep 0.02; done
"""


@pytest.mark.parametrize("is_complete", [True, False])
def test_a_router_is_removed_and_only_a_remaining_wireguard_go_costs_a_reboot(hosts, is_complete):
    host = hosts.hosts[0]
    host.machine.run(["sh", "-ec", START_ROUTER + "ip link set router0 netns router" * is_complete])
    init = host.machine.first_pid

    host.remove_routers(timeout_s=30 if is_complete else 1)

    assert host.machine.run(["sh", "-c", "ip netns; wg show interfaces"]) == ""
    assert (host.machine.first_pid == init) == is_complete
    assert host.engine.answers()
