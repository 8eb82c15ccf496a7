"""Tests of the output of ``gary deploy`` and ``gary status``."""

from __future__ import annotations

import io
from collections.abc import Mapping
from pathlib import Path

import pytest
from rich.console import Console

from gary.cli.deploy.progress_output import progress_page
from gary.core.commands.deploy.replication_check import HostLoss
from gary.model.errors import CommandError, ErrorCode
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, WHOLE, a_missing, a_slot, a_status, gary, some_endpoints

LONG = "the image cannot be pulled: pull access denied for ngix, repository does not exist or may require a login"
UPDATED = DEPLOYED | {"created": False}


@pytest.mark.long
def test_a_deploy_of_stateful_services_ends_with_one_line_for_each_outcome_of_a_lost_host(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    commands.answers = {"deploy": DEPLOYED, "status": WHOLE}
    assert "if a node is lost" not in gary(agent, "deploy", compose_file).stderr
    rows = [{"service": name, "outcome": outcome.value} for outcome in HostLoss for name in "ab"]
    commands.answers["deploy"] = DEPLOYED | {"host_loss": rows}
    lines = gary(agent, "deploy", compose_file, "--detach").stderr.partition("if a node is lost:\n")[2].splitlines()
    assert [line.partition(":")[0] for line in lines] == ["  a, b"] * len(HostLoss) + ["  not checked"]


@pytest.mark.long
def test_a_deploy_warns_first_and_ends_with_the_addresses(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    port = {"service": "web", "slot": "web/1", "node_name": "node-a", "address": "10.0.0.1", "protocol": "tcp"}
    commands.answers = {
        "deploy": DEPLOYED | {"warnings": ["db will not move"]},
        "status": a_status(
            "whole", a_slot("web/1", "healthy", ports=[{}]), ingress=[port | {"port": 443, "entries": False}]
        ),
        "endpoints": some_endpoints(port | {"port": 80}),
    }
    result = gary(agent, "deploy", compose_file)
    assert "warning: db will not move\n" in result.stderr
    assert result.stdout.endswith("  web on node-a at port 443\n  web/1 on node-a at 10.0.0.1:80\n")
    commands.answers["endpoints"] = CommandError(ErrorCode.TIMEOUT, "too slow")
    assert gary(agent, "deploy", compose_file).exit_code == 0


def test_a_failed_update_prints_the_cause_the_running_replicas_and_how_to_roll_back(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    slots = a_slot("web/1", "healthy", current=False, reason=LONG), a_slot("web/2", "healthy", current=False)
    scaled = UPDATED | {"replicas_before": {"db": 1, "web": 2}}
    commands.answers = {
        "deploy": UPDATED | {"can_roll_back": True},
        "scale": scaled,
        "status": a_status("converging", *slots),
    }
    result = gary(agent, "deploy", compose_file, "--name", "shop", "--timeout", "0")
    report = result.stderr.partition("did not converge")[2]
    assert LONG in report
    assert "web: 2 of 2 healthy, 2 still on the old version" in report
    assert report.endswith("To roll back, run: gary rollback shop\n")
    assert gary(agent, "scale", "shop", "web=9", "--timeout", "0").stderr.endswith("gary scale shop web=2\n")
    commands.answers["deploy"] = UPDATED | {"can_roll_back": False}
    assert "To retry, fix the file" in gary(agent, "deploy", compose_file, "--name", "shop", "--timeout", "0").stderr


@pytest.mark.parametrize(("later", "is_replaced"), [({}, True), ({"stamp": "b"}, True), ({"stamp": "a"}, False)])
def test_waiting_stops_at_once_if_a_later_change_replaces_the_deploy(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path, later: Mapping[str, str], is_replaced: bool
) -> None:
    commands.answers = {
        "deploy": UPDATED | {"generation": 2, "stamp": "a"},
        "status": WHOLE | {"generation": 3, **later},
    }
    result = gary(agent, "deploy", compose_file)
    assert [operation for operation, _ in commands.given] == ["deploy", "status"]
    assert (result.exit_code, "replaced by a later change" in result.stderr) == (int(is_replaced), is_replaced)
    assert "did not converge" not in result.stderr


def test_a_long_error_is_printed_once(agent: AgentDouble, commands: PreparedCommands) -> None:
    slots = [a_slot(f"web/{index}", "failing", reason=LONG) for index in range(6)]
    missing = [a_missing(slot["slot"], f"{LONG}; its data is there") for slot in slots]
    commands.answers = {"status": a_status("degraded", *slots, missing=missing)}
    assert gary(agent, "status", "shop").stdout.count(LONG) == 1


def test_the_live_table_fits_the_screen_and_shows_what_a_starting_slot_waits_for() -> None:
    slots = [a_slot(f"web/{index}", "healthy") for index in range(50)]
    slots.append(a_slot("web/50", "starting", reason="stopping the old one, up to 10 s"))
    screen = io.StringIO()
    Console(file=screen, width=80).print(progress_page(a_status("converging", *slots), 24))
    assert "stopping the old one, up to 10 s" in screen.getvalue()
    assert len(screen.getvalue().splitlines()) < 24


def test_status_watch_shows_changes_and_outages_until_the_application_is_removed(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gary.cli.status.status_watch.INTERVAL_S", 0.0)
    unavailable, not_found = (
        CommandError(ErrorCode.UNAVAILABLE, "unreachable"),
        CommandError(ErrorCode.NOT_FOUND, "gone"),
    )
    commands.answers = {"status": [WHOLE, WHOLE, unavailable, unavailable, WHOLE, not_found]}
    result = gary(agent, "status", "shop", "--watch")
    assert (result.exit_code, result.stdout.count("shop  whole"), result.stdout.count("retrying")) == (4, 2, 1)
