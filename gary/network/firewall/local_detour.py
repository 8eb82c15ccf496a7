"""Rules on the host's bridges that send the traffic between its containers through the router.

The router translates a virtual IP to a replica's address, and must translate the replies back. It leaves the client's
address unchanged, so a replica on the client's host would reply directly. A bridge cannot tell such a reply from other
traffic, so all unicast IPv4 between the containers takes the detour.

The same rules mark the frames for the router. Without that mark, as after a flush of the host's firewall, the router
replaces the client's address with its own, and so gets the replies of new connections anyway.

The router filters the traffic of ``enclosures``. What would avoid the detour is dropped here: their broadcasts, and
packets with a source address from another network.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from itertools import product
from typing import Final

from gary.network.base import NetworkFailed, NetworkSettings, PrivateNetwork
from gary.network.devices import DETOUR_MARK, mac_address
from gary.network.firewall.firewall_tables import FirewallTables
from gary.network.ip_ranges import merged
from gary.network.system_tools import table_removal

_log = logging.getLogger(__name__)

_RULES: Final = """\
table bridge {table} {{
    chain sent {{
        # With br_netfilter, the host must track a packet only once: when it comes back from the router.
        type filter hook prerouting priority filter; policy accept;
        ether daddr {no_router} ether saddr {no_router} meta pkttype other \
ip saddr . ip daddr {{ {pairs} }} notrack ether daddr set {router}
    }}
    chain passing {{
        # The host's own frames do not pass this hook, and replies to them take no detour.
        type filter hook forward priority filter; policy accept;
        {enclosing}
        ether daddr {router} ip saddr {{ {own} }} ether saddr set {mark}
    }}
}}
"""
"""Matches addresses, because many kernels lack the module that matches a bridge's name."""
_NO_ROUTER: Final = f"& ff:ff:ff:ff:00:00 != {mac_address(0)}"


def detour_rules(own: Sequence[PrivateNetwork], local: Sequence[PrivateNetwork], settings: NetworkSettings) -> str:
    """Return the ``nft`` input for the detour to the containers in the subnets of ``own``, or for its removal.

    ``local`` has the same networks, with the subnets of other agents on this host added.
    """
    removal = table_removal("bridge", settings.namespace)
    if not own:
        return removal
    pairs = (pair for ours, here in zip(own, local, strict=True) for pair in product(_merged([here]), _merged([ours])))
    return removal + _RULES.format(
        table=settings.namespace,
        no_router=_NO_ROUTER,
        pairs=", ".join(f"{source} . {target}" for source, target in pairs),
        own=", ".join(_merged(own)),
        router=mac_address(settings.port),
        mark=DETOUR_MARK,
        enclosing="; ".join(rule for network in local if network.enclosures for rule in _enclosure_rules(network)),
    )


def _enclosure_rules(network: PrivateNetwork) -> list[str]:
    direct, addresses = f"ether daddr {_NO_ROUTER} ether saddr {_NO_ROUTER}", network.addresses
    return [
        f"{direct} ip saddr {{ {', '.join(merged(network.enclosed))} }} drop",
        f"{direct} ip daddr {addresses} ip saddr != {addresses} drop",
    ]


def _merged(networks: Sequence[PrivateNetwork]) -> list[str]:
    return merged(subnet for each in networks for subnet in each.subnets)


class Detour:
    """Loads the rules. Only ``enclosures`` need them, so a failure is a warning, and is logged once."""

    def __init__(self, host: FirewallTables) -> None:
        self._host = host
        self.failures = 0
        """The number of loads that have failed since the last success."""

    async def load(self, rules: str) -> None:
        try:
            await self._host.load("detour", rules)
        except NetworkFailed as failure:
            if not self.failures:
                _log.warning(
                    "cannot change the bridge rules that let a server see the address of a client on this host: %s; "
                    "the kernel needs nftables' bridge family (CONFIG_NF_TABLES_BRIDGE)",
                    failure,
                )
            self.failures += 1
        else:
            self.failures = 0
