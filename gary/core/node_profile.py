"""Encode and decode the profile that each node publishes to the cluster: its name, key and free capacity.

Capacities are rounded so that the profile rarely changes. Placement gets exact values from offers.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

import msgpack

from gary import formats
from gary.core.deployments.placement import AvailableResources
from gary.core.messages import decode_resources, encode_resources
from gary.core.trust.keys import is_key
from gary.identity import DeploymentId

MEMORY_STEP_BYTES = 256 * 1024 * 1024
CPU_STEP = 0.5
EXACT_CONTAINERS = 8
PROTOCOL = 1
_PROFILES_REMEMBERED_MAX = 2048
_DEFAULTS: tuple[Any, ...] = (formats.FIRST, formats.FIRST, (), 0, 0)
"""Defaults for the fields that older Gary versions do not send."""


@dataclass(frozen=True, slots=True)
class Profile:
    """The description that a node publishes about itself to the whole cluster.

    - ``key``: the node's public key. The node id is its hash.
    - ``cell``: reserved for clusters of more than about 10,000 nodes; empty otherwise.
    - ``vouches``: the node holds the cluster's CA key, or a previous one that entitles it to the current one.
    - ``reads``: the newest data format that the node can read.
    - ``settled``: the newest data format to which, as far as the node knows, the cluster has finished upgrading.
    - ``keeps``: the deployments for which the node has volumes but no document.
    - ``tunnel_port``: the port through which other hosts reach its containers; 0 if it has no private networks.
    - ``host_epoch``: see ``Boot``. Sent since Gary 0.4.

    Gary 0.1 does not send ``reads``, ``settled``, ``keeps`` or ``tunnel_port``.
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
    reads: int = formats.FIRST
    settled: int = formats.FIRST
    keeps: tuple[DeploymentId, ...] = ()
    tunnel_port: int = 0
    host_epoch: int = 0


def encode_profile(profile: Profile) -> bytes:
    optional = [list(map(bytes.fromhex, profile.keeps)), profile.tunnel_port, profile.host_epoch]
    while optional and not optional[-1]:
        optional.pop()
    packed: bytes = msgpack.packb(
        [
            profile.protocol,
            profile.name,
            profile.key,
            encode_resources(_rounded(profile.room)),
            profile.cpus,
            profile.memory_bytes,
            _round_count(profile.containers),
            profile.containers_max,
            profile.version,
            profile.cell,
            profile.vouches,
            profile.reads,
            profile.settled,
            *optional,
        ]
    )
    return packed


@lru_cache(_PROFILES_REMEMBERED_MAX)
def decode_profile(body: bytes) -> Profile | None:
    """Decode a node profile from ``body``. Return None if it is invalid."""
    try:
        fields = msgpack.unpackb(body)
        protocol, name, key, room, cpus, memory, containers, containers_max, version, cell, vouches = fields[:11]
        if not is_key(key):
            return None
        later: list[Any] = fields[11:16]
        reads, settled, keeps, tunnel_port, host_epoch = (*later, *_DEFAULTS[len(later) :])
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
            max(formats.FIRST, int(settled)),
            tuple(bytes(id).hex() for id in keeps),
            _port(tunnel_port),
            int(host_epoch),
        )
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError, msgpack.UnpackException):
        return None


def _port(value: int) -> int:
    if not 0 <= value < 65536:
        raise ValueError(f"invalid port {value}: must be between 0 and 65535")
    return int(value)


def _rounded(room: AvailableResources) -> AvailableResources:
    return replace(
        room,
        free_cpus=room.free_cpus // CPU_STEP * CPU_STEP,
        free_memory_bytes=room.free_memory_bytes // MEMORY_STEP_BYTES * MEMORY_STEP_BYTES,
        free_containers=_round_count(room.free_containers),
        ports=frozenset(),
    )


def _round_count(count: int) -> int:
    """Round ``count`` down so that it rarely changes: exact while small, then in steps of up to a quarter."""
    if count <= EXACT_CONTAINERS:
        return count
    step = 1 << (count.bit_length() - 3)
    return count // step * step
