"""Trust state for tests: the disk records of a single-node cluster, with placeholders for certificates."""

from __future__ import annotations

import random

from gary.core.access.trust.keys import KeyPair, node_id_of
from gary.core.access.trust.state import TrustState, found, founding_writes
from gary.core.io.certificate_requests import CaCreated
from gary.storage.base import Table, Write
from gary.storage.memory import MemoryStorage
from simulations import certificate_issuer

CLUSTER = b"c" * 16


def founded(key: KeyPair) -> list[Write]:
    """Return the writes that make the owner of ``key`` a single-node cluster, with a root CA seeded from that key."""
    seed = key.public
    answer = certificate_issuer.answer(found(seed, node_id_of(key.public)), random.Random(0))
    assert isinstance(answer, CaCreated)
    return founding_writes(seed, answer, 0.0)


def standing_of(key: KeyPair) -> TrustState:
    storage = MemoryStorage()
    storage.write(founded(key))
    return TrustState(key, CLUSTER, storage.load().records[Table.TRUST])
