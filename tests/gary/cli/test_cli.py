"""Tests of the CLI against a fake agent that returns prepared responses."""

from __future__ import annotations

import io
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import typer
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console, RenderableType
from typer.testing import CliRunner

from gary import __version__
from gary.cli import terminal
from gary.cli.access.key_file import VARIABLE
from gary.cli.app import app
from gary.cli.command_table import MODULES, declared_in
from gary.cli.containers.log_prefixes import Prefixes
from gary.cli.deploy.deploy_wait import (
    AGENT_DOWN_TIMEOUT_S,
    STALL_TIMEOUT_S,
    DeployWatch,
    Progress,
    wait_until_converged,
)
from gary.cli.deploy.progress_output import progress_page
from gary.cli.deploy.progress_views import LiveProgress
from gary.cli.exit_codes import AgentUnreachable, NotConverged
from gary.cli.nodes.nodes_output import nodes_table
from gary.cli.output.tables import TextTable
from gary.cli.reference import reference
from gary.cli.status.promises_output import promises_table
from gary.cli.status.replica_table import displayed_slots, problem_lines
from gary.cli.subcommands import Group
from gary.config import decode
from gary.model.errors import CommandError, ErrorCode
from tests.gary.agent_double import EMPTY_CLUSTER, AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import a_node, an_event
from tests.gary.cli.support import (
    COMPOSE,
    DEPLOYED,
    RELEASED,
    REMOVED,
    SHOP,
    WHOLE,
    a_slot,
    a_status,
    a_summary,
    gary,
    some_endpoints,
)
from tests.interrupts import interrupt

REPOSITORY = Path(__file__).parents[3]
ANSWERS: dict[str, dict[str, object]] = {
    "nodes": {
        "nodes": [a_node("node-a", self=True, labels={"zone": "z1"}, cpus_reserved=0.5, memory_reserved_bytes=96 << 20)]
    },
    "ps": {"deployments": [a_summary("shop", "degraded", healthy=1)], "unanswered": ["1"], "withheld": []},
    "status": a_status(
        "degraded",
        a_slot(
            "web/1",
            "healthy",
            ports=[{"container_port": 80, "protocol": "tcp", "host_ip": "0.0.0.0", "host_port": 8080}],
        ),
        a_slot("web/2", "unkept", "", reason="last ran on [bold]node-b"),
        missing=[{"slot": "web/2", "asked": 4, "declined": {"not enough memory": 3}, "detail": ""}],
    ),
    "promises": {
        "promises": [
            {"slot": "web/1", "node": "a" * 32, "node_name": "node-a", "state": "healthy", "generation": 1}
            | {"claim": "7", "reason": "", "assessments": {"node-b": "kept", "node-c": "unknown"}},
        ]
    },
    "endpoints": some_endpoints(
        {"service": "web", "slot": "web/1", "node": "a" * 32, "node_name": "node-a", "address": "10.0.0.1"}
        | {"port": 8080, "container_port": 80, "protocol": "tcp"}
    ),
    "release": RELEASED,
    "accept": {"slot": "web/1", "node_name": "alpha", "accepted": [{"code": "data_missing", "cause": "it is gone"}]},
    "remove": REMOVED,
    "join": {"joined": True, "nodes": 3},
    "invite": {
        "token": "gary1.abc",
        "id": "1" * 32,
        "uses": 2,
        "expires_at": 1_700_000_000,
        "address": "10.0.0.1:7946",
    },
    "invitations": {
        "invitations": [
            {"id": "1" * 32, "state": "open", "uses": 2, "admitted": ["node-b"], "expires_at": 1_700_000_000},
            {"id": "2" * 32, "state": "revoked", "uses": 1, "admitted": [], "expires_at": 1_700_000_000},
        ]
    },
    "revoke": {"revoked": "1" * 32},
    "expel": {"expelled": "b" * 32, "name": "node-b"},
    "rotate": {"root": "gary root 0123", "until": 1_700_000_000, "away": ["node-c"]},
    "version": {"version": "9.9.9", "protocol": 1, "node": "a" * 32, "name": "node-a"},
}
_COMMANDS = {
    "nodes": ["nodes"],
    "ps": ["ps", "--verbose"],
    "status": ["status", "shop", "--verbose"],
    "promises": ["promises", "shop"],
    "endpoints": ["endpoints", "shop"],
    "release": ["release", "shop/web/1"],
    "accept": ["accept", "shop/web/1", "--empty"],
    "remove": ["remove", "shop"],
    "join": ["join", "10.0.0.1:7946"],
    "invite": ["invite", "--uses", "2"],
    "invitations": ["invite", "--list"],
    "revoke": ["invite", "--revoke", "1111"],
    "expel": ["expel", "node-b"],
    "rotate": ["rotate", "--overlap", "2d"],
    "version": ["version"],
}
_SHOWN = {
    "nodes": ["node-a (this node)", "alive", "10.0.0.1:7946", "3/100", "8 GiB", "docker", "zone=z1"],
    "ps": ["shop", "degraded", "1/2", "node-a"],
    "status": [
        "copies of its state: 1 (minimum 3)",
        "0.0.0.0:8080->80/tcp",
        "web/2 unassigned: last ran on [bold]node-b; 3 of 4 nodes declined: not enough memory (3)",
    ],
    "promises": ["web/1", "node-b SAYS", "kept", "unknown"],
    "endpoints": ["web", "10.0.0.1:8080", "80/tcp"],
    "release": ["released shop/web/1"],
    "accept": ["accepted on alpha: it is gone"],
    "remove": ["removed shop"],
    "join": ["the cluster has 3 nodes"],
    "invite": ["gary1.abc"],
    "invitations": ["111111111111", "open", "1/2", "node-b", "revoked", "0/1"],
    "revoke": ["revoked 1111"],
    "expel": ["expelled node-b"],
    "rotate": ["the cluster's root key is now gary root 0123"],
    "version": [__version__, "agent 9.9.9, protocol 1, node node-a"],
}


