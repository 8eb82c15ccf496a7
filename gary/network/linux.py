"""The real thing, on Linux: a router in a network namespace of the host, with one leg in each private network's bridge.

It answers there for the containers of other hosts and passes packets on through a WireGuard tunnel. To the host's own
firewall that is traffic within one bridge. All of it is the kernel's, and DNS has a process of its own, so it goes on
when the agent ends; whatever an agent finds that ought to be there stays as it is.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final

from gary.network.base import NetworkFailed, NetworkSettings, PrivateNetwork, Taken, Wanted, bridge
from gary.network.bridge_filter import guard
from gary.network.bridges import BridgeWatch
from gary.network.commands import PACKAGES, ip, missing
from gary.network.conntrack import end_connections, forget_flows
from gary.network.devices import (
    HOST_LEG,
    Devices,
    changes,
    leg,
    new_cable,
    new_leg,
    port,
    present_devices,
    taken,
    wanted_devices,
)
from gary.network.dns.names import Table
from gary.network.dns.supervisor import DnsSupervisor, table
from gary.network.firewall import marked, marks, ruleset
from gary.network.fragments import allow_fragments, remove_fragment_rules
from gary.network.ingress import HostIngress
from gary.network.local_agents import is_here, rules, with_neighbours
from gary.network.mtu_probe import largest_echo
from gary.network.namespace import Namespace
from gary.network.tunnel import Tunnel, host_links
from gary.network.validation import checked

_log = logging.getLogger(__name__)

_NETWORK_RIGHTS: Final = 1 << 12 | 1 << 21  # CAP_NET_ADMIN, and CAP_SYS_ADMIN to enter a namespace
_BURST_S: Final = 10.0
"""A deploy brings a dozen changes. So long after a repair, each takes only the steps that it concerns."""


@dataclass(frozen=True, slots=True)
class _Plan:
    """What follows from what was ``asked``. Repairs ask for the same again and again, so it is worked out once."""

    asked: Wanted
    sound: Wanted
    faults: Sequence[str]
    firewall: str
    names: Table


def _plan(asked: Wanted) -> _Plan:
    sound, faults = checked(asked)
    neighbours = [peer for peer in sound.peers if is_here(peer)]
    sound = with_neighbours(sound, neighbours)
    return _Plan(asked, sound, faults, ruleset(sound) + rules(sound, neighbours), table(sound.networks))


class LinuxNetwork:
    """A ``HostNetwork``. At any time one object, in one process, has a namespace."""

    def __init__(self, settings: NetworkSettings) -> None:
        self._settings = settings
        self._namespace = Namespace(settings.namespace)
        self._tunnel = Tunnel(settings, self._namespace)
        self._bridges = BridgeWatch(self._plug_in_soon)
        self._ingress = HostIngress(settings)
        self._dns = DnsSupervisor(self._namespace)
        self._entered = 0
        """The identity of the namespace that was last set up."""
        self._marks: frozenset[int] | None = None
        """Those of all replicas that the firewall knows; None: it may know some of an earlier agent."""
        self._lost: frozenset[str] = frozenset()
        """The subnets to which no connection is open any more, since their hosts are lost."""
        self._plan = _plan(Wanted())
        self._done: dict[int, object] = {}
        """What each step of the set-up was last given, since all of them were taken, at ``_repaired_at``."""
        self._repaired_at = 0.0
        self._plugged: tuple[Mapping[str, str], int] = {}, 0
        """What was last plugged in, and how often the host's devices had changed before."""
        self._turn = asyncio.Lock()
        self._plugging: set[asyncio.Task[None]] = set()

    @property
    def questions(self) -> Mapping[str, int]:
        """What the DNS server has counted."""
        return self._dns.counts

    async def obstacles(self) -> Sequence[str]:
        found = [missing(program) for program in PACKAGES if shutil.which(program) is None]
        if not _may_change_networks():
            return [*found, "the agent may not change this host's network: run it as root, with the same --state-dir"]
        return found if found else await self._tunnel.obstacles()

    async def taken(self) -> Sequence[Taken]:
        return taken(await ip(["route show table all type unicast"]))  # VPNs have tables of their own

    async def apply(self, wanted: Wanted) -> None:
        async with self._turn:
            if wanted.unheard and self._namespace.identity and self._tunnel.name in (await self._present()).links:
                wanted = wanted.keeping(await self._tunnel.peers())
            if wanted == self._plan.asked or time.monotonic() > self._repaired_at + _BURST_S:
                self._done.clear()
                self._repaired_at = time.monotonic()
            if wanted != self._plan.asked:
                self._plan = _plan(wanted)
            failures = [*self._plan.faults]
            if self._plan.sound.networks:
                await self._enter()
                failures += await self._set_up()
            else:
                await self._take_down()
        if failures:
            raise NetworkFailed("; ".join(failures))

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        wanted = Wanted(tuple(networks))
        if not self._namespace.identity:
            await self.apply(wanted)
            return
        async with self._turn:
            self._plan = _plan(wanted)
            await self._enter()
            await self._serve_names()

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        sound = _plan(wanted).sound
        trials = (largest_echo(self._namespace, sound.networks, peer, self._settings.mtu) for peer in sound.peers)
        return dict(zip((peer.key for peer in sound.peers), await asyncio.gather(*trials), strict=True))

    async def close(self) -> None:
        self._bridges.close()
        self._ingress.close()
        await asyncio.gather(*self._plugging)
        await self._dns.close()

    async def _set_up(self) -> list[str]:
        """Do all that can be done, and give what has failed. Nothing passes unfiltered: the firewall comes first."""
        plan, failures = self._plan, []
        layout = [(network.id, network.subnets, bool(network.ingress)) for network in plan.sound.networks]
        ports = [(one.id, to.protocol, to.host_port, to.port) for one in plan.sound.networks for to in one.ingress]
        steps: Sequence[tuple[Callable[[], Awaitable[None]], object]] = (
            (self._set_firewall, plan.firewall),
            (self._guard_bridges, layout),
            (partial(allow_fragments, self._namespace.name, self._settings.mtu), True),
            (self._serve_names, plan.names),
            (self._set_devices, layout),
            (self._tell_peers, (layout, plan.sound.peers)),
            (self._plug_in_all, plan),
            (partial(self._ingress.publish, plan.sound.networks), ports),
        )
        for number, (step, given) in enumerate(steps):
            if self._done.get(number) != given:
                try:
                    await step()
                    self._done[number] = given
                except NetworkFailed as failure:
                    failures.append(str(failure))
        if failures:
            self._done.clear()
        return failures

    async def _enter(self) -> None:
        """Have the namespace. Somebody may have removed the one that was there."""
        if not self._entered or self._entered != self._namespace.identity:
            if self._entered:
                await self._dns.stop()
            self._done.clear()
            await self._namespace.make()
            self._entered = self._namespace.identity

    async def _serve_names(self) -> None:
        await self._dns.serve(self._plan.names)

    async def _set_firewall(self) -> None:
        wanted = self._plan.sound
        if self._marks is None:
            self._marks = marks(await self._namespace.run("nft", "-j", "list", "maps"))
        await self._namespace.run("nft", "-f", "-", stdin=self._plan.firewall)
        now = marked(wanted)
        if gone := self._marks - now:
            await self._namespace.inside(lambda: forget_flows(gone))
        self._marks = now
        lost = frozenset(subnet for peer in wanted.peers if peer.is_lost for subnet in peer.subnets)
        if new := lost - self._lost:
            await self._namespace.inside(lambda: end_connections([IPv4Network(subnet) for subnet in new]))
        self._lost = lost

    async def _guard_bridges(self) -> None:
        await guard(self._namespace.name, [bridge(network.id) for network in self._plan.sound.networks])

    async def _set_devices(self) -> None:
        wanted = self._plan.sound
        present = await self._present()
        ought = wanted_devices(wanted.networks, self._tunnel.name, self._settings.mtu, self._ingress.router)
        if self._tunnel.name not in present.links:
            await self._tunnel.make()
        new = [network.id for network in wanted.networks if leg(network.id) not in present.links]
        made = {port(id, self._settings.port): new_leg(id, self._settings) for id in new}
        if HOST_LEG in ought.links - present.links:
            made[self._ingress.device] = new_cable(self._ingress.device, self._settings)
        if made:
            left = host_links() & made.keys()  # of a namespace that somebody removed
            await ip([*(f"link delete dev {name}" for name in sorted(left)), *made.values()])
        if lines := changes(present, ought):
            await self._namespace.ip(lines)

    async def _tell_peers(self) -> None:
        await self._tunnel.tell(self._plan.sound.peers)

    async def _present(self) -> Devices:
        return present_devices(*(await self._namespace.ip(["address", "route"])).splitlines())

    async def _plug_in_all(self) -> None:
        wanted = self._plan.sound
        ports = {bridge(network.id): port(network.id, self._settings.port) for network in wanted.networks}
        present = self._bridges.watch(ports)
        situation = present, self._bridges.changes
        if situation != self._plugged:
            await self._plug_in(present)
            self._plugged = situation

    def _plug_in_soon(self, ports: Mapping[str, str]) -> None:
        task = asyncio.create_task(self._plug_in_or_say(ports))
        self._plugging.add(task)
        task.add_done_callback(self._plugging.discard)

    async def _plug_in_or_say(self, ports: Mapping[str, str]) -> None:
        try:
            await self._plug_in(ports)
        except NetworkFailed as failure:
            _log.warning("a private network is not connected to its containers yet: %s", failure)

    async def _plug_in(self, ports: Mapping[str, str]) -> None:
        """Plug the router's legs into bridges; nothing happens where they are."""
        if ports:
            lines = [f"link set dev {port} master {bridge} up" for bridge, port in sorted(ports.items())]
            await ip(lines)

    async def _take_down(self) -> None:
        """Leave nothing behind. The device goes first: open sockets of others would keep it alive in there."""
        self._bridges.close()
        await self._dns.stop()
        await self._ingress.take_down()
        await guard(self._namespace.name, ())
        await remove_fragment_rules(self._namespace.name)
        if self._namespace.identity:
            await self._namespace.ip([f"link delete dev {name}" for name in sorted((await self._present()).links)])
            await self._namespace.remove()


def _may_change_networks() -> bool:
    status = Path("/proc/self/status").read_text()
    rights = next(int(line.split()[1], 16) for line in status.splitlines() if line.startswith("CapEff"))
    return rights & _NETWORK_RIGHTS == _NETWORK_RIGHTS
