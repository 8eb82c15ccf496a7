"""Manages the iptables rules that let ingress traffic through the host's ``FORWARD`` chain.

Docker sets that chain's policy to DROP, and no nftables table can override a drop. Gary therefore uses iptables rules
in a separate chain. The jump to that chain comes right after Docker's jumps. As for Docker's published ports, rules in
``DOCKER-USER`` apply, and rules that the operator or ufw appends do not. Docker only moves its jumps to the top.

With its nftables backend, Docker has no jumps and sets no policy. Gary's jump then comes first, and a host needs no
iptables.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.network.base import NetworkFailed
from gary.network.firewall.engine_rules import NFTABLES_BACKEND
from gary.network.system_tools import missing, run

_USER_CHAIN: Final = "DOCKER-USER"
_DOCKER_JUMPS: Final = tuple(f"-j {chain}" for chain in (_USER_CHAIN, "DOCKER-ISOLATION-STAGE-1", "DOCKER-FORWARD"))
_LEGACY_TABLES: Final = Path("/proc/net/ip_tables_names")


@dataclass(frozen=True, slots=True)
class Forwarding:
    """The desired iptables forwarding rules of one agent.

    ``chain`` is the name of the agent's chain. ``matches`` are the packets to accept, in the syntax of ``iptables -S``.
    """

    chain: str
    matches: tuple[str, ...] = ()


async def forward(wanted: Forwarding) -> None:
    """Update the host's iptables rules to match ``wanted``. Writes nothing if they match. Raises ``NetworkFailed``."""
    if shutil.which("iptables") is None:
        if wanted.matches and not await _has_nftables_backend():
            raise NetworkFailed(f"cannot open ingress ports: {missing('iptables')}")
        return
    await _update("iptables", wanted, await _listed("iptables"))
    if other := await _other_backend():
        listed = await _listed(other)
        if {f"-N {_USER_CHAIN}", f"-N {wanted.chain}"} & set(listed):
            await _update(other, wanted, listed)


async def _has_nftables_backend() -> bool:
    return f"table ip {NFTABLES_BACKEND}" in (await run("nft", "list", "tables")).splitlines()


def has_legacy_filter() -> bool:
    """Whether the iptables-legacy filter table has been loaded on this host."""
    return _LEGACY_TABLES.exists() and "filter" in _LEGACY_TABLES.read_text().split()


async def _other_backend() -> str:
    """Return the non-default iptables program (legacy or nft) if Docker may use it, or else an empty string.

    A packet must pass the rules of both. The legacy table is listed only if it exists, because listing would create it.
    """
    if not has_legacy_filter():
        return ""
    other = "iptables-legacy" if "nf_tables" in await run("iptables", "--version") else "iptables-nft"
    return other if shutil.which(other) else ""


async def _listed(program: str) -> list[str]:
    return (await run(program, "--wait", "--list-rules")).splitlines()


async def _update(program: str, wanted: Forwarding, listed: Sequence[str]) -> None:
    if lines := changes(listed, wanted):
        await run(f"{program}-restore", "--wait", "--noflush", stdin="\n".join(["*filter", *lines, "COMMIT", ""]))


def changes(listed: Sequence[str], wanted: Forwarding) -> list[str]:
    """Return the ``iptables-restore --noflush`` lines that turn the rules listed by ``iptables -S`` into ``wanted``."""
    jump, forward = f"-j {wanted.chain}", _rules_of("FORWARD", listed)
    ours = [rule for rule in forward if rule == jump]
    others = [rule for rule in forward if rule not in ours]
    removals = [f"-D FORWARD {rule}" for rule in ours]
    reset = f":{wanted.chain} - [0:0]"
    if not wanted.matches:
        return [reset, *removals, f"-X {wanted.chain}"] if f"-N {wanted.chain}" in listed else removals
    # DOCKER-USER may exist without Docker's jump to it: before Docker starts, or after a flush of FORWARD.
    is_skipped = f"-N {_USER_CHAIN}" in listed and f"-j {_USER_CHAIN}" not in forward
    targets = (_USER_CHAIN, "ACCEPT") if is_skipped else ("ACCEPT",)
    rules = [f"{match} -j {target}" for match in wanted.matches for target in targets]
    place = max((number for number, rule in enumerate(others, 1) if rule in _DOCKER_JUMPS), default=0)
    is_placed = ours == [jump] and forward.index(jump) >= place
    if is_placed and rules == _rules_of(wanted.chain, listed):
        return []
    moves = [] if is_placed else [*removals, f"-I FORWARD {place + 1} {jump}"]
    return [reset, *(f"-A {wanted.chain} {rule}" for rule in rules), *moves]


def _rules_of(chain: str, listed: Sequence[str]) -> list[str]:
    start = f"-A {chain} "
    return [line.removeprefix(start) for line in listed if line.startswith(start)]
