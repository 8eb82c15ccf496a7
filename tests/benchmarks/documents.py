"""Measures the cost of a document with the installed Automerge: ``python -m tests.benchmarks.documents [CHANGES]``.

Three authors take turns to write one of 60 registers. Times are CPU time, the minimum of several rounds.

1.0.0rc1 takes half the time of 0.2.0.dev4 for a single change, so the Pythons for which it has wheels keep it. These
are the results for 1,000 changes, with Python 3.12 on a busy two-core AMD EPYC virtual machine. They vary by up to
60 %, but the factor of two does not.

                                      1.0.0rc1    0.2.0.dev4
    apply one change                  0.26 ms     0.51 ms
    write one change                  0.16 ms     0.30 ms
    apply all changes in one batch    118 ms      130 ms
    load                              141 ms      157 ms
    save                              2.9 ms      1.9 ms
    memory                            2.6 MB      1.2 MB
"""

from __future__ import annotations

import hashlib
import os
import platform
import random
import sys
import time
from collections.abc import Callable
from importlib.metadata import version

from crdt import Replica
from tests.benchmarks.measuring import resident_mb

MAPS = ("members", "promises", "specs")
AUTHORS = 3
REGISTERS = 60
ROUNDS = 5
KEPT = 20
"""The number of replicas that are loaded to measure memory."""


def main(changes_count: int = 1000) -> None:
    changes = _history(changes_count)
    complete = _applied([changes])
    snapshot = complete.save()
    before_mb = resident_mb(os.getpid())
    kept = [Replica.load(_actor(0), MAPS, snapshot) for _ in range(KEPT)]
    rows = {
        "Python": platform.python_version(),
        "automerge": version("automerge"),
        "memory of a replica, MB": f"{(resident_mb(os.getpid()) - before_mb) / len(kept):.2f}",
        "write a change, µs": f"{_cpu_s(lambda: _written(changes_count)) / changes_count * 1e6:.0f}",
        "apply a change, µs": f"{_cpu_s(lambda: _applied([[change] for change in changes])) / changes_count * 1e6:.0f}",
        "apply all in one batch, ms": f"{_cpu_s(lambda: _applied([changes])) * 1e3:.1f}",
        "load, ms": f"{_cpu_s(lambda: Replica.load(_actor(0), MAPS, snapshot)) * 1e3:.1f}",
        "save, ms": f"{_cpu_s(complete.save) * 1e3:.2f}",
        "snapshot": f"{len(snapshot)} bytes, SHA-256 {hashlib.sha256(snapshot).hexdigest()[:16]}",
    }
    for name, value in rows.items():
        print(f"{name:28}{value}")


def _actor(number: int) -> bytes:
    return bytes([number + 1]) * 16 + bytes(8)


def _write(replica: Replica, rng: random.Random) -> bytes:
    return replica.put({("promises", f"web/{rng.randrange(REGISTERS)}"): rng.randbytes(40)})


def _history(count: int) -> list[bytes]:
    rng, authors = random.Random(1), [Replica(_actor(number), MAPS) for number in range(AUTHORS)]
    changes = []
    for turn in range(count):
        changes.append(_write(authors[turn % AUTHORS], rng))
        for author in authors:
            author.apply(changes[-1:], lambda *_: None)
    return changes


def _written(count: int) -> None:
    rng, replica = random.Random(1), Replica(_actor(0), MAPS)
    for _ in range(count):
        _write(replica, rng)


def _applied(batches: list[list[bytes]]) -> Replica:
    replica = Replica(_actor(AUTHORS), MAPS)
    for batch in batches:
        replica.apply(batch, lambda *_: None)
    assert replica.change_count == sum(map(len, batches))
    return replica


def _cpu_s(work: Callable[[], object]) -> float:
    used_s = []
    for _ in range(ROUNDS):
        began = time.process_time()
        work()
        used_s.append(time.process_time() - began)
    return min(used_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
