"""Encode and decode the profile that each node publishes to the cluster: its name, key and free capacity.

Memory and container counts are rounded so that the profile rarely changes. CPUs are exact, because only a service with
a reservation changes them. Placement gets exact values from offers.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from functools import cached_property, lru_cache
from operator import attrgetter
from typing import Any, Final

import msgpack

from gary.core.access.trust.keys import is_key, node_id_of
from gary.core.host.path_reports import NO_REPORT, PathReport, decode_report, encode_report
from gary.core.host.resources import AvailableResources
from gary.core.messaging.messages import decode_resources, encode_resources
from gary.model import formats
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import DeploymentId, NodeId

MEMORY_STEP_BYTES = 256 * 1024 * 1024
CPU_DIGITS = 6
"""Sums of CPUs are rounded to this many decimal places, which removes floating-point errors."""
EXACT_CONTAINERS = 8
PROTOCOL = 1
UNREACHABLE_MAX = 128
_PROFILES_REMEMBERED_MAX = 2048
_DEFAULTS: tuple[Any, ...] = (formats.FIRST, 0, (), 0, 0, False, (), (), (), False, ())
"""Defaults for the trailing fields, which are left out if they are empty."""
_CAPACITY: Final = ("free_cpus", "free_memory_bytes", "free_containers", "memory")
_capacity: Final = attrgetter(*_CAPACITY)
_room_features: Final = attrgetter(*[each.name for each in fields(AvailableResources) if each.name not in _CAPACITY])


@dataclass(frozen=True, slots=True)
class Amounts:
    """An amount of each resource that a node limits."""

    containers: int = 0
    cpus: float = 0.0
    memory_bytes: int = 0


@dataclass(frozen=True)
class Profile:
    """The description that a node publishes about itself to the whole cluster.

    - ``key``: the node's public key. The node id is its hash.
    - ``cell``: reserved for clusters of more than about 10,000 nodes; empty otherwise.
    - ``vouches``: the node holds the cluster's CA key, or a previous one that entitles it to the current one.
    - ``reads``: the node's data format. Nodes of all formats can read a profile.
    - ``keeps``: the deployments for which the node has volumes but no document.
    - ``tunnel_port``: the port through which other hosts reach its containers; 0 if it has no private networks.
    - ``host_epoch``: see ``Boot``.
    - ``is_drained``: an operator has drained the node, which is why ``room`` is not accepting.
    - ``faults``, ``unreachable``, ``paths``: see ``Conditions``.
    - ``has_drain_failed``: ``gary drain`` has ended, and replicas still wait to move away.
    - ``drills``: those of the node's deployments that are drills, whose loss is no problem.
    - ``overloads``: what the host has recently run out of.
    """

    name: str
    key: bytes
    room: AvailableResources
    cpus: float
    memory_bytes: int
    containers: int
    containers_max: int
    version: str
    cell: str = ""
    vouches: bool = False
    protocol: int = PROTOCOL
    reads: int = formats.READS
    keeps: tuple[DeploymentId, ...] = ()
    tunnel_port: int = 0
    host_epoch: int = 0
    is_drained: bool = False
    faults: tuple[HostFault, ...] = ()
    unreachable: tuple[NodeId, ...] = ()
    paths: PathReport = NO_REPORT
    has_drain_failed: bool = False
    drills: tuple[DeploymentId, ...] = ()
    overloads: tuple[Overload, ...] = ()

    @cached_property
    def node(self) -> NodeId:
        """The node that ``key`` belongs to, or empty if ``room`` names another one."""
        return self.room.node if node_id_of(self.key) == self.room.node else ""

    @cached_property
    def features(self) -> tuple[object, ...]:
        """The parts that can affect a deployment whose slots are all assigned."""
        own = self.reads, self.version, self.tunnel_port, self.keeps, self.is_drained, self.faults, self.unreachable
        return _room_features(self.room), own

    @cached_property
    def apart_from_free(self) -> tuple[object, ...]:
        """Everything that stays the same when only the node's replicas change."""
        return _room_features(self.room), _own_parts(self)

    @cached_property
    def free(self) -> object:
        """The other parts of ``room``, which change with the node's replicas."""
        return _capacity(self.room)

    def total(self) -> Amounts:
        return Amounts(self.containers_max, self.cpus, self.memory_bytes)

    def used(self) -> Amounts:
        """Return the node's containers, and the CPUs and memory that they reserve.

        In a decoded profile, the containers may be too few, and the memory too high by less than ``MEMORY_STEP_BYTES``.
        """
        room = self.room
        free_containers_max = room.free_containers + _count_step(room.free_containers) - 1
        # While no engine responds, a node subtracts its reservations from a capacity of zero.
        cpus, memory_bytes = (self.cpus, self.memory_bytes) if room.runtimes else (0.0, 0)
        return Amounts(
            max(self.containers, self.containers_max - free_containers_max),
            max(0.0, round(cpus - room.free_cpus, CPU_DIGITS)),
            max(0, memory_bytes - room.free_memory_bytes),
        )

    def used_at_least(self) -> Amounts:
        """Return ``used`` of a decoded profile without the memory that rounding may have added."""
        used = self.used()
        return replace(used, memory_bytes=max(0, used.memory_bytes - MEMORY_STEP_BYTES))


