"""The Linux network driver: a router in a network namespace, with a veth pair to each private network's bridge.

The router answers ARP for containers on other hosts and forwards their packets through a WireGuard tunnel. The host's
firewall sees only traffic within one bridge. Forwarding runs in the kernel and DNS in a separate process, so both keep
working while the agent is down. A new agent leaves correct configuration untouched.

A change runs only the setup steps whose input differs, and touches only the devices of new or changed networks. Only a
full repair lists the router's devices and attaches all bridges again. A dead peer causes no such repair. Each nftables
table is still replaced as a whole, so that no packet sees half of a change.

The engine adds firewall rules for each network and container. While rules are only added, the agent saves them for the
case of a flush, and skips its other checks of the host's firewall.
"""

from __future__ import annotations

import asyncio
import logging
import math
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from gary.network.base import NetworkFailed, NetworkSettings, PrivateNetwork, Taken, Wanted, bridge
from gary.network.bridge_watch import BridgeWatch
from gary.network.connections.connection_watch import ConnectionWatch
from gary.network.connections.conntrack import delete_flows, recent_flows
from gary.network.connections.remaining_clients import has_clients
from gary.network.damage_watch import CHECK_S, DamageWatch
from gary.network.devices import (
    HOST_VETH,
    Devices,
    add_bridge_veth,
    add_host_veth,
    changes,
    port,
    present_devices,
    router_veth,
    taken,
    wanted_devices,
    with_paths,
)
from gary.network.dns.supervisor import DnsSupervisor
from gary.network.firewall.bridge_filter import guard
from gary.network.firewall.firewall_tables import FirewallTables
from gary.network.firewall.fragments import allow_fragments, remove_fragment_rules
from gary.network.firewall.ingress import HostIngress, PortsTaken
from gary.network.firewall.load_balancing_and_isolation import marked, marks
from gary.network.firewall.local_detour import Detour, detour_rules
from gary.network.namespace import Namespace
from gary.network.plan import Plan
from gary.network.system_tools import PACKAGES, ip, missing
from gary.network.tunnel.mtu_probe import largest_echo
from gary.network.tunnel.path_watch import PathWatch
from gary.network.tunnel.wireguard import Tunnel, host_links

_log = logging.getLogger(__name__)

_REQUIRED_CAPABILITIES: Final = 1 << 12 | 1 << 21  # CAP_NET_ADMIN, and CAP_SYS_ADMIN to enter a namespace
_NO_ENCLOSURES: Final = "cannot isolate previews: the kernel needs nftables' bridge family (CONFIG_NF_TABLES_BRIDGE)"
_FAILING_S: Final = 4.0
"""A setup that still fails after this long is a fault of the host."""
_QUIET_S: Final = 570.0
"""For this long after a full repair, a periodic one skips the router unless there is a sign of damage."""
_BURST_S: Final = 10.0
"""For this long after a full repair, a change runs only the affected setup steps. A deploy causes many changes.

So does a lost peer that returns, and clients wait for those. No full repair begins for this long after that.
"""


