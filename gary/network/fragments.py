"""Letting the host fragment UDP datagrams that fit its own links but not a private network.

Linux sets "don't fragment" on each datagram that fits the sender's link. The host would drop such a datagram on its way
to a container and tell the sender to send less, but UDP does not send it again. So the flag is cleared on large
datagrams that arrive for the host's own addresses. That is done in the ingress hook of each device, because recent
kernels let nftables change the flag in no later hook.
"""

from __future__ import annotations

import json
import re
from typing import Final

from gary.network.commands import ip, run

_DEVICE: Final = re.compile(r"[\w.@+-]+", re.ASCII)
"""Names that are safe between quotes."""
_REMOVAL: Final = """\
table netdev {table} {{
}}
delete table netdev {table}
"""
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
    chain device{number} {{
        type filter hook ingress device "{device}" priority filter; policy accept;
        ip protocol udp ip length > {mtu} ip frag-off 0x4000 ip daddr {{ {addresses} }} goto large
    }}"""


async def allow_fragments(namespace: str, mtu: int) -> None:
    """``namespace``: the name of this agent's router. ``mtu``: that of containers. Raises ``NetworkFailed``."""
    await run("nft", "-f", "-", stdin=rules(namespace, mtu, await ip(["address"])))


async def remove_fragment_rules(namespace: str) -> None:
    """Raises ``NetworkFailed``."""
    await run("nft", "-f", "-", stdin=_REMOVAL.format(table=namespace))


def rules(table: str, mtu: int, listed_addresses: str) -> str:
    """What ``nft -f`` reads, from what ``ip -json address`` prints."""
    links = [
        (link, [address["local"] for address in link["addr_info"] if address["family"] == "inet"])
        for link in json.loads(listed_addresses)
    ]
    addresses = ", ".join(sorted({address for _, own in links for address in own}))
    devices = [link["ifname"] for link, own in links if own and link["mtu"] > mtu and "LOOPBACK" not in link["flags"]]
    chains = (
        _CHAIN.format(number=number, device=device, mtu=mtu, addresses=addresses)
        for number, device in enumerate(filter(_DEVICE.fullmatch, devices))
    )
    return (_REMOVAL + _RULES).format(table=table, chains="\n".join(chains))
