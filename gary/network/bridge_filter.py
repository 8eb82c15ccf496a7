"""Firewall rules that stop other machines from routing packets into the bridges of private networks.

Docker before 28 relies on the host's ``FORWARD`` policy for this, and sets that policy only if IP forwarding was off.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from gary.network.firewall_tables import FirewallTables
from gary.network.system_tools import table_removal

_RULES: Final = """\
table ip {table} {{
    chain passing {{
        type filter hook forward priority filter; policy accept;
        ct state established,related accept
        ct status dnat accept
        {drops}
    }}
}}
"""


async def guard(host: FirewallTables, namespace: str, bridges: Collection[str]) -> None:
    """Drop traffic that is routed into these bridges, except replies and traffic to published ports.

    With no bridges, remove the rules. ``namespace`` is the name of this agent's router. Raises ``NetworkFailed``.
    """
    drops = "; ".join(f'oifname "{name}" iifname != "{name}" drop' for name in sorted(bridges))
    table = f"{namespace}-guard"
    rules = _RULES.format(table=table, drops=drops) if bridges else ""
    await host.load(f"ip {table}", table_removal("ip", table) + rules)
