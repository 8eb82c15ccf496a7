"""Runs ``tests.volume_sequences`` with real agents, engines and btrfs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.engines.hosts import Cluster
from tests.engines.marked_cluster import OnEngines
from tests.engines.requirement import require_btrfs, require_programs
from tests.random_volume_steps import run_random
from tests.volume_files import File
from tests.volume_restores import RestoreSequence
from tests.volume_sequences import Sequence

pytestmark = pytest.mark.engine


@pytest.fixture
def on_engines(hosts: Cluster) -> Iterator[OnEngines]:
    require_btrfs()
    require_programs("nft")
    with hosts.own_directories() as parent, contextlib.closing(OnEngines(hosts, parent)) as cluster:
        yield cluster


def test_data_survives_a_change_of_service_and_a_redeploy_on_the_former_home(on_engines: OnEngines) -> None:
    it, split = Sequence(on_engines.fresh()), {"web": "path state", "media": "uploads"}
    assert it.deploy("h1", File("failover", {"web": "path state uploads"}))
    it.settle()
    assert it.deploy("h2", File("failover", split))
    it.settle()
    it.power_off(former := it.host_of("web"))
    it.wait_for_services()
    it.remove(it.host_of("web"))
    it.wait_for_services()
    it.settle()
    assert it.deploy(former, File("off", split))
    it.finish()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(30))
def test_a_random_sequence_keeps_all_data(on_engines: OnEngines, seed: int) -> None:
    run_random(lambda _: RestoreSequence(on_engines.fresh()), seed)
