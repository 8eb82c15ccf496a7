"""Lets the host fragment incoming UDP datagrams that exceed a private network's MTU.

Linux sets "don't fragment" on each datagram that fits the sender's link. The host would drop such a datagram on its way
to a container and send an ICMP error, but UDP does not retransmit. These rules therefore clear the flag on large
datagrams for the host's own addresses. They use the ingress hook of each device, because recent kernels do not let
nftables change the flag in a later hook.
"""

from __future__ import annotations

import json
import re
from typing import Final

from gary.network.firewall.firewall_tables import FirewallTables
from gary.network.system_tools import ip, table_removal

_DEVICE: Final = re.compile(r"[\w.@+-]+", re.ASCII)
"""Matches device names that are safe to put between quotes in an nftables rule."""
_BRIDGE: Final = re.compile(r"gary-[0-9a-f]{8}")
"""The bridges of private networks come and go, while these rules are loaded once."""
_RULES: Final = """\
table netdev {table} {{
    chain large {{
        # Fragments need an id, which a packet with that flag may lack.
        ip id 0 ip id set udp checksum
        ip frag-off set 0
    }}
{chains}
}}
"""
_CHAIN: Final = """\
    chain device{index} {{
        type filter hook ingress device "{device}" priority filter; policy accept;
        ip protocol udp ip length > {mtu} ip frag-off 0x4000 ip daddr {{ {addresses} }} goto large
    }}"""
"""Older kernels drop a chain with its device. A recreated device has a new index, so its rules are loaded again."""


async def allow_fragments(host: FirewallTables, namespace: str, mtu: int) -> None:
    """Install rules that clear "don't fragment" on incoming UDP datagrams larger than the containers' ``mtu``.

    ``namespace`` is the name of this agent's router. Raises ``NetworkFailed``.
    """
    await host.load(f"netdev {namespace}", rules(namespace, mtu, await ip(["address"])))


async def remove_fragment_rules(host: FirewallTables, namespace: str) -> None:
    """Remove the nftables rules that ``allow_fragments`` installed. Raises ``NetworkFailed``."""
    await host.load(f"netdev {namespace}", table_removal("netdev", namespace))


def rules(table: str, mtu: int, listed_addresses: str) -> str:
    """Return the nftables rules that allow fragmenting large UDP datagrams, given ``ip -json address`` output."""
    links = [
        (link, [address["local"] for address in link["addr_info"] if address["family"] == "inet"])
        for link in json.loads(listed_addresses)
        if not _BRIDGE.fullmatch(link["ifname"])
    ]
    addresses = ", ".join(sorted({address for _, own in links for address in own}))
    devices = [link for link, own in links if own and link["mtu"] > mtu and "LOOPBACK" not in link["flags"]]
    chains = (
        _CHAIN.format(index=link["ifindex"], device=link["ifname"], mtu=mtu, addresses=addresses)
        for link in devices
        if _DEVICE.fullmatch(link["ifname"])
    )
    return table_removal("netdev", table) + _RULES.format(table=table, chains="\n".join(chains))
