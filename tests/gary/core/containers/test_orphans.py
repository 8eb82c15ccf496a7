"""Tests of orphans (containers without a document): which are stopped, and which node is asked about the rest."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace
from typing import Any

from gary.core.clock import Clock
from gary.core.containers.orphans import Orphans
from gary.core.messaging.messages import OrphanQuery
from gary.core.storage.tombstones import Tombstones
from gary.runtime.base import Container, ContainerState, Labels
from tests.gary.facts import A, B

REMOVED, PRESENT = "a" * 32, "b" * 32


def container(slot: str, instance: str) -> Container:
    return Container(slot, slot, Labels("shop", slot, f"{instance}.1.{A}", "f", A), ContainerState.RUNNING)


def test_orphans_of_a_removed_instance_are_stopped_and_those_of_a_new_instance_are_queried() -> None:
    sent: list[Any] = []
    stopped: list[str] = []
    tombstones = Tombstones({})
    tombstones.add("shop", [REMOVED])
    engines: Any = SimpleNamespace(
        stop_container=lambda deployment, slot, container, grace_s: stopped.append(slot),
        containers=lambda: [container("web/1", REMOVED), container("web/2", PRESENT)],
        is_being_stopped=lambda container: False,
    )
    cluster: Any = SimpleNamespace(alive={A: 1, B: 1}, responsible=lambda deployment: (B,))
    outbox: Any = SimpleNamespace(send=lambda node, message: sent.append((node, message)))
    events: Any = SimpleNamespace(tell=lambda *words, **where: None)
    clock = Clock(lambda alarms: None, lambda: 1)
    Orphans(A, cluster, engines, outbox, events, Counter(), tombstones, set(), clock).check()
    assert stopped == ["web/1"]
    ((node, question),) = sent
    assert (node, type(question), question.slots) == (B, OrphanQuery, ("web/2",))
