"""Every supported version of Automerge writes the same bytes and rejects the same input.

Members of one deployment may run different versions. If one accepted a change that another rejects, their documents
would never converge. These tests record seeded runs, whose digests must match those from 1.0.0rc1.

0.2.0.dev4 loads a few damaged snapshots that 1.0.0rc1 refuses, so Gary checks every change of a loaded snapshot itself.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from crdt import CorruptReplica, Replica
from crdt.changes import decode_change, encode_change
from crdt.chunks import Limits, open_change, seal_change
from tests.crdt.support import MAPS, author, bring, forged, permit_all, replica, state

Run = Callable[[random.Random], Iterator[object]]


def write(target: Replica, chance: random.Random) -> bytes:
    """Write a few keys. Automerge compresses changes and columns of more than 256 bytes."""
    values = (chance.randbytes(4), chance.randbytes(300), chance.randbytes(5) * 400)
    places = [(chance.choice(MAPS), chance.choice(("a", "b", "ключ"))) for _ in range(chance.randint(1, 3))]
    return target.put({place: chance.choice(values) for place in places})


def diverged(chance: random.Random) -> list[Replica]:
    """Return three authors that have written concurrently and exchanged some of their changes."""
    authors = [replica(number) for number in (1, 2, 3)]
    for _ in range(12):
        write(chance.choice(authors), chance)
        if chance.random() < 0.5:
            bring(*chance.sample(authors, 2))
    return authors


def honest_histories(chance: random.Random) -> Iterator[object]:
    for one in diverged(chance):
        loaded = Replica.load(author(4), MAPS, one.save())
        yield one.changes_since(()), one.save(), state(loaded), write(loaded, chance), loaded.save()


def forged_changes(chance: random.Random) -> Iterator[object]:
    """Generate changes with one corrupted byte, and well-formed ones that replace writes their author did not see."""
    source, target, _ = diverged(chance)
    bring(source, target)
    raw = write(source, chance)
    change = decode_change(open_change(raw, Limits()), Limits())
    writes = [replace(one, predecessors=one.predecessors[: chance.randrange(3)]) for one in change.writes]
    odd = seal_change(encode_change(replace(change, writes=tuple(chance.choices(writes, k=chance.randrange(4))))))
    for candidate in (forged(raw, chance.randrange(160), chance.randrange(256)), odd):
        victim = Replica.load(author(4), MAPS, target.save())
        applied = victim.apply([candidate], permit_all)
        yield applied.changes, applied.waiting, len(applied.refused)
        yield write(victim, chance), state(Replica.load(author(5), MAPS, victim.save()))


def damaged_snapshots(chance: random.Random) -> Iterator[object]:
    """Generate snapshots with one corrupted byte and a matching checksum."""
    snapshot = diverged(chance)[0].save()
    for _ in range(10):
        body = bytearray(snapshot[8:])
        body[chance.randrange(len(body))] = chance.choice((0, 1, 2, 0x7F, 0xFF, chance.randrange(256)))
        try:
            yield state(Replica.load(author(4), MAPS, snapshot[:4] + hashlib.sha256(body).digest()[:4] + body))
        except CorruptReplica:
            yield "corrupt"


@pytest.mark.parametrize(
    ("run", "digest"),
    [
        (honest_histories, "3c8f41115ee483be"),
        (forged_changes, "59aad6cb487a5b2e"),
        (damaged_snapshots, "2c26fa5485a2f57a"),
    ],
)
@pytest.mark.long
def test_the_installed_automerge_gives_the_results_of_1_0_0rc1(run: Run, digest: str) -> None:
    results = [list(run(random.Random(seed))) for seed in range(20)]
    assert hashlib.sha256(repr(results).encode()).hexdigest()[:16] == digest