_own_parts: Final = attrgetter(*[each.name for each in fields(Profile) if each.name not in ("room", "containers")])


def encode_profile(profile: Profile) -> bytes:
    optional = [
        list(map(bytes.fromhex, profile.keeps)),
        profile.tunnel_port,
        profile.host_epoch,
        profile.is_drained,
        [fault.code for fault in profile.faults] + [overload.code for overload in profile.overloads],
        list(map(bytes.fromhex, profile.unreachable[:UNREACHABLE_MAX])),
        encode_report(profile.paths),
        profile.has_drain_failed,
        list(map(bytes.fromhex, profile.drills)),
    ]
    while optional and not optional[-1]:
        optional.pop()
    packed: bytes = msgpack.packb(
        [
            profile.protocol,
            profile.name,
            profile.key,
            encode_resources(_rounded(profile)),
            profile.cpus,
            profile.memory_bytes,
            _round_count(profile.containers),
            profile.containers_max,
            profile.version,
            profile.cell,
            profile.vouches,
            profile.reads,
            0,  # Unused.
            *optional,
        ]
    )
    return packed


@lru_cache(_PROFILES_REMEMBERED_MAX)
def decode_profile(body: bytes) -> Profile | None:
    """Decode a node profile from ``body``. Return None if it is invalid."""
    try:
        values = msgpack.unpackb(body)
        protocol, name, key, room, cpus, memory, containers, containers_max, version, cell, vouches = values[:11]
        if not is_key(key):
            return None
        later: list[Any] = values[11:22]
        later = [*later, *_DEFAULTS[len(later) :]]
        reads, _, keeps, tunnel_port, host_epoch, is_drained, faults, unreachable, paths = later[:9]
        has_drain_failed, drills = later[9:]
        return Profile(
            str(name)[:64],
            key,
            decode_resources(room),
            float(cpus),
            int(memory),
            int(containers),
            int(containers_max),
            str(version)[:64],
            str(cell)[:64],
            bool(vouches),
            int(protocol),
            max(formats.FIRST, int(reads)),
            tuple(bytes(id).hex() for id in keeps),
            _port(tunnel_port),
            int(host_epoch),
            is_drained is True,
            tuple(fault for fault in HostFault if fault.code in faults),
            tuple(bytes.hex(node) for node in unreachable[:UNREACHABLE_MAX]),
            decode_report(paths),
            has_drain_failed is True,
            tuple(map(bytes.hex, drills)),
            tuple(overload for overload in Overload if overload.code in faults),
        )
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError, msgpack.UnpackException):
        return None


def _port(value: int) -> int:
    if not 0 <= value < 65536:
        raise ValueError(f"invalid port {value}: must be between 0 and 65535")
    return int(value)


def _rounded(profile: Profile) -> AvailableResources:
    """Return the free resources to publish. The reserved memory is rounded up, so round reservations stay exact."""
    room, reserved = profile.room, profile.used().memory_bytes
    added = -reserved % MEMORY_STEP_BYTES if reserved > MEMORY_STEP_BYTES else 0
    if room.free_memory_bytes >= 0:
        added = min(added, room.free_memory_bytes)
    return replace(
        room,
        free_cpus=round(room.free_cpus, CPU_DIGITS),
        free_memory_bytes=room.free_memory_bytes - added,
        free_containers=_round_count(room.free_containers),
        ports=frozenset(),
    )


def _round_count(count: int) -> int:
    """Round ``count`` down so that it rarely changes: exact while small, then in steps of up to a quarter."""
    return count - count % _count_step(count)


def _count_step(count: int) -> int:
    return 1 if count < EXACT_CONTAINERS else 1 << (count.bit_length() - 3)
