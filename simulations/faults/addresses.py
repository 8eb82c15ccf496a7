"""Faults of a host's place in the network: new addresses, clones and a broken network setup."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import ClassVar

from gary.core.access.trust.state import TrustState
from gary.core.boot import boot
from gary.core.nodes.clones.location import AgentLocation, first_record, put_location, read_location
from gary.core.nodes.clones.start_check import ROUND_S, StartCheck
from gary.model.host_faults import HostFault
from gary.runtime.memory import MemoryEngine
from gary.storage.base import Table
from gossip import Send
from simulations.cluster import Cluster
from simulations.faults.base import FaultContext, Undo, no_undo
from simulations.host import Host
from simulations.network import Endpoint


def location_of(host: Host) -> AgentLocation:
    return AgentLocation(host.address, host.address, f"{host.name} {host.machine}", f"{host.name} {host.boots}")


def save_location(host: Host) -> None:
    """Store where the host is. The daemon does that at every start, but simulations need it only before a move."""
    if read_location(host.storage.load()) is None:
        host.storage.write([put_location(first_record(location_of(host)))])


def unused_address(cluster: Cluster) -> str:
    cluster.counters["addresses_assigned"] += 1
    number = cluster.counters["addresses_assigned"]
    return f"172.16.{number >> 8}.{number & 255}:7946"


def copy_disk(original: Host, to: Host) -> None:
    save_location(original)
    to.storage.restore(original.storage.copy())
    to.data, to.files, to.content_store = copy.deepcopy((original.data, original.files, original.content_store))


def start_checked(cluster: Cluster, host: Host, start: Callable[[Host], None]) -> StartCheck:
    """Call ``start`` once the host's ``StartCheck`` allows it, as ``gary.daemon.host.identity_check`` does."""
    stored, clock, life = host.storage.load(), cluster.clock, host.life
    identity, last = boot(stored, bytes)[0], read_location(stored)
    assert last is not None
    check = StartCheck(identity.node, identity.peers, last, location_of(host), clock.now)
    trust = TrustState(identity.key, identity.cluster, stored.records[Table.TRUST])
    credentials = trust.credentials(host.wall_offset_s + host.local_s(clock.now))

    def send(sends: Sequence[Send]) -> None:
        for each in sends:
            cluster.network.send(host.address, identity.node, each.peer, each.lane, each.frame)

    def next_round() -> None:
        if host.life != life:
            return
        if (check.original or check.may_start(clock.now)) and host.storage.failing is None:
            host.storage.write([put_location(check.record)])
        if check.may_start(clock.now):
            start(host)
        else:
            send(check.ask(clock.now))
            clock.after(ROUND_S, next_round)

    endpoint = Endpoint(
        identity.node,
        lambda: credentials,
        lambda sender, lane, frame: send(check.received(sender, frame, clock.now)),
        lambda peer, reason: check.unreachable(peer),
    )
    cluster.network.attach(host.address, endpoint)
    next_round()
    return check


def change_address(cluster: Cluster, host: Host, start: Callable[[Host], None], *, reboots: bool = False) -> None:
    save_location(host)
    cluster.kill(host, with_host=reboots)
    cluster.network.detach(host.address, host_is_up=False)
    host.address = unused_address(cluster)
    start_checked(cluster, host, start)


def _current(hosts: Sequence[Host]) -> list[Host]:
    return [host for host in hosts if host.agent is not None and host.storage.failing is None]


@dataclass(frozen=True, slots=True)
class AddressChange:
    """A fault that gives running hosts new IP addresses, which they keep."""

    about: ClassVar[str] = "hosts get new IP addresses"
    evidence: ClassVar[tuple[str, ...]] = ("addresses_assigned",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        affected = _current(hosts)
        for host in affected:
            change_address(world.cluster, host, world.start)
        return no_undo if affected else None


@dataclass(frozen=True, slots=True)
class Clone:
    """A fault that boots copies of the hosts' disks at other addresses. The copies are destroyed when it ends."""

    about: ClassVar[str] = "clones of running hosts boot"
    evidence: ClassVar[tuple[str, ...]] = ("addresses_assigned",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        cluster, clones = world.cluster, []
        for host in _current(hosts):
            name = f"{host.name}-clone"
            clone = Host(name, unused_address(cluster), MemoryEngine(host=name), host.storage.copy(), host.timing)
            copy_disk(host, clone)
            start_checked(cluster, clone, cluster.start)
            clones.append(clone)

        def undo() -> None:
            for clone in clones:
                cluster.kill(clone)

        return undo if clones else None


@dataclass(frozen=True, slots=True)
class FirewallFlush:
    """A fault in which hosts find that the engine's firewall rules are lost, and cannot restore them."""

    about: ClassVar[str] = "hosts report that their engines cannot set up networks"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def report(error: str) -> None:
            for host in hosts:
                if host.agent is not None:
                    world.cluster.act(
                        host, lambda agent, now: agent.host_checked(HostFault.ENGINE_NETWORKS_BROKEN, error, "", now)
                    )

        report("cannot create a network")
        return (lambda: report("")) if hosts else None
