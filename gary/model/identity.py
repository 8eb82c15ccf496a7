"""Identifiers for nodes, deployments, replica slots and spec versions, and rendezvous hashing to order nodes."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

NodeId = str
"""The id of a node: 32 lowercase hex characters."""

DeploymentId = str
"""The id of a deployment: 32 lowercase hex characters. Computing it requires the name and the cluster's secret."""

Pseudonym = str
"""A hashed deployment name: ``~`` and 32 lowercase hex characters. Clients use it to hide the name from nodes."""

Slot = str
"""The place of one replica: ``service/index``, ``service/<NodeId>`` for a global service, or ``witness/i``."""

NODE_ID_SIZE_BYTES = 16
WITNESS = "witness"
ONE_OFF_INDEX = "0"
"""The index in the slot of a container of ``gary run``. Replicas are numbered from 1."""
ONE_OFF_SUFFIX = "-run"
"""In such a slot, this and a number follow the name of the service."""
RECEIVER_NAME = r"[a-z0-9][a-z0-9-]{0,31}"
"""The pattern of the name of a receiver of notifications."""
PSEUDONYM_MARK = "~"
_PSEUDONYM_CACHE_SIZE = 4096
_RENDEZVOUS_CACHE_SIZE = 256


def is_node_id(value: object) -> bool:
    return isinstance(value, str) and len(value) == 2 * NODE_ID_SIZE_BYTES and set(value) <= set("0123456789abcdef")


def is_instance(text: str) -> bool:
    """Whether ``text`` is a valid instance id, which identifies a deployment from first deploy to removal."""
    return len(text) <= 32 and text.isascii() and text.isalnum()


def pseudonym(name: str, cluster: bytes) -> Pseudonym:
    """Return the hashed form of the deployment name ``name`` in the cluster with the id ``cluster``.

    scrypt (RFC 7914) makes dictionary attacks expensive. It costs about 10 ms and 4 MiB, so results are cached. The
    cache does not hold the names.
    """
    return _pseudonym(hashlib.sha256(name.encode()).digest(), cluster)


@lru_cache(_PSEUDONYM_CACHE_SIZE)
def _pseudonym(digest: bytes, cluster: bytes) -> Pseudonym:
    return PSEUDONYM_MARK + hashlib.scrypt(digest, salt=cluster, n=2**12, r=8, p=1, dklen=16).hex()


def deployment_id(pseudonym: Pseudonym, secret: bytes) -> DeploymentId:
    """Derive a deployment's id from its hashed name and the cluster's ``secret``. Without the secret, names cannot be
    guessed.
    """
    return hashlib.blake2b(pseudonym.encode(), key=secret, digest_size=16).hexdigest()


def normalized_name(written: str) -> str:
    """Normalize a service or network name from a Compose file: lower case, ``-`` for ``.``, and no leading ``_`` or
    ``-``.
    """
    return written.lower().replace(".", "-").lstrip("_-") or written


def service_of(slot: Slot) -> str:
    return slot.partition("/")[0]


def index_of(slot: Slot) -> str:
    return slot.partition("/")[2]


def is_one_off(slot: Slot) -> bool:
    """Whether ``slot`` is that of a container of ``gary run``, such as ``web-run1/0``."""
    return index_of(slot) == ONE_OFF_INDEX and is_one_off_name(service_of(slot))


def is_one_off_name(name: str) -> bool:
    """Whether ``name`` has the form that Gary gives to one-off containers. A service may have such a name too."""
    return name.rstrip("0123456789").endswith(ONE_OFF_SUFFIX)


def slot_order(slot: Slot) -> tuple[str, int, str]:
    """Return a sort key that orders replica slots by service and then by index, numerically where possible."""
    service, _, index = slot.partition("/")
    return (service, int(index) if index.isdecimal() else -1, index)


def rendezvous(key: str, nodes: Iterable[NodeId]) -> list[NodeId]:
    """Sort ``nodes`` by their priority for ``key``, using rendezvous hashing (Thaler and Ravishankar, 1998).

    Every node computes the same order for the same set. Removing a node does not change the order of the others.
    """
    given = tuple(nodes)
    order = _remembered_order(hashlib.sha256(key.encode()).digest(), given)
    if not order:
        order[:] = sorted(given, key=lambda node: hashlib.blake2b(f"{key}\0{node}".encode(), digest_size=8).digest())
    return list(order)


@lru_cache(_RENDEZVOUS_CACHE_SIZE)
def _remembered_order(key_digest: bytes, nodes: tuple[NodeId, ...]) -> list[NodeId]:
    """Return the list that ``rendezvous`` fills once. The cache does not hold the keys, because they are names."""
    return []


@dataclass(frozen=True, slots=True)
class Generation:
    """The identifier of one version of a deployment's spec.

    ``instance`` identifies the deployment from its first deploy until its removal. ``clock`` is a hybrid logical clock
    (milliseconds shifted by 16 bits, plus a counter; Kulkarni et al., 2014), so a later generation has a higher value
    even if the hosts' clocks are wrong. ``author`` breaks ties. A deploy, a restore or a manual rollback begins a new
    millisecond, and any other generation only raises the counter.
    """

    instance: str
    clock: int
    author: NodeId

    def __str__(self) -> str:
        return f"{self.instance}.{self.clock:x}.{self.author}"

    @property
    def order(self) -> tuple[int, int, str]:
        return (self.clock, int(self.author, 16), self.instance)

    @property
    def wall_s(self) -> int:
        """The Unix time of its creation, or a later one if a clock was ahead."""
        return (self.clock >> 16) // 1000

    def is_same_version(self, other: Generation) -> bool:
        """Whether no deploy, restore or manual rollback lies between the two."""
        return self.clock >> 16 == other.clock >> 16

    @staticmethod
    def parse(text: str) -> Generation:
        """Parse a generation from the string that ``str`` produces. Raises ``ValueError`` for any other string."""
        instance, clock, author = text.split(".")
        if not is_node_id(author) or not is_instance(instance) or len(clock) > 20:
            raise ValueError("invalid generation: expected INSTANCE.CLOCK.NODE_ID")
        generation = Generation(instance, int(clock, 16), author)
        if str(generation) != text:
            raise ValueError("invalid generation: not in canonical form")
        return generation


def next_clock(wall_s: float, seen: int) -> int:
    """Return the next hybrid logical clock value: at least the wall clock time, and higher than the value ``seen``."""
    return max(int(wall_s * 1000) << 16, seen + 1)


@dataclass(frozen=True, slots=True, order=True)
class Claim:
    """The fixed Lamport timestamp of a node's promise to run a replica. If two nodes run the same one, the lower claim
    wins.
    """

    lamport: int
    node: NodeId

    def __str__(self) -> str:
        return f"{self.lamport}.{self.node}"
