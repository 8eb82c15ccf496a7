"""A random volume sequence that the last release has begun keeps all its data after the upgrade."""

from __future__ import annotations

import itertools
import pickle
import subprocess
import sys
from functools import partial

import pytest
from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.stateful import initialize

from tests.engines.releases import COMMITS, PREVIOUS, check_out
from tests.gary.state.recorded import HERE
from tests.gary.state.simulated import load, read_file
from tests.random_volume_steps import RandomSteps, run_random
from tests.simulations.marked_cluster import Simulated
from tests.volume_restores import RestoreSequence

pytestmark = [pytest.mark.long, pytest.mark.soak]
FIRST_NEW_SEED = 1000
"""With the seed of the release's cluster, new IDs would repeat the old ones."""


class Upgraded(Simulated):
    """The cluster that ``sequencing`` has saved in ``directory``. Its agents have just started."""

    def __init__(self, seed, directory):
        self._directory = directory
        super().__init__(seed)

    def _form(self):
        load(self.cluster, read_file(self._directory / "cluster.json.xz"))
        self.remembered, self._app, self._events, hosts = pickle.loads(
            (self._directory / "sequence.pickle").read_bytes()
        )
        for name, host in self.hosts.items():
            host.projects.containers, self.cluster.transfer_service.copies.set_aside[host] = hosts[name]
            self.cluster.start(host)


def continued(directory, seed):
    it = RestoreSequence(cluster := Upgraded(FIRST_NEW_SEED + seed, directory))
    vars(it).update(cluster.remembered)
    it._oracle._await_report = it._await_report
    it._numbers = itertools.count(it._oracle._last + 1)
    it._booted.update(cluster.hosts)
    it.steps.append("# The upgrade")
    return it


class LaterSteps(RandomSteps):
    @initialize(data=st.data(), seed=st.integers(0, 99))
    def first_deploy(self, data, seed):
        assume(seed)
        self._draw = data.draw
        self.it, self._is_begun = self._begin(seed), True
        self._pause(None, 0.4, 4, 15)


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    check_out(COMMITS[PREVIOUS], tree := tmp_path_factory.mktemp("release"))
    return tree


@pytest.mark.parametrize("seed", range(100))
def test_a_random_sequence_keeps_all_data_through_the_upgrade(release, tmp_path, seed):
    command = [sys.executable, str(HERE / "sequencing.py"), str(seed), str(tmp_path)]
    subprocess.run(command, cwd=release, env={"PYTHONPATH": str(release)}, check=True)
    run_random(partial(continued, tmp_path), FIRST_NEW_SEED + seed, LaterSteps)
