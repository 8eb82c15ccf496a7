"""Lets a benchmark measure only the agents of a simulated cluster, and not the simulator."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any
from unittest.mock import patch

from gary.core.io.effects import Effect
from simulations.cluster import Cluster
from simulations.driver import Take
from simulations.host import Host

Handle = Callable[[], list[Effect]]


def around_inputs(cluster: Cluster, around: Callable[[Host, Handle], list[Effect]]) -> AbstractContextManager[object]:
    """During the block, ``around`` gets each input of an agent. It must call the handler and return its effects."""
    handle = cluster.driver._handle

    def wrapped(host: Host, life: int, take: Take, given: Any) -> None:
        handle(host, life, lambda *arguments: around(host, partial(take, *arguments)), given)

    return patch.object(cluster.driver, "_handle", wrapped)
