"""The fixed sentences that agents store as reasons are reworded for display, and are unchanged in JSON."""

from __future__ import annotations

import pytest

from gary.cli.status.replica_table import slot_line
from gary.model import frozen_text
from gary.model.errors import CommandError, ErrorCode
from gary.model.reasons import describe, exited
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import an_event
from tests.gary.cli.support import DEPLOYED, WHOLE, a_missing, a_slot, a_status, gary

STORED = exited(3)
FAILING = a_slot("web/1", "failing", reason=STORED)
FAILURE = {"slot": "web/1", "node_name": "node-a", "at": 0.0, "reason": STORED, "check_output": ""}


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("status", a_status("degraded", FAILING)),
        ("status", WHOLE | {"missing": [a_missing("web/3", STORED)]}),
        ("status", WHOLE | {"updates": [{"service": "web", "state": "paused", "reason": f"web/1: {STORED}"}]}),
        ("status", WHOLE | {"failures": [FAILURE | {"check_output": "refused"}]}),
        ("promises", {"promises": [FAILING | {"claim": "1", "assessments": {}}]}),
        ("events", [an_event(f"web/1: {STORED}")]),
        ("status", CommandError(ErrorCode.CONFLICT, f"web/1: {STORED}")),
    ],
)
def test_a_stored_reason_is_reworded_except_in_json(
    agent: AgentDouble, commands: PreparedCommands, command: str, answer: object
) -> None:
    commands.answers = {command: answer}
    shown = gary(agent, command, "shop").output
    assert describe(STORED) in shown
    assert STORED not in shown
    assert STORED in gary(agent, command, "shop", "--json").stdout


def test_a_failed_deploy_rewords_reasons_but_not_the_logs_of_containers(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    commands.answers = {
        "scale": DEPLOYED | {"replicas_before": {}},
        "status": a_status("degraded", FAILING, failures=[FAILURE], missing=[a_missing("web/1", STORED)]),
        "logs": [FAILURE | {"lines": [{"stream": "stdout", "line": STORED}]}],
    }
    lines = gary(agent, "scale", "shop", "web=1", "--timeout", "0").stderr.splitlines()
    assert f"  web/1 failing on node-a: {describe(STORED)}" in lines
    assert "web/1 failed on node-a" in lines
    assert [line for line in lines if STORED in line] == [f"  | {STORED}"]


def test_a_completed_job_does_not_repeat_its_state_as_its_reason() -> None:
    slot = a_slot("job/1", "healthy", job="completed", reason=frozen_text.COMPLETED)
    assert slot_line(slot) == "job/1 completed on node-a"
