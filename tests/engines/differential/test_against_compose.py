"""Generated Compose files mean the same under Gary on three hosts as under Docker Compose on one.

After each step, the stand-ins' records are equal, or Gary has refused the step and changed nothing, or a row of
``differences.py`` excuses each fact that differs. ``GARY_TEST_SEEDS=3,14`` runs other seeds, and
``GARY_TEST_RELEASE=VERSION`` another Gary. With ``-s``, each batch prints its steps, refusals and rows.
"""

from __future__ import annotations

import itertools
import os
from collections import Counter

import pytest

from tests.engines.differential.batches import Batch
from tests.engines.differential.cases import BATCH_SIZE, generate
from tests.engines.hosts import Cluster
from tests.engines.releases import PRESENT, released
from tests.engines.requirement import newest_compose, require_programs

pytestmark = pytest.mark.engine

SOAK_SEEDS = range(60)
CI_SEEDS = [35, 36, 37]
"""A proxy, an edited site, and a sidecar beside a program that finishes. Their first host step is a drain."""


def batches(seeds, *marks):
    groups = (list(group) for _, group in itertools.groupby(sorted(seeds), lambda seed: seed // BATCH_SIZE))
    return [pytest.param(group, False, id=f"{group[0]}-{group[-1]}", marks=marks) for group in groups]


def chosen_batches():
    if seeds := os.environ.get("GARY_TEST_SEEDS"):
        return batches(map(int, seeds.split(",")))
    return [pytest.param(CI_SEEDS, True, id="short"), *batches(SOAK_SEEDS, pytest.mark.soak)]


@pytest.mark.parametrize(("seeds", "is_short"), chosen_batches())
def test_generated_files_behave_as_under_compose(hosts: Cluster, seeds: list[int], is_short: bool) -> None:
    newest_compose()
    require_programs("curl")
    version = os.environ.get("GARY_TEST_RELEASE", "")
    batch = Batch(hosts, released(version) if version else PRESENT)

    trials = batch.run([generate(seed) for seed in seeds], is_short=is_short)

    print(*(trial.history() for trial in trials), sep="\n")
    for what, count in sorted(sum((trial.tally for trial in trials), Counter()).items()):
        print(f"{count:4} {what}")
    replay = f"GARY_TEST_RELEASE={version} " * bool(version) + f"python -m pytest {os.path.relpath(__file__)}"
    failed = [trial for trial in trials if trial.failure]
    if failed:
        reports = (f"{trial.report()}\nreplay with: GARY_TEST_SEEDS={trial.case.seed} {replay}" for trial in failed)
        pytest.fail("\n\n".join(reports), pytrace=False)
