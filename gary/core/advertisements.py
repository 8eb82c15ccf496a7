"""What a node publishes about itself to the whole cluster. Coarse: it changes seldom, and offers are exact."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

import msgpack

from gary import formats
from gary.core.deployments.placement import AvailableResources
from gary.core.messages import room_fields, room_from
from gary.core.trust.keys import is_key
from gary.identity import DeploymentId

MEMORY_STEP_BYTES = 256 * 1024 * 1024
CPU_STEP = 0.5
EXACT_CONTAINERS = 8
PROTOCOL = 1
_PROFILES_REMEMBERED_MAX = 2048
_LATER: tuple[Any, ...] = (formats.FIRST, formats.FIRST, (), 0, 0)
"""What an older Gary does not say of itself."""


@dataclass(frozen=True, slots=True)
class Profile:
    """``key``: the public key of the node, of which its id is a hash. ``cell`` is for clusters above about 10,000
    nodes; empty until then. ``vouches``: it holds the secret half of the cluster's root, or of one before that gets it
    the new one. ``reads``: the latest format that it reads; ``settled``: the one up to which it has heard that the
    cluster's upgrades have ended. ``keeps``: the deployments of whose slots it has data, though not their documents.
    ``tunnel_port``: where other hosts reach its containers; 0: it has no private networks. Gary 0.1 says none of these.
    ``host_epoch``: see ``Boot``; since 0.4.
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
            room_fields(_coarse(profile.room)),
            profile.cpus,
            profile.memory_bytes,
            _step(profile.containers),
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
    """The profile in ``body``; None for anything that is none."""
    try:
        fields = msgpack.unpackb(body)
        protocol, name, key, room, cpus, memory, containers, containers_max, version, cell, vouches = fields[:11]
        if not is_key(key):
            return None
        later: list[Any] = fields[11:16]
        reads, settled, keeps, tunnel_port, host_epoch = (*later, *_LATER[len(later) :])
        return Profile(
            str(name)[:64],
            key,
            room_from(room),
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
        raise ValueError(f"{value} is no port")
    return int(value)


def _coarse(room: AvailableResources) -> AvailableResources:
    return replace(
        room,
        free_cpus=room.free_cpus // CPU_STEP * CPU_STEP,
        free_memory_bytes=room.free_memory_bytes // MEMORY_STEP_BYTES * MEMORY_STEP_BYTES,
        free_containers=_step(room.free_containers),
        ports=frozenset(),
    )


def _step(count: int) -> int:
    """Exact while small, then in steps of about a quarter."""
    if count <= EXACT_CONTAINERS:
        return count
    step = 1 << (count.bit_length() - 3)
    return count // step * step
