"""Network faults: partitions, packet loss, latency, duplication, reordering, low bandwidth and broken tunnels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import ClassVar

from simulations.faults.base import FaultContext, Undo
from simulations.host import Host
from simulations.network import Impairment, Link
from simulations.units import BytesPerSecond, Seconds, Share

LINKS_REMEMBERED_MAX = 256


@dataclass(frozen=True, slots=True)
class Partition:
    """A fault that partitions the network into the selected hosts and all others."""

    about: ClassVar[str] = "the network is partitioned in two"
    evidence: ClassVar[tuple[str, ...]] = ("cut",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        side = _addresses(hosts)
        if not side or len(side) == len(world.cluster.hosts):
            return None
        return world.cluster.network.impair(Impairment(lambda a, b: (a in side) != (b in side), None))


@dataclass(frozen=True, slots=True)
class Isolation:
    """A fault that disconnects each selected host from all other hosts."""

    about: ClassVar[str] = "hosts are disconnected from the network"
    evidence: ClassVar[tuple[str, ...]] = ("cut",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        alone = _addresses(hosts)
        return world.cluster.network.impair(Impairment(lambda a, b: a in alone or b in alone, None)) if alone else None


@dataclass(frozen=True, slots=True)
class OneWay:
    """A fault that blocks traffic from the hosts to the share ``deaf`` of the other hosts, in that direction only."""

    deaf: Share = 1.0
    about: ClassVar[str] = "hosts can receive, but their outgoing traffic is blocked"
    evidence: ClassVar[tuple[str, ...]] = ("cut",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        mute = _addresses(hosts)
        others = [host.address for host in world.cluster.hosts if host.address not in mute]
        deaf = frozenset(world.rng.sample(others, round(self.deaf * len(others))))
        if not mute or not deaf:
            return None
        return world.cluster.network.impair(Impairment(lambda a, b: a in mute and b in deaf, None))


@dataclass(frozen=True, slots=True)
class Loss:
    """A fault that drops frames to and from the hosts with probability ``chance``."""

    chance: Share = 0.1
    about: ClassVar[str] = "network frames are lost"
    evidence: ClassVar[tuple[str, ...]] = ("lost",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _worsen(world, hosts, lambda link: replace(link, loss=max(link.loss, self.chance)))


@dataclass(frozen=True, slots=True)
class Slowness:
    """A fault that multiplies the latency to and from the hosts by ``factor``.

    With probability ``tails``, a frame is delayed further, by ``tail_s`` on average.
    """

    factor: float = 10.0
    tails: Share = 0.01
    tail_s: Seconds = 0.1
    about: ClassVar[str] = "network latency is high"
    evidence: ClassVar[tuple[str, ...]] = ("slowed",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        def worse(link: Link) -> Link:
            low, high = link.delay_s
            slower = low * self.factor, high * self.factor
            return replace(link, delay_s=slower, tails=max(link.tails, self.tails), tail_s=self.tail_s)

        return _worsen(world, hosts, worse)


@dataclass(frozen=True, slots=True)
class Stalls:
    """A fault that causes TCP retransmissions, which also delay the frames behind the lost packet."""

    chance: Share = 0.05
    about: ClassVar[str] = "TCP retransmissions delay traffic"
    evidence: ClassVar[tuple[str, ...]] = ("stalled",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _worsen(world, hosts, lambda link: replace(link, stalls=max(link.stalls, self.chance)))


@dataclass(frozen=True, slots=True)
class Duplication:
    """A fault that delivers frames to and from the hosts twice, with probability ``chance``."""

    chance: Share = 0.1
    about: ClassVar[str] = "network frames are duplicated"
    evidence: ClassVar[tuple[str, ...]] = ("duplicated",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _worsen(world, hosts, lambda link: replace(link, duplication=max(link.duplication, self.chance)))


@dataclass(frozen=True, slots=True)
class Reordering:
    """A fault that delivers frames out of order, as can happen when a connection is re-established."""

    chance: Share = 0.2
    about: ClassVar[str] = "network frames arrive out of order"
    evidence: ClassVar[tuple[str, ...]] = ("overtaken",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        return _worsen(world, hosts, lambda link: replace(link, reordering=max(link.reordering, self.chance)))


@dataclass(frozen=True, slots=True)
class Narrowness:
    """A fault that limits the hosts' upload bandwidth so that frames queue up."""

    uplink_bytes_per_s: BytesPerSecond = 20_000.0
    about: ClassVar[str] = "hosts have too little upload bandwidth"
    evidence: ClassVar[tuple[str, ...]] = ("queued", "overflowed")

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        narrow = _addresses(hosts)
        if not narrow:
            return None
        return world.cluster.network.impair(
            Impairment(lambda a, b: a in narrow, lambda link: replace(link, bytes_per_s=self.uplink_bytes_per_s))
        )


@dataclass(frozen=True, slots=True)
class PairCut:
    """A fault that blocks all traffic between the first selected host and the second, or else a random other one."""

    about: ClassVar[str] = "two hosts cannot reach each other, but both reach all others"
    evidence: ClassVar[tuple[str, ...]] = ("cut",)

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        others = hosts[1:2] or [host for host in world.cluster.hosts if host not in hosts]
        if not hosts or not others:
            return None
        pair = _addresses([hosts[0], world.rng.choice(others)])
        return world.cluster.network.impair(Impairment(lambda a, b: {a, b} == pair, None))


@dataclass(frozen=True, slots=True)
class TunnelBlocked:
    """A fault that drops the tunnel's packets to the hosts. Gossip still works."""

    about: ClassVar[str] = "a firewall blocks the WireGuard port"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        wire, blocked = world.cluster.wire, _addresses(hosts)
        return wire.limit((lambda a, b: b in blocked, 0)) if wire and blocked else None


@dataclass(frozen=True, slots=True)
class SmallMtu:
    """A fault that drops tunnel packets to and from the hosts if they exceed ``mtu`` bytes before encryption."""

    mtu: int = 1200
    about: ClassVar[str] = "the path MTU is low, and fragments are dropped"
    evidence: ClassVar[tuple[str, ...]] = ()

    def inject(self, world: FaultContext, hosts: Sequence[Host]) -> Undo | None:
        wire, affected = world.cluster.wire, _addresses(hosts)
        return wire.limit((lambda a, b: a in affected or b in affected, self.mtu)) if wire and affected else None


def _addresses(hosts: Sequence[Host]) -> frozenset[str]:
    return frozenset(host.address for host in hosts)


def _worsen(world: FaultContext, hosts: Sequence[Host], worsen: Callable[[Link], Link]) -> Undo | None:
    affected = _addresses(hosts)
    if not affected:
        return None
    # Cache the result, because most of the thousands of links between hosts are equal.
    worsened = lru_cache(LINKS_REMEMBERED_MAX)(worsen)
    return world.cluster.network.impair(Impairment(lambda a, b: a in affected or b in affected, worsened))
