"""Runs ``tests.volume_sequences`` with real agents, engines and btrfs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.engines.hosts import Cluster
from tests.engines.marked_cluster import OnEngines
from tests.engines.requirement import require_btrfs, require_programs
from tests.random_volume_steps import run_random
from tests.volume_restores import RestoreSequence

pytestmark = [pytest.mark.engine, pytest.mark.soak]


@pytest.fixture
def on_engines(hosts: Cluster) -> Iterator[OnEngines]:
    require_btrfs()
    require_programs("nft")
    with hosts.own_directories() as parent, contextlib.closing(OnEngines(hosts, parent)) as cluster:
        yield cluster


def test_a_random_sequence_keeps_all_data(on_engines: OnEngines) -> None:
    run_random(lambda _: RestoreSequence(on_engines.fresh()), seed=0)
