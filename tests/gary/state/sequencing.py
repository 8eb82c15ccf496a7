"""Begins a random volume sequence on a release: ``python sequencing.py SEED DIRECTORY``.

This file runs in a checkout of the release, so it imports that release's code and its own ``volume_sequences``. After
the last step it only waits until all hosts are on, as an upgrade requires. So a move or an import may still be running.
"""

from __future__ import annotations

import pickle
import sys
from functools import partialmethod
from pathlib import Path

from saving import recording_of, write

from tests.random_volume_steps import RandomSteps, run_random
from tests.simulations.marked_cluster import Simulated
from tests.volume_restores import RestoreSequence


def save(steps: RandomSteps, directory: Path) -> None:
    """Write the cluster, and what the sequence and the hosts' users remember."""
    if not steps._is_begun or steps.it.has_failed:
        return
    it, simulated = steps.it, steps.it.cluster
    it._recover()
    if simulated._mount:  # What is on a disk that is not mounted cannot be saved.
        it.settle()
    assert not simulated._mount
    it._observe()
    write(recording_of(simulated.cluster), directory / "cluster.json.xz")
    del it.cluster, it._oracle._await_report, it._numbers
    set_aside = simulated.cluster.transfer_service.copies.set_aside
    hosts = {name: (host.projects.containers, set_aside[host]) for name, host in simulated.hosts.items()}
    (directory / "sequence.pickle").write_bytes(pickle.dumps((vars(it), simulated._app, simulated._events, hosts)))


def main(seed: str, directory: str) -> None:
    RandomSteps.teardown = partialmethod(save, Path(directory))
    run_random(lambda cluster_seed: RestoreSequence(Simulated(cluster_seed)), int(seed))


if __name__ == "__main__":
    main(*sys.argv[1:])
