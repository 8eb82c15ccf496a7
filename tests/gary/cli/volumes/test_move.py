"""``gary move`` shows the plan, each step and the result, and explains a move that does not finish."""

from __future__ import annotations

import json

import pytest

from gary.cli.volumes import move_steps
from gary.model.errors import CommandError, ErrorCode
from tests.gary.agent_double import EMPTY_CLUSTER, AgentDouble, PreparedCommands
from tests.gary.cli.support import gary

MOVE = {
    "id": "1",
    "slots": ["db/1"],
    "from": "n1",
    "to": "n3",
    "step": "copying",
    "reason": "",
    "down": [],
    "size_bytes": 2048,
    "copied_bytes": None,
    "set_aside": [],
    "data": [{"kind": "volume", "name": "shop_data", "slot": "db/1", "volume": "shop_data", "size_bytes": 2048}],
    "left_out": [{"slot": "db/1", "name": "/tmp", "reason": "it is in memory"}],
}
PLAN = ["  volume shop_data: 2 KiB", "  not copied: /tmp of db/1, because it is in memory"]


@pytest.fixture(autouse=True)
def _no_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(move_steps, "POLL_S", 0.0)


def at(step: str, **more: object) -> dict:
    return {"moves": [{**MOVE, "id": "0", "step": "failed"}, {**MOVE, "step": step, **more}]}


def test_each_step_is_shown_once_and_the_result_says_where_the_old_data_is(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    away = CommandError(ErrorCode.UNAVAILABLE, "no member is reachable")
    commands.answers = {
        "move": [{"step": "planning", "slots": ["db/1"]}, MOVE],
        "moves": [at("copying"), away, at("stopped"), at("stopped", down=["n3"]), at("starting"), at("done")],
    }
    result = gary(agent, "move", "shop/db")
    assert result.exit_code == 0
    assert result.stdout.splitlines() == [
        *(
            "moving db/1 of shop from n1 to n3",
            *PLAN,
            "moved db/1 of shop to n3",
            "the old data stays on n1 until you remove it:",
        ),
        "  run 'gary volumes --remove shop_data' there",
    ]
    assert result.stderr.splitlines() == [
        "copying to n3 while the service runs",
        "stopped the service; copying the rest to n3",
        "stopped the service; copying the rest to n3; waiting for n3, which is down. If n3 is switched off: "
        "gary move shop/db/1 --cancel --force",
        "starting on n3",
    ]


def test_a_dry_run_only_shows_the_plan(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"move": {**MOVE, "step": "planned"}}
    result = gary(agent, "move", "shop/db/1", "--dry-run", "--to", "n3")
    assert result.stdout.splitlines() == ["would move db/1 of shop from n1 to n3", *PLAN]
    ((_, arguments),) = commands.given
    assert (arguments["slot"], arguments["to"], arguments["dry_run"]) == ("db/1", "n3", True)


@pytest.mark.parametrize(
    ("last", "message"),
    [
        (
            at("failed", reason="n3 declined: no space"),
            "n3 declined: no space\n      the service and its data stay on n1",
        ),
        (at("failing", reason="db/1: exited"), "or move it back: gary move shop/db/1 --to n1"),
    ],
)
def test_a_move_that_does_not_finish_fails(
    agent: AgentDouble, commands: PreparedCommands, last: dict, message: str
) -> None:
    commands.answers = {"move": MOVE, "moves": last}
    result = gary(agent, "move", "shop/db")
    assert (result.exit_code, message in result.stderr) == (1, True)
    assert "error" in json.loads(gary(agent, "move", "shop/db", "--json").stdout)


@pytest.mark.parametrize(("step", "code"), [("failed", 0), ("done", 5)])
def test_a_cancellation_succeeds_only_if_the_service_stays(
    agent: AgentDouble, commands: PreparedCommands, step: str, code: int
) -> None:
    commands.answers = {"cancel_move": {**MOVE, "step": "cancelling"}, "moves": at(step)}
    assert gary(agent, "move", "shop/db", "--cancel").exit_code == code


@pytest.mark.parametrize("arguments", [["shop"], ["shop/db", "--force"], ["shop/db", "--cancel", "--to", "n3"]])
def test_contradictory_arguments_are_invalid(agent: AgentDouble, commands: PreparedCommands, arguments: list) -> None:
    assert (gary(agent, "move", *arguments).exit_code, commands.given) == (2, [])


STAYING = [{"application": "shop", "slot": slot} for slot in ("db/1", "reader/1", "uploads/1")]
GROUP = {**MOVE, "slots": ["db/1", "reader/1"]}


def test_leave_with_move_data_drains_moves_each_group_once_and_leaves(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    drained = {"name": "n1", "drained": True, "staying": STAYING, "withheld": []}
    commands.answers = EMPTY_CLUSTER | {
        "drain": [drained],
        "move": [GROUP, MOVE],
        "moves": at("done"),
        "leave": [{"left": True}],
    }
    assert gary(agent, "leave", "--move-data").exit_code == 0
    steps = [(operation, arguments.get("slot")) for operation, arguments in commands.given if operation != "moves"]
    assert steps[2:] == [("drain", None), ("move", "db/1"), ("move", "uploads/1"), ("drain", None), ("leave", None)]


def test_a_move_that_is_refused_does_not_stop_the_others_but_fails_the_command(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    refused = CommandError(ErrorCode.REFUSED, "cannot move uploads/1: no space")
    drained = {"name": "n1", "drained": True, "staying": STAYING[::-1], "withheld": []}
    commands.answers = EMPTY_CLUSTER | {"drain": [drained], "move": [refused, GROUP], "moves": at("done")}
    result = gary(agent, "leave", "--move-data")
    assert (result.exit_code, "moved db/1" in result.stdout) == (1, True)
    assert "n1 stays drained:\n  shop: cannot move uploads/1: no space" in result.stderr
    assert "leave" not in dict(commands.given)