@pytest.mark.parametrize("op", list(_COMMANDS))
def test_a_command_prints_the_response_in_readable_form(
    agent: AgentDouble, commands: PreparedCommands, op: str
) -> None:
    commands.answers = {op: ANSWERS[op]}
    result = gary(agent, *_COMMANDS[op])
    assert result.exit_code == 0
    for expected in _SHOWN[op]:
        assert expected in result.stdout
    assert [operation for operation, _ in commands.given] == [op]


@pytest.mark.parametrize("op", list(_COMMANDS))
def test_json_output_is_exactly_the_agent_response(agent: AgentDouble, commands: PreparedCommands, op: str) -> None:
    commands.answers = {op: ANSWERS[op]}
    result = gary(agent, *_COMMANDS[op], "--json")
    assert result.exit_code == 0
    assert json.loads(result.stdout) == ANSWERS[op]
    assert result.stderr == ""


def _rendered_lines(renderable: RenderableType, width: int) -> list[str]:
    """Render ``renderable`` for a terminal of ``width`` columns, and return the lines."""
    with io.StringIO() as screen:
        Console(file=screen, width=width).print(renderable)
        return [line.rstrip() for line in screen.getvalue().splitlines()]


def test_nodes_shows_why_a_node_may_decline_in_a_terminal_of_80_columns() -> None:
    used = {"cpus_reserved": 0.25, "memory_reserved_bytes": 96 << 20, "private_networks": True}
    nodes = [
        a_node("database-1", **used, self=True, host_ports=["80/tcp"], labels={"zone": "a"}),
        a_node("database-2", **used, accepting=False, runtimes=["process"]),
        a_node("database-3", **used | {"private_networks": False}, runtimes=[]),
        a_node("database-4", **used, status="dead", runtimes=[], accepting=False, missed_by=["a"]),
        {"node": "e" * 32, "name": "old", "status": "expelled"},
    ]
    assert _rendered_lines(nodes_table({"nodes": nodes}), 80) == [
        "NAME                     STATUS              CONTAINERS   CPUS     MEMORY",
        "─────────────────────────────────────────────────────────────────────────────",
        "database-1 (this node)   alive               3/100        0.25/2   0.09/8 GiB",
        "database-2               alive, draining     3/100        0.25/2   0.09/8 GiB",
        "database-3               alive               3/100        0.25/2   0.09/8 GiB",
        "database-4               dead, missed by 1   3/100        0.25/2   0.09/8 GiB",
        "old                      expelled",
        "(terminal too narrow for CONDITIONS, ADDRESS, RUNTIMES, LABELS, NODE)",
        "CPUS and MEMORY are reserved/total; a container reserves 32 MiB by default.",
        "",
        "database-1: no process runtime; host ports in use: 80/tcp",
        "database-2: no docker runtime",
        "database-3: no engine responds; no private networks",
    ]


def test_promises_summarize_the_assessments_in_a_narrow_terminal() -> None:
    assessments = {"node-1": "kept", "node-2": "kept", "node-3": "not kept", "node-4": "unknown"}
    promise = {"slot": "worker/1", "node_name": "node-1", "state": "failing", "claim": "1", "assessments": assessments}
    answer = {"promises": [promise | {"reason": "the container exited with code 3"}]}
    assert _rendered_lines(promises_table(answer), 80) == [
        "SLOT       PROMISED BY   STATE     CLAIM   MEMBERS SAY         REASON",
        "────────────────────────────────────────────────────────────────────────────────",
        "worker/1   node-1        failing   1       2 kept, 1 not       the container",
        "                                           kept, 1 unknown     exited with code",
        "                                                               3",
    ]
    assert "node-4 SAYS" in _rendered_lines(promises_table(answer), 200)[0]


@given(st.integers(20, 200), st.lists(st.lists(st.text("ab ", max_size=40), min_size=4, max_size=4), max_size=3))
def test_a_table_fits_the_terminal_and_drops_only_optional_columns(width: int, rows: list[list[str]]) -> None:
    table = TextTable("NAME", "SIZE", "WORDS", "ID", prose=("WORDS",), spare=("ID", "SIZE"))
    for row in rows:
        table.add(*row)
    lines = _rendered_lines(table, width)
    assert max(map(len, lines)) <= width
    shown = "".join("".join(lines).split())
    assert all(shown.count(letter) >= sum((row[0] + row[2]).count(letter) for row in rows) for letter in "ab")


@pytest.mark.parametrize(
    ("code", "exit_code"),
    [
        (ErrorCode.BAD_REQUEST, 2),
        (ErrorCode.NOT_FOUND, 4),
        (ErrorCode.NAME_TAKEN, 5),
        (ErrorCode.CONFLICT, 5),
        (ErrorCode.REFUSED, 5),
        (ErrorCode.UNAVAILABLE, 1),
        (ErrorCode.TIMEOUT, 1),
        (ErrorCode.INTERNAL, 1),
    ],
)
def test_an_error_sets_its_exit_code_and_prints_its_hint(
    agent: AgentDouble, commands: PreparedCommands, code: ErrorCode, exit_code: int
) -> None:
    commands.answers = {"status": CommandError(code, "it failed", "do that")}
    result = gary(agent, "status", "shop", "--json")
    assert result.exit_code == exit_code
    assert result.stderr == "gary: it failed\n      do that\n"
    assert json.loads(result.stdout) == {"error": {"code": code.value, "message": "it failed", "hint": "do that"}}
    assert gary(agent, "status", "shop").stdout == ""