class LinuxNetwork:
    """The ``HostNetwork`` driver for Linux. Only one instance, in one process, may manage a namespace at a time."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._settings = settings
        self._namespace = Namespace(settings.namespace)
        self._host_tables = FirewallTables(None)
        self._router_tables = FirewallTables(self._namespace)
        self._detour = Detour(self._host_tables)
        self._tunnel = Tunnel(settings, self._namespace)
        self._bridges = BridgeWatch(self._plug_in_soon)
        self._ingress = HostIngress(settings)
        self._dns = DnsSupervisor(self._namespace)
        self._paths = PathWatch(self._namespace, settings.mtu)
        self._connections = ConnectionWatch(self._namespace)
        self._damage = DamageWatch(settings, self._namespace)
        self._is_set_up = False
        """Whether ``apply`` has set up ``_plan``, which may then be repaired."""
        self._failing_since: float | None = None
        self._report: Callable[[str], None] = lambda error: None
        self._namespace_id = 0
        """The inode number of the network namespace that was last set up."""
        self._marks: frozenset[int] | None = None
        """The conntrack marks of the replicas in the router's firewall. None until an earlier agent's marks are read.
        """
        self._plan = Plan(Wanted(), settings)
        self._done: dict[str, object] = {}
        """The input that each setup step last applied, since the full repair at ``_repaired_at``."""
        self._repaired_at = self._regained_at = -math.inf
        self._repaired_links = 0
        """The host's device change counter at that time."""
        self._is_kept_repaired = False
        self._quiet_repairs = 0
        self._devices: Devices | None = None
        """The router's devices as they were last set up, if that is certain. A full repair lists them again."""
        self._plugged: tuple[Mapping[str, str], int] = {}, 0
        """The bridges and veth ports that were last connected, and the device change counter at that time."""
        self._lock = asyncio.Lock()
        self._plugging: set[asyncio.Task[None]] = set()

    @property
    def questions(self) -> Mapping[str, int]:
        """The DNS server's query counters, by outcome."""
        return self._dns.counts

    async def obstacles(self) -> Sequence[str]:
        found = [missing(program) for program in PACKAGES if shutil.which(program) is None]
        if not _may_change_networks():
            return [
                *found,
                (
                    "the agent has no permission to configure this host's network: run it as root, with the same "
                    "--state-dir"
                ),
            ]
        return found if found else await self._tunnel.obstacles()

    async def taken(self) -> Sequence[Taken]:
        return taken(await ip(["route show table all type unicast"]))  # VPNs use their own routing tables.

    async def apply(self, wanted: Wanted) -> None:
        async with self._lock:
            if wanted.unheard and self._namespace.identity and self._tunnel.name in (await self._list_devices()).links:
                wanted = wanted.keeping(await self._tunnel.peers())
            lost = {peer.key for peer in self._plan.requested.peers if peer.is_lost}
            if any(peer.key in lost and not peer.is_lost for peer in wanted.peers):
                self._regained_at = time.monotonic()
            if self._is_quiet(wanted):  # A full repair would delay the next change, by seconds on a busy host.
                if wanted == self._plan.requested:
                    self._quiet_repairs += 1  # DNS and ingress have helper processes, whose state no event announces.
            elif self._is_repair_due(wanted):
                self._done.clear()
                self._repaired_at, self._repaired_links = time.monotonic(), self._bridges.changes
            if wanted != self._plan.requested:
                self._plan = Plan(wanted, self._settings)
            failures = list(map(NetworkFailed, self._plan.errors))
            if (
                wanted.stays_ready
                or self._plan.valid.networks
                or any(peer.is_probed for peer in self._plan.valid.peers)
            ):
                failures += await self._set_up()
            else:
                await self._take_down()
            if self._detour.failures and any(map(_encloses_client, self._plan.valid.networks)):
                raise NetworkFailed("; ".join(map(str, [_NO_ENCLOSURES, *failures])))
        if failures:
            taken = [port for each in failures for port in each.taken_ports]
            raise NetworkFailed("; ".join(map(str, failures)), taken_ports=taken)

    def _is_repair_due(self, wanted: Wanted) -> bool:
        since = time.monotonic() - _BURST_S
        return self._regained_at < since and (wanted == self._plan.requested or self._repaired_at < since)

    def _is_quiet(self, wanted: Wanted) -> bool:
        """Whether the router is watched for damage, no live peer is silent, and no device of the host has changed.

        Each new container changes the devices, so they count only for a periodic repair, for which nothing waits.
        """
        has_same_links = self._repaired_links == self._bridges.changes or wanted != self._plan.requested
        is_recent = time.monotonic() < self._repaired_at + _QUIET_S and has_same_links
        live = (peer for peer in self._plan.valid.peers if peer.is_probed or not peer.is_lost)
        return self._is_kept_repaired and is_recent and all(map(self._paths.trusts, live))

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        wanted = Wanted(tuple(networks))
        if not self._namespace.identity:
            await self.apply(wanted)
            return
        async with self._lock:
            self._plan, self._is_set_up = Plan(wanted, self._settings), False
            await self._ensure_namespace()
            await self._dns.serve(self._plan.names)

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        valid = replace(Plan(wanted, self._settings).valid, probe_address=self._plan.valid.probe_address)
        probes = (largest_echo(self._namespace, valid, peer, self._settings.mtu) for peer in valid.peers)
        return dict(zip((peer.key for peer in valid.peers), await asyncio.gather(*probes), strict=True))

    async def has_clients(self, networks: Collection[str]) -> bool:
        valid = self._plan.valid
        if not any(each.id in networks for each in valid.networks):
            return False
        try:
            return await self._namespace.inside(lambda: has_clients(valid, networks, recent_flows()))
        except OSError as error:
            raise NetworkFailed(f"cannot list the router's connections: {error}") from error

    async def watch_paths(self, known: Mapping[str, int] | None) -> Mapping[str, int]:
        return await self._paths.changed(known)

    async def keep_repaired(self, report: Callable[[str], None]) -> None:
        """Repair damage as it happens, until cancelled. ``report`` gets the error of a setup that keeps failing.

        One application's invalid network or taken port is no such error. An empty one means that the setup works again.
        """
        self._report, self._is_kept_repaired = report, True
        silent = self._paths.silent
        while True:
            has_changed = await self._damage.wait()
            self._dns.kill_if_hung()
            if not has_changed:
                self._tunnel.process.check()
            if has_changed or self._namespace_id != self._namespace.identity:
                async with self._lock_for_repair():
                    if self._is_set_up and await self._needs_repair():
                        self._done.clear()
                        await self._set_up()
            before, silent = silent, self._paths.silent
            if before - silent and self._is_set_up:
                self._connections.follow(self._plan.valid, silent)
            if silent - before:
                async with self._lock_for_repair():
                    if self._is_set_up:
                        await self._set_up()

    @asynccontextmanager
    async def _lock_for_repair(self) -> AsyncIterator[None]:
        """Hold the lock, and go on killing hung processes. The repair, or a setup before it, may wait for one."""
        async with asyncio.TaskGroup() as tasks:
            checks = tasks.create_task(self._keep_killing_hung_processes())
            async with self._lock:
                yield
            checks.cancel()

    async def _keep_killing_hung_processes(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            self._dns.kill_if_hung()
            self._tunnel.process.check()

    async def _needs_repair(self) -> bool:
        if self._damage.take_removals() or self._failing_since or self._namespace_id != self._namespace.identity:
            return True
        try:
            await self._namespace.create()  # This sets the sysctls again.
            return not await self._router_tables.are_intact()
        except NetworkFailed:
            return True

    def _note_outcome(self, error: str) -> None:
        since, now = self._failing_since, time.monotonic()
        self._failing_since = (since or now) if error else None
        if since is not None and (not error or now > since + _FAILING_S):
            self._report(error)
        if error:
            self._damage.retry_soon()

    async def close(self) -> None:
        self._damage.close()
        self._tunnel.process.close()
        self._connections.close()
        self._paths.close()
        self._bridges.close()
        self._ingress.close()
        await asyncio.gather(*self._plugging)
        await self._dns.close()

    async def _set_up(self) -> list[NetworkFailed]:
        """Run every setup step whose input changed, and return the errors of those that failed.

        The firewall comes first, so that no packet is forwarded unfiltered. Independent steps run at the same time,
        because new containers wait for them, and ``nft`` spends much of its time waiting for the kernel.
        """
        self._is_set_up = True
        try:
            await self._ensure_namespace()
        except NetworkFailed as failure:
            self._note_outcome(str(failure))
            return [failure]
        plan, failures = self._plan, []
        layout = [(network.id, network.subnets, bool(network.ingress)) for network in plan.valid.networks]
        ports = [(net.id, to.protocol, to.host_port, to.port) for net in plan.valid.networks for to in net.ingress]
        bridges = [bridge(network.id) for network in plan.valid.networks]
        isolated = [bridge(network.id) for network in plan.valid.networks if network.is_isolated]
        with_ipv6 = [bridge(network.id) for network in plan.valid.networks if network.ipv6]
        valid, host, name = plan.valid, self._host_tables, self._namespace.name

        async def run(key: str, step: Callable[[], Awaitable[None]], step_input: object) -> None:
            if self._done.get(key) != step_input:
                try:
                    await step()
                    self._done[key] = step_input
                except NetworkFailed as failure:
                    failures.append(failure)

        async def filter_host() -> None:
            await run("guard", partial(guard, host, name, bridges, isolated, with_ipv6), (layout, isolated, with_ipv6))
            await run("fragments", partial(allow_fragments, host, name, self._settings.mtu), True)

        async def connect() -> None:
            mtus = [peer.mtus for peer in valid.peers if peer.mtus]
            await run("devices", self._set_devices, (layout, valid.probe_address, mtus))
            silent = self._paths.silent
            set_peers = partial(self._tunnel.set_peers, valid.peers, valid.probe_address, silent)
            await run("tunnel", set_peers, (valid.peers, silent))
            await run("probes", partial(self._paths.probe, valid), valid.peers)
            await run("bridges", self._connect_bridges, layout)

        names = run("dns", partial(self._dns.serve, plan.names), (plan.names, self._quiet_repairs))
        await asyncio.gather(run("firewall", self._set_firewall, plan.firewall), filter_host(), names)
        await asyncio.gather(
            connect(), run("detour", partial(self._detour.load, plan.detour), (plan.detour, self._detour.failures))
        )
        await run("ingress", partial(self._ingress.publish, valid.networks), (ports, self._quiet_repairs))
        self._connections.follow(valid, self._paths.silent)
        if failures:
            self._done.clear()
        self._note_outcome("; ".join(str(each) for each in failures if not isinstance(each, PortsTaken)))
        return failures

    async def _ensure_namespace(self) -> None:
        """Create and configure the router's network namespace if it is missing or was removed externally."""
        if not self._namespace_id or self._namespace_id != self._namespace.identity:
            if self._namespace_id:
                self._damage.close()
                self._paths.close()
                await self._dns.stop()
            self._done.clear()
            self._router_tables = FirewallTables(self._namespace)
            await self._namespace.create()
            await self._damage.start()
            self._namespace_id = self._namespace.identity

    async def _set_firewall(self) -> None:
        wanted = self._plan.valid
        if self._marks is None:
            self._marks = marks(await self._namespace.run("nft", "-j", "list", "maps"))
        await self._router_tables.load("router", self._plan.firewall)
        now = marked(wanted)
        if gone := self._marks - now:
            await self._namespace.inside(lambda: delete_flows(gone))
        self._marks = now

    async def _set_devices(self) -> None:
        wanted = self._plan.valid
        known = self._devices if self._done.pop("devices", None) else None
        present = known or await self._list_devices()
        desired = wanted_devices(wanted.networks, self._tunnel.name, self._settings.mtu, self._ingress.router)
        desired = with_paths(desired, wanted, self._tunnel.name, self._settings.mtu)
        if self._tunnel.name not in present.links:
            await self._tunnel.create()
        new = [network.id for network in wanted.networks if router_veth(network.id) not in present.links]
        creations = {port(id, self._settings.port): add_bridge_veth(id, self._settings) for id in new}
        if HOST_VETH in desired.links - present.links:
            creations[self._ingress.device] = add_host_veth(self._ingress.device, self._settings)
        if creations:
            left = host_links() & creations.keys()  # left over from a namespace that was removed externally
            await ip([*(f"link delete dev {name}" for name in sorted(left)), *creations.values()])
        if lines := changes(present, desired):
            await self._namespace.ip(lines)
        # The kernel deletes a device's routes together with its last address.
        self._devices = desired if present.addresses <= desired.addresses else None

    async def _list_devices(self) -> Devices:
        return present_devices(*(await self._namespace.ip(["address", "route"])).splitlines())

    async def _connect_bridges(self) -> None:
        """Attach the router to the bridges of new networks, or to all in a full repair."""
        wanted = self._plan.valid
        ports = {bridge(network.id): port(network.id, self._settings.port) for network in wanted.networks}
        new = self._bridges.watch(ports)
        if self._done.pop("bridges", None):
            await self._plug_in(new)
            return
        present = self._bridges.present()
        situation = present, self._bridges.changes
        if situation != self._plugged:
            await self._plug_in(present)
            self._plugged = situation

    def _plug_in_soon(self, ports: Mapping[str, str]) -> None:
        task = asyncio.create_task(self._plug_in_or_log(ports))
        self._plugging.add(task)
        task.add_done_callback(self._plugging.discard)

    async def _plug_in_or_log(self, ports: Mapping[str, str]) -> None:
        try:
            await self._plug_in(ports)
        except NetworkFailed as failure:
            self._done.clear()  # The next change retries.
            _log.warning("cannot connect the router to a private network's bridge yet: %s", failure)

    async def _plug_in(self, ports: Mapping[str, str]) -> None:
        """Attach the router's veth ports to their bridges. Ports that are already attached are unaffected."""
        if ports:
            lines = [f"link set dev {port} master {bridge} up" for bridge, port in sorted(ports.items())]
            await ip(lines)

    async def _take_down(self) -> None:
        """Remove all of Gary's network configuration from the host.

        Devices are deleted before the namespace, because open sockets in the namespace would keep them alive.
        """
        self._is_set_up, self._namespace_id = False, 0
        self._note_outcome("")
        self._damage.close()
        self._bridges.close()
        self._connections.close()
        await self._paths.probe(Wanted())
        await self._dns.stop()
        await self._ingress.take_down()
        await guard(self._host_tables, self._namespace.name, ())
        await self._detour.load(detour_rules((), (), self._settings))
        await remove_fragment_rules(self._host_tables, self._namespace.name)
        if self._namespace.identity:
            await self._namespace.ip([f"link delete dev {name}" for name in sorted((await self._list_devices()).links)])
            await self._namespace.remove()


def _encloses_client(network: PrivateNetwork) -> bool:
    return not network.enclosed.isdisjoint(client.address for client in network.clients)


def _may_change_networks() -> bool:
    status = Path("/proc/self/status").read_text()
    capabilities = next(int(line.split()[1], 16) for line in status.splitlines() if line.startswith("CapEff"))
    return capabilities & _REQUIRED_CAPABILITIES == _REQUIRED_CAPABILITIES
