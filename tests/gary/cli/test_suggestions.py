"""Tests of Docker-style aliases, suggestions for mistyped commands, confirmation prompts and shell completion."""

from __future__ import annotations

import os
import pty
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from gary.cli.connection.client import Client, UnixConnection
from gary.cli.exit_codes import AgentUnreachable
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.system.default_paths import nearest_socket
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import a_node
from tests.gary.cli.support import DEPLOYED, RELEASED, REMOVED, SHOP, WHOLE, a_listing, a_summary, gary, some_endpoints

ONE = a_listing(a_summary("shop"), a_summary("proxy", network={"internal": False, "containers": []}))
NO_SUCH = CommandError(ErrorCode.NOT_FOUND, "not found")
TOKEN = "gary1." + "Ab-_" * 200


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("compose exec web sh", "gary exec APP/SERVICE"),
        ("top", "gary exec APP/SERVICE -- ps"),
        ("stat", "gary status"),
        ("up -d", "gary deploy"),
        ("down", "gary remove APP"),
        ("kill shop", "gary stop APP/SERVICE"),
        ("unpause shop", "gary start APP/SERVICE"),
        ("stack deploy -c a.yaml shop", "gary deploy"),
        ("service rm web", "from the Compose file"),
        ("service", "gary ps"),
        *((typo, "gary --help") for typo in ("expell", "rotat", "remov", "leav", "releas")),
    ],
)
def test_an_unknown_command_gets_a_suggestion_but_a_typo_never_suggests_an_irreversible_one(
    agent: AgentDouble, commands: PreparedCommands, typed: str, named: str
) -> None:
    result = gary(agent, *typed.split())
    assert (result.exit_code, commands.asked) == (2, [])
    assert named in result.stderr


@pytest.mark.parametrize(
    ("typed", "operation"),
    [
        *((typed, "status") for typed in ("status", "status SHOP", "ps shop", "stack ps shop")),
        *((typed, "remove") for typed in ("rm shop", "stack rm shop")),
        *((typed, typed) for typed in ("logs", "endpoints", "promises")),
        ("ls", "ps"),
        ("restart shop/web -d", "restart"),
    ],
)
def test_unambiguous_aliases_and_omitted_arguments_are_accepted(
    agent: AgentDouble, commands: PreparedCommands, typed: str, operation: str
) -> None:
    commands.answers = {
        "ps": ONE,
        "status": WHOLE,
        "endpoints": some_endpoints(),
        "promises": {"promises": []},
        "remove": REMOVED,
        "restart": DEPLOYED,
    }
    assert gary(agent, *typed.split()).exit_code == 0
    *_, (requested, arguments) = (each for each in commands.given if each[0] != "nodes" or operation == "nodes")
    assert (requested, arguments.get("app", SHOP)) == (operation, "shop" if typed == "status" else SHOP)


def test_the_application_name_is_required_if_there_are_several(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"ps": a_listing(a_summary("blog"), a_summary("shop"))}
    result = gary(agent, "status")
    assert (result.exit_code, "blog, shop" in result.stderr) == (2, True)


def test_a_bare_service_name_works_for_logs_but_not_for_restart(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"ps": ONE, "status": WHOLE, "logs": [NO_SUCH], "restart": NO_SUCH}
    gary(agent, "logs", "web/2")
    expected_arguments = {"app": SHOP, "service": "web", "index": "2", "follow": False, "tail": None, "previous": False}
    assert commands.given[-1] == ("logs", expected_arguments | {"since": None, "until": None, "timestamps": False})
    result = gary(agent, "restart", "web")
    assert (result.exit_code, "gary restart shop/web" in result.stderr) == (4, True)


@pytest.mark.parametrize("typed", ["T", "join T", "join a T", "join --token-file T", "join --token-file=T", "status T"])
def test_a_token_in_the_wrong_place_is_not_echoed(agent: AgentDouble, commands: PreparedCommands, typed: str) -> None:
    result = gary(agent, *typed.replace("T", TOKEN).split())
    assert (result.exit_code, commands.asked, TOKEN[:12] in result.output) == (2, [], False)
    assert "gary join --token TOKEN" in result.stderr


