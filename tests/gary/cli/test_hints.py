"""Checks that the commands in Gary's messages exist and are quoted, and that hints warn before dropping a limit."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from typer import BadParameter
from typer.main import get_command

from gary.cli.app import app
from gary.cli.connection.client import Client
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.suggestions import UsageError
from gary.protocol import operations as ops
from simulations import commands as simulator
from tests.gary.compose.test_errors import errors_of

REPOSITORY = Path(__file__).parents[3]
COMMAND = re.compile(r"(?<![\w./-])gary ((?:--socket \S+ )?[a-z-][^'`;,:()|\n]*)")
COMMAND_TO_RUN = re.compile(r"\b(?:[Rr]un|[Ss]ee)(?: '|: )gary ([a-z][^';,<(\n]*)")
ELSEWHERE = re.compile(r"\b(?:run|each) (?:there|on (?:its|that) host): (?:gary|X)")
FLAG = re.compile(r"(?<![\w-])--?[a-z][a-z-]*")
OTHER_PROGRAM_COMMAND = re.compile(
    r"\b(?:docker|usermod|chmod|RUN|nft|iptables|conntrack|ufw|firewall-cmd|journalctl|python|restic|wsl) [^';\n]*"
)
FIELD = re.compile(r"\{\w*\}|%[sd]")
PROGRAMS = "docker|podman|sudo|chmod|chown|mkdir|rm|mv|cp|apt|pip|systemctl|journalctl|sysctl|modprobe|ufw|wireguard-go"
VALUE_IN_COMMAND = re.compile(
    rf"(?:(?<![\w./-])gary [a-z-]+|(?:^|[:;] |['`]|\brun )(?:{PROGRAMS})) (?:[^'`;,:()|\n]*)\0"
    r"|(?:\b(?:use|with|add|or|pass)|:) --[a-z-]+[ =]\0"
)
"""Matches a command, or an option in a sentence, up to a value in it, which is marked with a zero byte."""
NOT_COMMANDS = ("table ip gary", "map ip gary", "gary root ", "complete -c gary")
"""Strings in which "gary" is not a command: nftables names, certificate names and the fish completion script."""


def _strings(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield each string under ``node`` except docstrings, with its line number. ``X`` replaces each f-string field."""
    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(str(part.value) if isinstance(part, ast.Constant) else "X" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


@cache
def _sources() -> list[tuple[Path, ast.AST]]:
    files = (file for package in ("gary", "simulations") for file in sorted((REPOSITORY / package).rglob("*.py")))
    return [(file, ast.parse(file.read_text())) for file in files]


@cache
def _messages() -> list[tuple[str, str]]:
    return [
        (f"{file.relative_to(REPOSITORY)}:{line}", text)
        for file, tree in _sources()
        for line, text in _strings(tree)
        if " " in text and not any(other in text for other in NOT_COMMANDS)
    ]


@cache
def _flags_by_command() -> dict[str, set[str]]:
    def walk(name: str, command: Any) -> Iterator[tuple[str, set[str]]]:
        yield (
            name,
            {
                "--help",
                *(flag for parameter in command.params for flag in (*parameter.opts, *parameter.secondary_opts)),
            },
        )
        for inner, subcommand in getattr(command, "commands", {}).items():
            yield from walk(f"{name} {inner}".strip(), subcommand)

    found = dict(walk("", get_command(app)))
    for name in simulator.COMMANDS:
        key = "simulate" if name == simulator.DEFAULT else f"simulate {name}"
        found[key] = set(FLAG.findall(simulator.parser("gary simulate", name).format_usage())) | {"--help"}
    return found


def _is_valid_command(line: str) -> bool:
    known, words = _flags_by_command(), line.split()
    name = next((name for name in (" ".join(words[:2]), words[0]) if name in known), "")
    has_only_subcommands = name != "simulate" and any(other.startswith(f"{name} ") for other in known)
    if (not name and words[0][0] != "-") or (has_only_subcommands and words[1:] and words[1].isalpha()):
        return False
    flags = FLAG.findall(line.partition(" -- ")[0])
    single = {each for flag in flags for each in ([flag] if flag[1] == "-" else (f"-{one}" for one in flag[1:]))}
    return single <= known[name] | known[""]


@pytest.mark.parametrize(
    "line", ["revert APP", "deploy --force", "secret delete", "simulate replay --nodes 3", "exec -iz a/b -- sh"]
)
def test_a_command_that_does_not_exist_is_detected(line: str) -> None:
    assert not _is_valid_command(line)


@pytest.mark.long
def test_every_command_that_a_message_quotes_is_valid() -> None:
    quoted = [(place, line) for place, text in _messages() for line in COMMAND.findall(text)]
    assert len(quoted) > 200
    assert [(place, line) for place, line in quoted if not _is_valid_command(line)] == []


def _parses(line: str) -> bool:
    """Whether the CLI accepts the words of ``line``, whatever their values."""
    command, words = get_command(app), line.split()
    while words and words[0] in getattr(command, "commands", ()):
        command = command.commands[words.pop(0)]
    try:
        command.make_context("gary", words)
    except UsageError as error:
        return type(error) is BadParameter or hasattr(command, "commands")  # A group alone prints its help.
    return True


@pytest.mark.long
def test_every_command_that_a_message_says_to_run_has_its_arguments() -> None:
    lines = [(place, line) for place, text in _messages() for line in COMMAND_TO_RUN.findall(text)]
    assert len(lines) > 50
    assert [(place, line) for place, line in lines if "--help" not in line and not _parses(line)] == []


@pytest.mark.long
def test_no_command_for_another_host_is_written_so_that_it_gets_the_options_for_this_one() -> None:
    """The exempt modules suggest ``mount`` and ``docker``."""
    exempt = ("gary/volumes/replication/store_disks.py", "gary/core/deployments/containers/second_instances.py")
    assert [place for place, text in _messages() if ELSEWHERE.search(text) and not place.startswith(exempt)] == []


@pytest.mark.long
def test_every_flag_that_a_message_names_exists() -> None:
    known = set().union(*_flags_by_command().values())
    other_programs = (
        "gary/volumes/rsync.py",
        "gary/network/firewall/engine_rules.py",
        "gary/transfer/replication/snapshot_streams.py",
    )
    other_programs += ("gary/cli/deploy/unsaved_data.py", "gary/spec/dump_recipes.py", "gary/backups/recipes.py")
    named = [
        (place, flag)
        for place, text in _messages()
        for flag in FLAG.findall(OTHER_PROGRAM_COMMAND.sub("", text))
        if flag.startswith("--") and place.startswith("gary/") and not place.startswith(other_programs)
    ]
    assert [(place, flag) for place, flag in named if flag not in known] == []


def _parts(node: ast.AST) -> list[str | None]:
    """Split an expression that builds a string into its fixed texts, with None for each value."""
    match node:
        case ast.Constant(str(text)):
            return [part for piece in FIELD.split(text) for part in (None, piece)][1:]
        case ast.JoinedStr(values):
            return [part for value in values for part in _parts(value)]
        case ast.BinOp(left, ast.Add(), right):
            return [*_parts(left), *_parts(right)]
    return [None]


def _unquoted_commands(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield each suggested command under ``node`` that gets a value in another way than from ``shell_command``."""
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Expr(ast.Constant()):
            return
        case ast.Call(ast.Name("shell_command"), [ast.Constant(), *values]):
            children = list(values)
        case ast.Constant() | ast.JoinedStr() | ast.BinOp():
            text = "".join("\0" if part is None else part for part in _parts(node))
            if found := VALUE_IN_COMMAND.search(text):
                yield node.lineno, found[0].replace("\0", "{}")
                return
    for child in children:
        yield from _unquoted_commands(child)


@pytest.mark.parametrize(
    "source",
    [
        'f"see: gary status {app}"',
        "f\"run 'gary logs --previous shop/{service}'\"",
        '"gary remove " + app',
        '"run: chmod 600 {}".format(path)',
        '"try: docker pull %s" % image',
        'f"use --name {name}"',
        'shell_command(f"gary status {app}")',
    ],
)
def test_an_unquoted_value_in_a_hint_is_detected(source: str) -> None:
    assert list(_unquoted_commands(ast.parse(f"hint = {source}")))


@pytest.mark.long
def test_values_enter_suggested_commands_only_through_shell_command() -> None:
    unquoted = [
        f"{file.relative_to(REPOSITORY)}:{line}: {command}"
        for file, tree in _sources()
        for line, command in _unquoted_commands(tree)
        if not any(other in command for other in NOT_COMMANDS)
    ]
    assert unquoted == []


def _hint_without_agent(socket: Path) -> str:
    with pytest.raises(AgentUnreachable) as raised:
        Client(socket, socket.with_name("key")).call(ops.NODES)
    return raised.value.hint


def test_the_hint_to_start_an_agent_quotes_the_state_directory_and_omits_it_for_other_sockets(tmp_path: Path) -> None:
    arguments = shlex.split(_hint_without_agent(tmp_path / "a b;c" / "agent.sock"))
    assert arguments[arguments.index("--state-dir") + 1] == str(tmp_path / "a b;c")
    assert "--state-dir" not in _hint_without_agent(tmp_path / "other.sock")


@pytest.mark.parametrize(
    ("service", "rest", "hint"),
    [
        ("ports: [{target: 1, published: 1, mode: ingress, host_ip: 127.0.0.1}]", "", "open on all addresses"),
        ("ports: ['127.0.0.1:1:1'], network_mode: host", "", "the port is open"),
        ("use_api_socket: true", "", "root access"),
        ("command: a, cap_drop: [ALL], x-gary: {runtime: any}", "", "x-gary.runtime: docker"),
        ("", "{com.docker.network.bridge.enable_icc: 'false'}", "separate networks"),
        ("", "{com.docker.network.bridge.enable_ip_masquerade: 'false'}", "internal: true"),
        ("", "{com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}", "each published port"),
    ],
)
def test_a_hint_keeps_a_restriction_or_warns_that_it_is_lost(service: str, rest: str, hint: str) -> None:
    networks = f"networks: {{default: {{driver_opts: {rest}}}}}" if rest else ""
    (error,) = errors_of(f"services: {{a: {{image: x, {service}}}}}\n{networks}")
    assert hint in error.hint
