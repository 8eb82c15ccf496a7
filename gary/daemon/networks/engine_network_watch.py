"""Repairs or reports what the engine's networks need from the host: its firewall rules, bridges and IP forwarding.

The watch also runs on a host without containers, because a failover may need that host later. It does no work until the
kernel announces a change.
"""

from __future__ import annotations

import asyncio
import json
import logging
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final, Protocol

from gary.model.host_faults import HostFault
from gary.network.base import NetworkFailed, bridge, network_at
from gary.network.damage_watch import is_removal
from gary.network.firewall.engine_rules import (
    NFTABLES_BACKEND,
    Rules,
    active_tables,
    bridges_with_rules,
    drops_new_connections,
    has_lost_lines,
    restoration,
    tables,
    was_flushed,
)
from gary.network.firewall.firewall_watch import FirewallWatch
from gary.network.kernel_events import IPV4_SETTINGS, IPV6_SETTINGS, LINKS, LOST, KernelEvents, subscribe
from gary.network.system_tools import ip, run
from gary.network.tunnel.wireguard import host_links
from gary.runtime.errors import RuntimeFailure

_log = logging.getLogger(__name__)

SETTLE_S: Final = 1.5
"""A reload takes several steps. After one of firewalld, Docker restores its rules itself."""
RETRY_S: Final = 5.0
RECHECK_S: Final = 30.0
_IP_FORWARD: Final = Path("/proc/sys/net/ipv4/ip_forward")
_IPV6_FORWARDING: Final = Path("/proc/sys/net/ipv6/conf/all/forwarding")


class Engine(Protocol):
    """The engine's side of the checks. All methods raise ``RuntimeFailure`` if it does not respond."""

    async def bridges(self) -> Collection[str] | None:
        """Return the devices of Gary's networks, or None if the engine does not keep any on this host."""

    async def addresses(self) -> Collection[str]:
        """Return the IP addresses of all running containers."""

    async def network_error(self) -> str:
        """Create and delete a network. Return the engine's error, or an empty string."""