def test_join_and_nodes_warn_about_duplicate_node_names(agent: AgentDouble, commands: PreparedCommands) -> None:
    joined = {"nodes": 2, "already": True, "name": "debian", "namesakes": ["10.0.0.1:7946"]}
    commands.answers = {"join": joined, "nodes": {"nodes": [a_node("debian")] * 2}}
    result = gary(agent, "join", "--token", TOKEN)
    assert "already in the cluster" in result.stdout
    assert "10.0.0.1:7946 are both named 'debian'" in result.stderr
    assert "2 nodes are named 'debian'" in gary(agent, "nodes").stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("typed", "reply", "code"),
    [
        ("expel b", "", 5),
        ("rotate", "n", 5),
        ("expel b", "y", 0),
        ("release shop/db/1", "", 5),
        ("release shop/db/1 --yes", "", 0),
    ],
)
def test_irreversible_commands_ask_for_confirmation_at_a_terminal(
    agent: AgentDouble, commands: PreparedCommands, typed: str, reply: str, code: int
) -> None:
    commands.answers = {
        "plan_expulsion": {"warnings": ["shop/db/1 cannot run"]},
        "expel": {"expelled": "b" * 32, "name": "b"},
        "release": RELEASED,
        "remove": REMOVED,
    }
    keyboard, line = pty.openpty()
    try:
        os.write(keyboard, f"{reply}\n".encode())
        command = [sys.executable, "-m", "gary", "--socket", str(agent.socket_path), *typed.split()]
        result = subprocess.run(command, stdin=line, stdout=line, stderr=line, timeout=120)
        if typed == "expel b":
            assert b"cannot run" in os.read(keyboard, 4096).partition(b"[y/N]")[0]
    finally:
        os.close(keyboard)
        os.close(line)
    assert (result.returncode, any(op != "plan_expulsion" for op, _ in commands.given)) == (code, code == 0)


def test_a_dry_run_of_expel_only_warns(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"plan_expulsion": {"node": "b" * 32, "name": "b", "warnings": ["shop/db/1 cannot run"]}}
    assert "without b: shop/db/1 cannot run" in gary(agent, "expel", "b", "--dry-run").stderr
    assert commands.given == [("plan_expulsion", {"node": "b"})]


def test_an_agent_socket_without_permission_is_found_and_named_in_the_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> None:
        raise PermissionError

    forbidden, access = tmp_path / "agent.sock", os.access
    # Fake the permission errors, because the tests may run as root.
    monkeypatch.setattr(os, "access", lambda path, mode: mode == os.F_OK and access(path, mode))
    monkeypatch.setattr(UnixConnection, "connect", refuse)
    assert nearest_socket(tmp_path / "own" / "agent.sock", forbidden) == forbidden
    with pytest.raises(AgentUnreachable, match=r"permission denied for .* which belongs to") as caught:
        Client(forbidden, tmp_path / "key").call(ops.PS)
    assert "sudo" in caught.value.hint


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("comp", "completion"),
        ("completion ", "bash zsh fish"),
        ("status --w", "--watch"),
        ("status ", "shop"),
        ("status shop ", ""),
        ("logs --tail 5 shop/", "shop/web"),
        ("logs shop/web/", "shop/web/1 shop/web/2"),
        ("restart shop/web/", ""),
        ("scale shop ", "web="),
        ("release s", "shop/"),
        ("release shop/web/1 --to ", "node-a"),
        ("expel ", "node-a"),
        ("network rm ", "proxy"),
        ("deploy a", ":files"),
    ],
)
def test_tab_completion_offers_the_values_that_fit_the_argument(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch, typed: str, offered: str
) -> None:
    monkeypatch.setattr("gary.cli.completion.REQUEST_TIMEOUT_S", 120.0)
    nodes = [{"name": name, "status": "alive"} for name in ("node-a", "two words")]
    commands.answers = {"ps": ONE, "status": WHOLE, "nodes": {"nodes": nodes}}
    result = gary(agent, "complete", "--", *typed.split(" "))
    assert (result.exit_code, result.stdout.split()) == (0, offered.split())


def test_bash_completes_with_the_script(agent: AgentDouble) -> None:
    script = f"""{gary(agent, "completion", "bash").stdout}
        gary() {{ {shlex.quote(sys.executable)} -m gary "$@"; }}
        COMP_LINE='gary network ' COMP_POINT=13 _gary gary; echo "${{COMPREPLY[@]}}"
    """
    assert subprocess.check_output(["bash", "-c", script], text=True, timeout=120) == "create ls rm\n"
