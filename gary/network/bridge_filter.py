"""Keeping other machines from routing packets into the bridges of private networks.

Docker before 28 leaves that to the host's policy for forwarding, which it sets only where forwarding was off.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from gary.network.commands import run

_REMOVAL: Final = """\
table ip {table} {{
}}
delete table ip {table}
"""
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


async def guard(namespace: str, bridges: Collection[str]) -> None:
    """Let only answers into these bridges, and what is sent to published ports. Without any, leave nothing behind.

    ``namespace``: the name of this agent's router. Raises ``NetworkFailed``.
    """
    drops = "; ".join(f'oifname "{name}" iifname != "{name}" drop' for name in sorted(bridges))
    text = _REMOVAL + _RULES if bridges else _REMOVAL
    await run("nft", "-f", "-", stdin=text.format(table=f"{namespace}-guard", drops=drops))
