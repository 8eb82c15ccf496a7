"""A run waits for the work that can still finish, and for no other."""

import pytest

from simulations.commands.seeds import FLOATING_ADDRESS, floating_address
from simulations.run import Run
from simulations.scenarios.library import find

pytestmark = pytest.mark.long


def _run(seed):
    return Run(floating_address(seed).apply(find(FLOATING_ADDRESS)))


def test_a_run_is_not_idle_before_its_last_deploy_is_answered():
    run = _run(640208356)
    result = run.run_to_completion()

    assert run.orders.given[-1].answered_s > result.formed_s + run.scenario.for_s + 1, "choose another seed"
    assert result.findings == []


def test_an_expelled_node_may_leave_its_claim_unfinished_and_the_holder_may_repeat_its_own_once(monkeypatch):
    run = _run(640208409)
    assert run.run_to_completion().findings == []

    run.cluster.hosts[0].storage.writes_count += 4  # As many as another run of the claim command would make
    run.checkers.idle_activity.end(run.cluster)
    assert "n0 wrote to disk" in run.checkers.findings[0].said

    (checker,) = (each for each in run.checkers.all if each.name == "addresses")
    monkeypatch.setattr(f"{checker.__module__}.active_hosts", lambda cluster: cluster.live())
    assert "the claim command has not finished on n1" in checker.judge(run.cluster)
