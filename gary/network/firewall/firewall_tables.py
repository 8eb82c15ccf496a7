"""Loads nftables tables, but skips those that are still in place, because each run of ``nft`` is expensive.

The kernel counts the committed changes to a network namespace's rules. While this generation number has grown only by
the agent's own loads, no other program has touched its tables.
"""

from __future__ import annotations

from typing import Final

from gary.network.base import NetworkFailed
from gary.network.namespace import Namespace
from gary.network.netfilter import FAMILY, REQUEST_WITH_ACK, attributes, request
from gary.network.system_tools import run

# linux/netfilter/nf_tables.h
_GET_GENERATION: Final = 0x0A10
_GENERATION_ID: Final = 1


class FirewallTables:
    """The agent's tables in ``namespace``, or in the host's namespace for None. Loads must not overlap."""

    def __init__(self, namespace: Namespace | None) -> None:
        self._namespace = namespace
        self._loaded: dict[str, str] = {}
        """The rules of each table that are known to be in place at ``_generation``."""
        self._generation = 0

    async def load(self, table: str, rules: str) -> None:
        """Run the ``nft`` input ``rules``, which must rewrite or delete all of ``table``. Raises ``NetworkFailed``."""
        before = await self._read_generation()
        if before != self._generation:
            self._loaded.clear()
        if self._loaded.get(table) == rules:
            return
        self._loaded.pop(table, None)
        await (run if self._namespace is None else self._namespace.run)("nft", "-f", "-", stdin=rules)
        # If another program has committed too, the next call finds a higher number and loads the table again.
        self._loaded[table], self._generation = rules, before + 1

    async def are_intact(self) -> bool:
        """Whether no other program has changed a rule since the last load. Raises ``NetworkFailed``."""
        return not self._loaded or await self._read_generation() == self._generation

    async def _read_generation(self) -> int:
        if self._namespace is not None:
            return await self._namespace.inside(generation)
        try:
            return generation()
        except OSError as error:
            raise NetworkFailed(f"cannot query nftables: {error}") from error


def generation() -> int:
    """Return the number that each transaction of any program raises by one. Blocks, and raises ``OSError``."""
    (response,) = request(_GET_GENERATION, REQUEST_WITH_ACK, FAMILY)
    return int.from_bytes(attributes(response[len(FAMILY) :])[_GENERATION_ID], "big")