class EngineWatch:
    """``report`` gets each fault whose error has changed."""

    def __init__(self, engine: Engine, report: Callable[[HostFault, str], None]) -> None:
        self._engine, self._report = engine, report
        self._errors = dict.fromkeys((HostFault.ENGINE_NETWORKS_BROKEN, HostFault.FORWARDING_BLOCKED), "")
        self._seen: dict[str, Rules] = {}
        """The last intact rules of each iptables program."""
        self._tested: object = None
        """What the firewall had of Docker when the engine last had to create a network as a test."""
        self._test_error = ""
        self._has_forwarded = self._has_forwarded_ipv6 = False
        self._are_bridges_suspect = True

    async def run(self) -> None:
        def link_changed(kind: int, body: bytes) -> None:
            if kind == LOST or (is_removal(kind, body) and bridge("").encode() in body):
                self._are_bridges_suspect = True
                firewall.wake()

        def setting_changed(kind: int, body: bytes) -> None:
            if not (_is_forwarding() and self._has_forwarded):
                firewall.wake()

        with (
            closing(FirewallWatch()) as firewall,
            closing(KernelEvents(subscribe(LINKS), link_changed)),
            closing(KernelEvents(subscribe(IPV4_SETTINGS), setting_changed)),
            closing(KernelEvents(subscribe(IPV6_SETTINGS), lambda kind, body: self._restore_ipv6_forwarding())),
        ):
            self._restore_ipv6_forwarding()
            is_intact = False
            while True:
                firewall.note_legacy_table()
                try:
                    if is_intact:  # Each new network and container adds rules. They only have to be remembered.
                        await self._restore_rules("iptables")
                        await self._restore_rules("ip6tables")
                    elif not await self._check():
                        return
                    wait_s = RECHECK_S if any(self._errors.values()) else None
                except RuntimeFailure:  # That is a fault of its own.
                    wait_s = RETRY_S
                except NetworkFailed as failure:
                    _log.warning("cannot check the host's firewall: %s", failure)
                    wait_s = RECHECK_S
                try:
                    await asyncio.wait_for(firewall.changed(), wait_s)
                except TimeoutError:
                    self._tested = None
                await asyncio.sleep(SETTLE_S)
                is_intact = firewall.forget_changes() and wait_s is None

    async def _check(self) -> bool:
        """Repair and report. Return False if there is nothing to watch for this engine."""
        bridges = await self._engine.bridges()  # An engine that is starting answers once it has written its rules.
        if bridges is None:
            return False
        self._restore_forwarding()
        chains = [entry["chain"] for entry in await _nft("chains") if "chain" in entry]
        if own_tables := {chain["family"] for chain in chains if chain["table"] == NFTABLES_BACKEND}:
            self._seen.clear()  # Docker deletes its iptables rules when it changes to that backend.
        rules = await self._restore_rules("iptables")
        active = active_tables(rules)
        await self._restore_rules("ip6tables")
        state = active, own_tables
        if active >= {"filter", "nat"}:
            self._tested, self._test_error = None, ""
        elif state != self._tested:  # The engine may not use iptables at all.
            self._test_error, self._tested = await self._engine.network_error(), state
        self._set(HostFault.ENGINE_NETWORKS_BROKEN, self._test_error or await self._restore_bridges(bridges, rules))
        self._set(HostFault.FORWARDING_BLOCKED, await _forwarding_error(chains, uses_nftables=bool(own_tables)))
        return True

    def _set(self, fault: HostFault, error: str) -> None:
        if error != self._errors[fault]:
            self._errors[fault] = error
            self._report(fault, error)

    def _restore_forwarding(self) -> None:
        """Turn IP forwarding on again. Turning it on for the first time is up to the engine or the operator."""
        if _is_forwarding():
            self._has_forwarded = True
        elif self._has_forwarded:
            with suppress(OSError):  # It is then reported as off.
                _IP_FORWARD.write_text("1")
                _log.warning("turned net.ipv4.ip_forward on again, because containers need it")

    def _restore_ipv6_forwarding(self) -> None:
        with suppress(OSError):  # The kernel has no IPv6.
            if _IPV6_FORWARDING.read_text().strip() != "0":
                self._has_forwarded_ipv6 = True
            elif self._has_forwarded_ipv6 and _has_bridge_with_ipv6():
                _IPV6_FORWARDING.write_text("1")
                _log.warning("turned net.ipv6.conf.all.forwarding on again, because containers need it")

    async def _restore_rules(self, program: str) -> Rules:
        """Restore Docker's rules if they were flushed, and return all current rules."""
        if shutil.which(f"{program}-save") is None:
            return {}
        before, now = self._seen.get(program, {}), {}
        try:
            now = dict(tables(await run(f"{program}-save")))
            if has_lost_lines(before, now) and was_flushed(before, now, host_links()):
                addresses = await self._engine.addresses()
                now = dict(tables(await run(f"{program}-save")))
                is_lost = was_flushed(before, now, host_links())
                if is_lost and (text := restoration(before, now, host_links(), addresses)):
                    await run(f"{program}-restore", "--wait", "--noflush", stdin=text)
                    _log.warning("restored Docker's %s rules after a flush of the firewall", program)
                    now = dict(tables(await run(f"{program}-save")))
            self._seen[program] = now
        except NetworkFailed as failure:
            level = logging.WARNING if active_tables(before) else logging.DEBUG
            _log.log(level, "cannot restore Docker's %s rules: %s", program, failure)
        return now

    async def _restore_bridges(self, bridges: Collection[str], rules: Rules) -> str:
        """Set the bridges up. Return an error if one has lost what only the engine can restore."""
        present = host_links() & set(bridges)
        if self._are_bridges_suspect and present:
            self._are_bridges_suspect = False
            await ip(f"link set dev {name} up" for name in sorted(present))
        intact = present & bridges_with_rules(rules) if active_tables(rules) else present
        if broken := set(bridges) - intact:
            await asyncio.sleep(SETTLE_S)  # The engine may be deleting the network.
            broken.intersection_update(await self._engine.bridges() or ())
        return f"the bridge {min(broken)} or its firewall rules were deleted" if broken else ""


def _is_forwarding() -> bool:
    return _IP_FORWARD.read_text().strip() != "0"


def _has_bridge_with_ipv6() -> bool:
    addresses = map(str.split, Path("/proc/net/if_inet6").read_text(errors="replace").splitlines())
    return any(network_at(fields[-1]) and not fields[0].startswith("fe80") for fields in addresses)


async def _forwarding_error(chains: Sequence[Mapping[str, Any]], *, uses_nftables: bool) -> str:
    """With iptables, Docker fills its chains as it creates networks. With nftables, an empty one is a leftover."""
    if not _is_forwarding():
        return "net.ipv4.ip_forward is 0"
    for chain in chains:
        name = chain["family"], chain["table"], chain["name"]
        is_closed = (chain.get("hook"), chain.get("policy")) == ("forward", "drop") and name[0] in ("ip", "inet")
        listed = ("table", *name[:2]) if uses_nftables else ("chain", *name)  # The table grows with every network.
        if is_closed and drops_new_connections(await _nft(*listed), name[2], follows_jumps=uses_nftables):
            return f"the nftables chain '{' '.join(name)}' drops all new connections"
    return ""


async def _nft(*listed: str) -> Sequence[Mapping[str, Any]]:
    try:
        return list(json.loads(await run("nft", "--json", "list", *listed))["nftables"])
    except (ValueError, KeyError) as error:
        raise NetworkFailed(f"invalid output of nft: {error}") from error