def test_errors_found_by_the_cli_itself_are_also_printed_as_json(
    agent: AgentDouble, commands: PreparedCommands, tmp_path: Path
) -> None:
    file = tmp_path / "typo.yaml"
    file.write_text("name: shop\nservices:\n  web:\n    image: nginx\n    prots: []\n")
    errors = {}
    for arguments in (["deploy", file], ["scale", "shop", "worker=x"], ["join"]):
        result = gary(agent, *arguments, "--json")
        errors[arguments[0]] = json.loads(result.stdout)["error"]
        assert result.exit_code == 2
        assert result.stderr.endswith(f"gary: {errors[arguments[0]]['message']}\n" + _hint(errors[arguments[0]]))
    assert {error["code"] for error in errors.values()} == {"bad_request"}
    (problem,) = errors["deploy"]["details"]["problems"]
    assert problem.startswith(f"{file}:5:5: services.web.prots: ")
    assert errors["join"]["hint"] == "to create one, run 'gary invite' on a node of the cluster"


def _hint(error: Mapping[str, str]) -> str:
    return f"      {error['hint']}\n" if error["hint"] else ""


def test_a_deploy_that_does_not_converge_prints_the_response_then_an_error_in_json(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    commands.answers = {"deploy": DEPLOYED, "status": ANSWERS["status"]}
    result = gary(agent, "deploy", compose_file, "--json", "--timeout", "0")
    answer, failure = map(json.loads, result.stdout.splitlines())
    assert (result.exit_code, answer, failure["error"]["code"]) == (1, DEPLOYED, "timeout")
    assert "web/2 unassigned" in failure["error"]["message"]


def test_status_exits_with_zero_for_a_degraded_application(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"status": ANSWERS["status"]}
    result = gary(agent, "status", "shop")
    assert (result.exit_code, "degraded" in result.stdout) == (0, True)


def test_without_an_agent_the_command_explains_how_to_start_one(tmp_path: Path) -> None:
    stale = tmp_path / "stale.sock"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(stale))
    for path, why in ((tmp_path / "agent.sock", "does not exist"), (stale, "nothing is listening")):
        result = CliRunner().invoke(app, ["--socket", str(path), "nodes"])
        assert result.exit_code == 3
        assert why in result.stderr
        assert (f"gary agent --state-dir {tmp_path}" if path != stale else "start the agent") in result.stderr


@pytest.mark.parametrize("rest", [b"", b"4", b'40\r\n{"at": 1'], ids=["between", "size", "inside"])
def test_a_stream_that_is_cut_off_by_an_agent_crash_is_an_error(tmp_path: Path, rest: bytes) -> None:
    line = json.dumps(an_event("it runs")).encode() + b"\n"
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

    def answer(listener: socket.socket) -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(65536)
            connection.sendall(head + b"%x\r\n%b\r\n" % (len(line), line) + rest)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "agent.sock"))
        listener.listen()
        agent = threading.Thread(target=answer, args=[listener])
        agent.start()
        result = CliRunner().invoke(app, ["--socket", str(tmp_path / "agent.sock"), "events", "-f"])
        agent.join(10)
    assert result.exit_code == 3
    assert "it runs" in result.stdout
    assert "closed the connection before its response was complete" in result.stderr


def test_version_prints_the_cli_version_without_an_agent(tmp_path: Path) -> None:
    result = CliRunner().invoke(app, ["--socket", str(tmp_path / "s"), "version", "--json"])
    assert (result.exit_code, json.loads(result.stdout)) == (0, {"version": __version__})
    assert CliRunner().invoke(app, ["--version"]).stdout == f"gary {__version__}\n"


def test_an_update_prints_a_known_warning_only_if_asked(agent, commands, compose_file) -> None:
    commands.answers = {"deploy": {**DEPLOYED, "warnings": ["old", "new"], "known_warnings": ["old"]}, "status": WHOLE}
    assert gary(agent, "deploy", compose_file).stderr == "warning: new\n"
    assert "warning: old\n" in gary(agent, "deploy", compose_file, "--verbose").stderr


