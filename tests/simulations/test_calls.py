"""The agents' work must not grow unnoticed. If a growth is worth it, record it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.benchmarks.calls import RECORD, outdated


@pytest.mark.long
def test_a_deploy_a_failover_and_an_idle_or_replicating_second_take_the_recorded_number_of_calls():
    # In this process, other tests have filled the caches.
    output = subprocess.check_output([sys.executable, "-m", "tests.benchmarks.calls"], cwd=RECORD.parents[2])
    calls, recorded = json.loads(output), json.loads(RECORD.read_text())
    assert calls.keys() == recorded.keys()
    assert not outdated(calls, recorded), "python -m tests.benchmarks.calls has --profile WORK and --record"


@pytest.mark.parametrize(("calls", "is_outdated"), [(951, True), (953, False), (1050, False), (1051, True)])
def test_a_count_may_differ_from_its_record_by_five_percent(calls, is_outdated):
    assert bool(outdated({"deploy": calls}, {"deploy": 1000})) is is_outdated
