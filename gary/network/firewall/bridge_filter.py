"""Firewall rules that stop other machines from routing packets into the bridges of private networks.

Docker before 28 relies on the host's ``FORWARD`` policy for this, and sets that policy only if IP forwarding was off.
An engine's internal network still reaches the host, so an isolated one has further rules.
The same table resets the connections to published ports that ``connection_watch`` has marked.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from gary.network.connections.conntrack import ENDED_RULES
from gary.network.firewall.firewall_tables import FirewallTables
from gary.network.system_tools import table_removal

_RULES: Final = """\
table {table} {{
    chain passing {{
        type filter hook forward priority filter; policy accept;
        ct state established,related accept
        ct status dnat accept
        {drops}
    }}
}}
"""
_ENDED: Final = """\
table {table} {{
    chain ended_passing {{ type filter hook forward priority filter - 1; policy accept; {ended}; }}
    chain ended_own {{ type filter hook output priority filter - 1; policy accept; {ended}; }}
}}
"""
_ISOLATION: Final = """\
table {table} {{
    chain to_host {{
        type filter hook input priority filter; policy accept;
        ct direction reply accept
        {to_host}
    }}
    chain to_others {{
        type filter hook forward priority filter; policy accept;
        {to_others}
    }}
}}
"""


async def guard(
    host: FirewallTables,
    namespace: str,
    bridges: Collection[str],
    isolated: Collection[str] = (),
    with_ipv6: Collection[str] = (),
) -> None:
    """Drop traffic that is routed into these bridges, except replies and traffic to published ports.

    Only replies to the host leave the ``isolated`` ones, also if a container has given itself an IPv6 address.
    With no bridges, remove the rules. ``namespace`` is the name of this agent's router. Raises ``NetworkFailed``.
    """
    name = f"{namespace}-guard"
    rules = table_removal("ip", name) + _rules(f"ip {name}", bridges, isolated)
    rules += _ENDED.format(table=f"ip {name}", ended=ENDED_RULES) if bridges else ""
    rules += table_removal("ip6", name) + _rules(f"ip6 {name}", {*with_ipv6, *isolated}, isolated)
    if bridges:  # A table that stays deleted would look like damage, and cause a repair of the whole router.
        rules += f"table ip6 {name} {{\n}}\n"
    await host.load(name, rules)


def _rules(table: str, bridges: Collection[str], isolated: Collection[str]) -> str:
    drops = "; ".join(f'oifname "{name}" iifname != "{name}" drop' for name in sorted(bridges))
    rules = _RULES.format(table=table, drops=drops) if bridges else ""
    if isolated:
        to_host = "; ".join(f'iifname "{name}" drop' for name in sorted(isolated))
        to_others = "; ".join(f'iifname "{name}" oifname != "{name}" drop' for name in sorted(isolated))
        rules += _ISOLATION.format(table=table, to_host=to_host, to_others=to_others)
    return rules