def test_deploy_prints_the_changes_and_waits_until_the_application_converges(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    converging = a_status("converging", a_slot("web/1", "healthy"), a_slot("web/2", "starting", "b"))
    commands.answers = {"deploy": DEPLOYED, "status": [CommandError(ErrorCode.UNAVAILABLE, ""), converging, WHOLE]}
    result = gary(agent, "deploy", compose_file)
    assert result.exit_code == 0
    assert result.stdout.startswith("shop: created\n  + web: 2 replicas of nginx\nshop: whole, 2 healthy after ")
    assert "saved on" not in result.stderr
    assert "saved on node-a, node-b" in gary(agent, "deploy", compose_file, "--verbose").stderr
    assert result.stderr.endswith("web/2 healthy on node-b\n")
    assert "web/1" not in result.stderr
    op, args = commands.given[0]
    assert (op, args["dry_run"], args["replace"]) == ("deploy", False, False)
    spec = args["spec"]
    assert isinstance(spec, dict)
    assert spec["name"] == "shop"


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--dry-run", "--detach"])
def test_a_dry_run_and_a_detached_deploy_do_not_wait(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path, flag: str
) -> None:
    commands.answers = {"deploy": DEPLOYED}
    result = gary(agent, "deploy", compose_file, flag)
    assert result.exit_code == 0
    assert [op for op, _ in commands.given] == ["deploy"]
    assert commands.given[0][1]["dry_run"] is (flag == "--dry-run")


def test_an_unchanged_file_changes_nothing(agent: AgentDouble, commands: PreparedCommands, compose_file: Path) -> None:
    kept = [{"service": "web", "action": "keep", "detail": ""}]
    commands.answers = {"deploy": DEPLOYED | {"changes": kept, "created": False}, "status": WHOLE}
    assert gary(agent, "deploy", compose_file).stdout.startswith("shop: nothing to change\n")


def test_deploy_also_prints_changes_that_stop_no_container(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    changes = [
        {"service": "", "action": "update", "detail": "resilience 3 -> 2"},
        {"service": "db", "action": "keep", "detail": ""},
        {"service": "web", "action": "update", "detail": "restart policy changed"},
    ]
    commands.answers = {"deploy": DEPLOYED | {"changes": changes, "created": False}}
    result = gary(agent, "deploy", compose_file, "--dry-run")
    assert result.stdout == "shop: would be changed\n  ~ resilience 3 -> 2\n  ~ web: restart policy changed\n"


@pytest.mark.parametrize(
    ("upgraded", "is_finished", "step"),
    [
        (False, False, "1 of 2 nodes are upgraded; still to upgrade: node-b"),
        (True, False, "'gary upgrade --finish'"),
        (True, True, "the upgrade is finished"),
    ],
)
def test_upgrade_prints_the_next_step(
    agent: AgentDouble, commands: PreparedCommands, upgraded: bool, is_finished: bool, step: str
) -> None:
    nodes = [{"name": "node-a", "status": "alive", "version": "1.0", "self": True, "is_upgraded": True}]
    nodes.append({"name": "node-b", "status": "dead", "version": "", "self": False, "is_upgraded": upgraded})
    nodes = [node | {"kept_until": None if is_finished else 2e9, "error": ""} for node in nodes]
    commands.answers["upgrade"] = {"nodes": nodes, "has_ended": is_finished}
    shown = gary(agent, "upgrade")
    assert step in shown.stderr
    assert "node-b" in shown.stdout


def test_deploy_takes_names_variables_and_standard_input(
    agent: AgentDouble, commands: PreparedCommands, tmp_path: Path
) -> None:
    commands.answers = {"deploy": DEPLOYED}
    (tmp_path / "vars").write_text("IMAGE=from-file\n")
    text = COMPOSE.replace("nginx", "${IMAGE}")
    result = gary(agent, "deploy", "-", "--name", "other", "--env-file", tmp_path / "vars", "--detach", text=text)
    assert result.exit_code == 0, result.stderr
    spec = commands.given[0][1]["spec"]
    assert isinstance(spec, dict)
    assert spec["name"] == "other"
    assert "from-file" in json.dumps(spec)


def test_deploy_reports_every_compose_error_with_its_line_and_deploys_nothing(
    agent: AgentDouble, commands: PreparedCommands, tmp_path: Path
) -> None:
    file = tmp_path / "bad.yaml"
    file.write_text("name: shop\nservices:\n  web:\n    image: nginx\n    secrets: [a]\n    prots: []\n")
    result = gary(agent, "deploy", file)
    assert result.exit_code == 2
    assert f"{file}:5:" in result.stderr
    assert f"{file}:6:" in result.stderr
    assert "2 errors; nothing was deployed" in result.stderr
    assert gary(agent, "deploy", tmp_path / "nowhere.yaml").exit_code == 2
    assert gary(agent, "deploy", file, "--env-file", tmp_path / "nowhere").exit_code == 2
    assert commands.asked == []


def test_scale_waits_like_deploy(agent: AgentDouble, commands: PreparedCommands) -> None:
    scaled = {"service": "web", "action": "scale", "detail": "2 -> 3"}
    reply = DEPLOYED | {"created": False, "changes": [scaled], "replicas_before": {"web": 2}}
    commands.answers = {"scale": reply, "status": WHOLE}
    result = gary(agent, "scale", "shop", "web=3")
    assert (result.exit_code, commands.given[0]) == (0, ("scale", {"app": SHOP, "services": {"web": 3}}))
    assert "shop: changed\n  ~ web: 2 -> 3\n" in result.stdout


@pytest.mark.parametrize(
    "arguments",
    [
        ["scale", "shop", "web"],
        ["scale", "shop", "web=-1"],
        ["scale", "shop", "web=1", "web=2"],
        ["release", "shop"],
        ["release", "shop/web"],
        ["release", "shop/web/1/2"],
        ["logs", "shop/"],
        ["logs", "a/b/c/d"],
        ["join"],
        ["join", "--work-alone", "node-1"],
        ["join", "--token", "gary1.abc", "--token-file", "token"],
        ["join", "node-1:x", "--token", "gary1.abc"],
        ["join", "--token-file", "/nowhere/token"],
        ["invite", "--expires", "soon"],
        ["expel"],
        ["rotate", "--overlap", "7"],
        ["nodes", "--jsn"],
        ["unknown"],
        ["demo", "--runtime", "memory"],
    ],
)
def test_invalid_arguments_are_rejected_before_any_request_is_sent(
    agent: AgentDouble, commands: PreparedCommands, arguments: list[str]
) -> None:
    result = gary(agent, *arguments)
    assert result.exit_code == 2
    assert result.stderr
    assert commands.asked == []


@pytest.mark.parametrize(
    ("typed", "peer"), [("10.0.0.11", "10.0.0.11:7946"), ("[fd00::1]", "[fd00::1]:7946"), ("node-1:8", "node-1:8")]
)
def test_join_adds_the_default_port(agent: AgentDouble, commands: PreparedCommands, typed: str, peer: str) -> None:
    gary(agent, "join", typed)
    assert commands.given == [("join", {"peer": peer, "token": None, "work_alone": False})]


def test_logs_of_several_slots_are_merged_and_prefixed_with_the_slot_name(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    lines = [
        {"slot": "web/1", "node_name": "node-a", "stream": "stdout", "line": "one"},
        {"slot": "worker/10", "node_name": "node-b", "stream": "stderr", "line": "two [bold]"},
        {"lost": 3},
        {"slot": "web/1", "node_name": "node-a", "stream": "stdout", "line": ""},
    ]
    commands.answers = {"logs": lines}
    result = gary(agent, "logs", "shop/web", "--tail", "5")
    assert result.stdout == "web/1 | one\nworker/10 | two [bold]\nweb/1     | \n"
    assert result.stderr == "(3 log lines were dropped in transit)\n"
    expected_arguments = {"app": SHOP, "service": "web", "index": None, "follow": False, "tail": 5, "previous": False}
    assert commands.given == [("logs", expected_arguments | {"since": None, "until": None, "timestamps": False})]
    assert [json.loads(line) for line in gary(agent, "logs", "shop", "--json").stdout.splitlines()] == lines


def test_followed_lines_that_arrive_together_take_one_write_before_the_command_waits(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch
) -> None:
    def write_and_interrupt(stream, lines) -> None:
        written.extend(lines)
        raise KeyboardInterrupt

    batch, written = [{"slot": "web/1", "node_name": "node-a", "stream": "stdout", "line": "a"}] * 3, []
    commands.answers, commands.endless = {"logs": [{"batch": batch, "first": 0}]}, frozenset({"logs"})
    monkeypatch.setattr("gary.cli.terminal._write", write_and_interrupt)
    assert gary(agent, "logs", "shop", "--follow").exit_code == 130
    assert written == ["web/1 | a\nweb/1 | a\nweb/1 | a"]


def test_each_slot_keeps_its_own_log_prefix_colour(monkeypatch) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.delenv("NO_COLOR", raising=False)
    prefixes = Prefixes()
    shown = [prefixes.of(slot).replace("\x1b[0m", "") for slot in ("web/1", "web/10", "web/1")]
    assert shown == ["\x1b[36mweb/1 | ", "\x1b[33mweb/10 | ", "\x1b[36mweb/1  | "]


def test_events_are_one_line_each(agent: AgentDouble, commands: PreparedCommands) -> None:
    item = {"at": 0, "node": "a" * 32, "node_name": "node-a", "kind": "started", "deployment": "shop", "slot": "web/1"}
    commands.answers = {"events": [item | {"message": "runs"}, {"lost": 2}]}
    first, second = gary(agent, "events", "shop").stdout.splitlines()
    assert re.fullmatch(r"19(69|70)-\S+ \S+  node-a  started  shop/web/1: runs", first)
    assert second == "(2 events were dropped in transit)"
    commands.answers = {"events": [an_event("runs", count=7, until=60)]}
    assert re.search(r"runs \(7 times, until 19\S+ \S+\)$", gary(agent, "events").stdout)
    assert gary(agent, "events", "-f", "--until", "1h").exit_code == 2


def test_leave_prints_its_progress_and_fails_if_the_stream_ends_early(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    commands.answers = EMPTY_CLUSTER | {"leave": [{"message": "moving web/1"}, {"left": True}]}
    result = gary(agent, "leave", "--timeout", "5")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "left the cluster\n", "moving web/1\n")
    assert commands.given[2:] == [("leave", {"timeout_s": 5.0, "abandon_data": False})]
    commands.answers = EMPTY_CLUSTER | {"leave": [{"message": "moving web/1"}]}
    assert gary(agent, "leave").exit_code == 1
    commands.answers = EMPTY_CLUSTER | {"leave": [{"message": "m"}, CommandError(ErrorCode.TIMEOUT, "not all moved")]}
    assert "not all moved" in gary(agent, "leave").stderr


# Waiting for convergence, with a fake clock.


def test_waiting_continues_while_there_is_progress_and_stops_after_a_stall() -> None:
    watch = DeployWatch(1, 300.0, 0.0)
    pulling = a_status("converging", a_slot("web/1", "starting"))
    failing = a_status("degraded", a_slot("web/1", "failing", reason="image is missing"))
    assert watch.judge(None, 1.0) is Progress.GOING_ON
    assert watch.judge(pulling, 100.0) is Progress.GOING_ON
    assert watch.judge(failing, 101.0) is Progress.GOING_ON
    assert watch.judge(failing, 101.0 + STALL_TIMEOUT_S - 0.1) is Progress.GOING_ON
    assert watch.judge(failing, 101.0 + STALL_TIMEOUT_S) is Progress.STUCK


def test_waiting_ends_at_the_timeout_or_when_the_requested_generation_converges() -> None:
    watch = DeployWatch(2, 10.0, 0.0)
    assert watch.judge(WHOLE, 1.0) is Progress.GOING_ON
    assert watch.judge(WHOLE | {"generation": 2}, 2.0) is Progress.WHOLE
    assert watch.judge(a_status("converging", a_slot("web/1", "starting")), 10.0) is Progress.LATE


class _FakeClient:
    """A fake client that returns or raises the given responses in order, and then repeats the last one."""

    def __init__(self, *answers: object) -> None:
        self._answers = list(answers)

    def call(self, *_operation: str, **_arguments: str) -> Any:
        answer = self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer


def _wait(*answers: object, timeout_s: float = 60.0) -> Mapping[str, Any]:
    now = [0.0]

    def sleep(seconds: float) -> None:
        now[0] += seconds

    client: Any = _FakeClient(*answers)
    return wait_until_converged(client, "shop", 1, timeout_s, clock=lambda: now[0], sleep=sleep)


def test_a_deploy_polls_often_at_first_and_less_often_later() -> None:
    pauses: list[float] = []
    client: Any = _FakeClient(*[a_status("converging", a_slot("web/1", "starting"))] * 150, WHOLE)
    wait_until_converged(client, "shop", 1, 60.0, clock=lambda: sum(pauses), sleep=pauses.append)
    assert pauses == sorted(pauses)
    assert (pauses[0], pauses[-1]) == (0.1, 0.2)


def test_a_log_gets_a_repeated_failure_once_and_then_the_recovery(capsys: pytest.CaptureFixture[str]) -> None:
    starting, failing = a_slot("web/1", "starting"), a_slot("web/1", "failing", reason="no image")
    _wait(*[a_status("converging", *slots) for slots in ([starting], [failing], [starting, failing])] * 10, WHOLE)
    lines = capsys.readouterr().err.splitlines()
    assert [line.split()[1] for line in lines if line.startswith("web/1")] == ["failing", "healthy"]


def test_a_convergence_failure_lists_every_reason() -> None:
    stuck = a_status(
        "degraded",
        a_slot("web/1", "failing", reason="the image 'ngix' is not on this host"),
        a_slot("web/2", "unkept", ""),
        a_slot("web/3", "healthy"),
        missing=[{"slot": "web/2", "asked": 4, "declined": {"full": 1, "label": 2}, "detail": "next call in 8 s"}],
    )
    with pytest.raises(NotConverged) as caught:
        _wait(stuck)
    assert str(caught.value).splitlines() == [
        "shop did not converge: nothing has changed for 15 s.",
        "  web/1 failing on node-a: the image 'ngix' is not on this host",
        "  web/2 unassigned: 3 of 4 nodes declined: full (1), label (2); next call in 8 s",
        "Running replicas:",
        "  web: 1 of 3 healthy",
        "To see the container's logs, if it started: gary logs shop/web/1",
        "The application stays deployed. To follow it: gary status shop --watch",
    ]


def test_a_job_that_waits_for_its_schedule_is_not_a_problem() -> None:
    waiting = {**a_slot("report/1", "healthy", reason="scheduled", reason_code="scheduled"), "job": "scheduled"}
    assert problem_lines(a_status("whole", waiting)) == []
    assert displayed_slots(a_status("whole", waiting))[0]["reason"] == ""


def test_a_reason_reported_by_both_the_slot_and_the_placement_is_printed_once() -> None:
    reason = "the container exited with code 3"
    missing = {"slot": "web/1", "asked": 0, "declined": {}, "detail": reason}
    assert problem_lines(a_status("degraded", a_slot("web/1", "failing", reason=reason), missing=[missing])) == [
        "web/1 failing on node-a: the container exited with code 3"
    ]


def test_an_unavailable_deployment_is_polled_until_the_timeout() -> None:
    with pytest.raises(NotConverged, match="none of the deployment's nodes responded"):
        _wait(CommandError(ErrorCode.UNAVAILABLE, "unreachable"), timeout_s=5.0)
    assert _wait(CommandError(ErrorCode.UNAVAILABLE, "unreachable"), WHOLE) == WHOLE
    with pytest.raises(CommandError):
        _wait(CommandError(ErrorCode.INTERNAL, "fault"))


def test_waiting_fails_soon_if_the_local_agent_stays_down_but_survives_its_restart() -> None:
    gone = AgentUnreachable("no agent is running", "start one")
    converging = a_status("converging", a_slot("web/1", "starting"))
    with pytest.raises(AgentUnreachable) as caught:
        _wait(converging, gone, timeout_s=AGENT_DOWN_TIMEOUT_S + 1.0)
    assert caught.value.message == "the agent on this host stopped responding"
    assert "gary status shop" in caught.value.hint
    assert _wait(converging, gone, gone, gone, WHOLE) == WHOLE


def test_an_unavailable_or_removed_deployment_is_not_reported_as_stalled() -> None:
    failing = a_status("degraded", a_slot("web/1", "failing", reason="image is missing"))
    with pytest.raises(
        NotConverged, match=f"shop: none of the deployment's nodes responded for {STALL_TIMEOUT_S:.0f} s"
    ):
        _wait(failing, CommandError(ErrorCode.UNAVAILABLE, "unreachable"))
    with pytest.raises(CommandError, match="no such deployment"):
        _wait(failing, CommandError(ErrorCode.NOT_FOUND, "no such deployment"))


def test_the_progress_table_is_erased_when_it_is_closed() -> None:
    from rich.console import Console

    terminal = io.StringIO()
    view = LiveProgress(Console(file=terminal, force_terminal=True, width=60, height=6), progress_page)
    view.update(a_status("converging", *(a_slot(f"web/{index}", "starting") for index in range(9))))
    shown = terminal.getvalue()
    assert "web/0" in shown
    assert shown.endswith("\r")
    view.close()
    assert "web/" not in terminal.getvalue()[len(shown) :]


# Tests that run the CLI as a subprocess.


def _spawn(*arguments: str, **environment: str) -> subprocess.Popen[str]:
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("GARY_") or key == VARIABLE}
    return subprocess.Popen(
        [sys.executable, "-m", "gary", *arguments],
        cwd=REPOSITORY,
        env=inherited | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.long
def test_ctrl_c_stops_following_logs_silently(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"logs": [{"slot": "web/1", "line": "one"}]}
    commands.endless = frozenset({"logs"})
    with _spawn("--socket", str(agent.socket_path), "logs", "shop", "-f") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "web/1 | one\n"
        interrupt(process)
        output, stderr = process.communicate(timeout=10)
    assert (process.returncode, output, stderr) == (130, "", "")


@pytest.mark.long
def test_ctrl_c_while_waiting_reports_that_the_deploy_continues(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    commands.answers = {"deploy": DEPLOYED, "status": a_status("converging", a_slot("web/1", "starting"))}
    with _spawn("--socket", str(agent.socket_path), "deploy", "--verbose", str(compose_file)) as process:
        assert process.stderr is not None
        while process.stderr.readline() != "web/1 starting on node-a\n":
            assert process.poll() is None
        interrupt(process)
        _, stderr = process.communicate(timeout=10)
    assert process.returncode == 130
    check = f"check with: gary --socket {agent.socket_path} status shop"
    assert stderr == f"interrupted; the deploy continues in the cluster; {check}\n"


@pytest.mark.long
def test_ctrl_c_before_the_deploy_response_reports_that_it_may_have_been_applied(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    commands.endless = frozenset({"deploy"})
    with _spawn("--socket", str(agent.socket_path), "deploy", str(compose_file)) as process:
        assert process.stderr is not None
        assert process.stderr.readline() == "deploying shop …\n"
        interrupt(process)
        _, stderr = process.communicate(timeout=10)
    assert process.returncode == 130
    check = f"check with: gary --socket {agent.socket_path} status shop"
    assert stderr == f"interrupted; the change may have been applied anyway; {check}\n"


def test_ctrl_c_during_imports_exits_silently() -> None:
    code = (
        "import os, signal, sys; from importlib.abc import MetaPathFinder\n"
        "class Impatient(MetaPathFinder):\n"
        "    def find_spec(self, name, path, target=None): name == 'typer' and os.kill(os.getpid(), signal.SIGINT)\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "sys.meta_path.insert(0, Impatient()); sys.argv = ['gary', '--version']\n"
        "from gary.cli import main; main()"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=REPOSITORY, timeout=30)
    assert (result.returncode, result.stdout, result.stderr) == (-signal.SIGINT, "", "")


@pytest.mark.long
def test_a_closed_output_pipe_ends_the_command_silently(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"logs": [{"slot": "web/1", "line": "x" * 1000}] * 500}
    with _spawn("logs", "shop", GARY_SOCKET=str(agent.socket_path)) as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.stdout.close()
        assert process.stderr is not None
        stderr = process.stderr.read()
        process.wait(10)
    assert (process.returncode, stderr) == (141, "")


def test_gary_agent_replaces_the_cli_process_with_the_daemon(tmp_path: Path) -> None:
    code = (
        "import os, sys; from gary.cli import main; "
        "os.execv = lambda program, words: print(*words[1:], sep='\\n'); "
        f"sys.argv = ['gary', 'agent', '--state-dir', {str(tmp_path)!r}, '--label', 'zone=a']; main()"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, cwd=REPOSITORY, timeout=30, check=True
    )
    *_, flag, module, config = result.stdout.splitlines()
    assert (flag, module) == ("-m", "gary.daemon.launch")
    assert decode(config).labels == (("zone", "a"),)


def test_invalid_settings_prevent_the_agent_from_starting() -> None:
    result = CliRunner().invoke(app, ["agent", "--bind", "nowhere", "--log-level", "loud"])
    assert result.exit_code == 2
    assert "--bind: invalid address 'nowhere': expected HOST:PORT" in result.stderr
    assert "--log-level: invalid value 'loud': expected one of debug, info, warning, error" in result.stderr


@pytest.mark.long
def test_an_agent_rejects_a_state_directory_that_other_users_can_access(tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)
    (tmp_path / "foreign-file").touch()
    with _spawn("agent", "--state-dir", str(tmp_path), "--transport", "none") as process:
        _, stderr = process.communicate(timeout=30)
    assert process.returncode == 1
    assert stderr.startswith(f"error: cannot use state directory {tmp_path}: other users have access")
    assert tmp_path.stat().st_mode & 0o7777 == 0o1777
    assert [entry.name for entry in tmp_path.iterdir()] == ["foreign-file"]


def loaded_by(code: str) -> set[str]:
    program = f"import sys\n{code}\nprint(*sys.modules)"
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, cwd=REPOSITORY, timeout=30, check=True
    )
    return set(result.stdout.split())


@pytest.mark.long
def test_no_command_imports_heavy_modules_before_it_runs() -> None:
    heavy = {"rich", "aiohttp", "asyncio", "pynng", "automerge", "yaml", "msgpack", "pydantic", "nacl"}
    assert not heavy & loaded_by("import gary.cli.app; dict(gary.cli.command_table.CommandTable())")


@pytest.mark.long
def test_a_command_imports_no_other_command_and_no_pydantic() -> None:
    loaded = loaded_by("from gary.cli.app import app; app('--socket /absent version'.split(), standalone_mode=False)")
    assert {name for name in loaded if name in MODULES.values() or "pydantic" in name} == {"gary.cli.nodes.version"}


@pytest.mark.long
def test_the_most_used_commands_start_without_slow_parts_of_the_standard_library() -> None:
    modules = (MODULES[name] for name in ("version", "ps", "status", "nodes", "logs", "exec", "deploy"))
    assert not {"ssl", "email", "logging"} & loaded_by(f"import gary.cli.app, {', '.join(modules)}")


@pytest.mark.long
def test_listings_import_no_threads_settings_of_the_agent_codec_of_specs_or_table_of_rich() -> None:
    modules = ("ps", "ps_output", "protection", "status_summary")
    loaded = loaded_by(f"import gary.cli.app, {', '.join(f'gary.cli.status.{name}' for name in modules)}")
    assert not {"concurrent.futures", "logging", "gary.config", "rich.table", "gossip"} & loaded
    assert not {"gary.spec.codec", "gary.spec.schema", "gary.spec.ties", "msgpack"} & loaded


@pytest.mark.long
def test_reading_a_compose_file_and_listing_changes_do_not_import_rich() -> None:
    assert "rich" not in loaded_by("import gary.cli.deploy.compose_files, gary.cli.deploy.plan_output")


@pytest.mark.long
def test_a_deploy_without_builds_imports_no_placement_code_and_no_reader_of_image_archives() -> None:
    unused = {"gary.core.deployments.scheduling.placement", "gary.transfer.images.archives", "logging"}
    assert not unused & loaded_by("import gary.cli.images.local_artifacts")


def test_a_short_command_collects_no_garbage_from_its_start_to_its_exit() -> None:
    program = """if True:
        import atexit, gc
        from gary.cli import main
        gc.collect()
        gc.callbacks.append(lambda *_: print("collected"))
        atexit.register(lambda: print("frozen", gc.get_freeze_count() > 10_000, flush=True) or gc.callbacks.clear())
        main()"""
    command = [sys.executable, "-c", program, "--socket", "/absent", "version"]
    result = subprocess.run(command, capture_output=True, text=True, cwd=REPOSITORY, timeout=30, check=True)
    assert result.stdout == f"gary {__version__}\nfrozen True\n"


def test_the_table_has_every_command_that_a_module_registers() -> None:
    registered = set()
    for file in (file for file in (REPOSITORY / "gary/cli").rglob("*.py") if "@subcommand" in file.read_text()):
        declared = declared_in(".".join(file.relative_to(REPOSITORY).with_suffix("").parts))
        nested = [each for group in declared.values() if isinstance(group, Group) for each in group.subcommands]
        registered |= {name for name, each in declared.items() if each not in nested}
    assert registered == MODULES.keys()


@pytest.mark.long
@pytest.mark.parametrize("group", ["", "network", "notify", "secret"])
def test_the_help_lists_each_command_once_with_a_whole_sentence_on_one_line_of_80_columns(group: str) -> None:
    root = typer.main.get_group(app)
    commands = (root.commands[group] if group else root).commands  # type: ignore[attr-defined]
    command = [sys.executable, "-m", "gary", *group.split(), "--help"]
    shown = subprocess.run(command, capture_output=True, text=True, env={**os.environ, "COLUMNS": "80"}, check=True)
    sections = [section.splitlines() for section in shown.stdout.split("\n\n")]
    rows = [row for title, *rows in sections if re.fullmatch(r"(?!Options)\w.*:", title) for row in rows]
    assert [row for row in rows if len(row) > 80 or not re.fullmatch(r"  [a-z-]+ +[A-Z].*[^.]\.", row)] == []
    assert sorted(row.split()[0] for row in rows) == sorted(name for name in commands if not commands[name].hidden)


@pytest.mark.long
def test_the_help_imports_no_command() -> None:
    loaded = loaded_by("from gary.cli.app import app; app(['--help'], standalone_mode=False)")
    assert "Everyday" in loaded
    assert not {name for name in loaded if name in MODULES.values()}


def test_every_command_has_help_with_an_example_and_supports_json() -> None:
    _, *sections = reference().split("\n## `gary ")
    assert len(sections) == 74
    without_json = ("agent", "completion", "exec", "run", "cp", "port-forward")
    for section in sections:
        name = section.partition("`")[0]
        assert f"Example:\n    gary {name}" in section
        assert "--json" in section or name in without_json or "\nCommands:\n" in section


def test_the_reference_of_the_command_line_is_current() -> None:
    assert (REPOSITORY / "docs/reference/cli.md").read_text() == reference(), "run: make docs"


def test_a_progress_message_is_printed_only_for_a_slow_operation(monkeypatch: pytest.MonkeyPatch) -> None:
    printed: list[str] = []
    has_printed = threading.Event()

    def record(text: str) -> None:
        printed.append(text)
        has_printed.set()

    monkeypatch.setattr(terminal, "print_stderr", record)
    with terminal.progress_message("asking 10.0.0.1"):
        pass
    monkeypatch.setattr(terminal, "PROGRESS_DELAY_S", 0.01)
    with terminal.progress_message("asking 10.0.0.2"):
        assert has_printed.wait(10)
    assert printed == ["asking 10.0.0.2 …"]


@pytest.mark.long
def test_deploy_and_status_warn_once_about_hosts_without_private_networks(
    agent: AgentDouble, commands: PreparedCommands, compose_file: Path
) -> None:
    lacking = {"without_network": ["node-b"]}
    for status, arguments in (
        (WHOLE, ("status", "shop")),
        (WHOLE, ("deploy", compose_file)),
        (WHOLE, ("deploy", compose_file, "--detach")),
        (WHOLE | {"state": "degraded"}, ("deploy", compose_file, "--timeout", "0")),
    ):
        commands.answers = {"deploy": DEPLOYED | lacking, "status": status | lacking}
        assert gary(agent, *arguments).stderr.count("warning: no private networks on node-b") == 1
