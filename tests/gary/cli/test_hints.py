"""Checks that the commands and flags in Gary's messages exist, and that hints warn before they drop a restriction."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from gary.cli.app import app
from gary.cli.client import Client
from gary.cli.exit_codes import AgentUnreachable
from simulations import commands as simulator
from tests.gary.compose.test_errors import errors_of

REPOSITORY = Path(__file__).parents[3]
COMMAND = re.compile(r"(?<![\w./-])gary ((?:--socket \S+ )?[a-z-][^'`;,:()|\n]*)")
FLAG = re.compile(r"(?<![\w-])--?[a-z][a-z-]*")
OTHER_PROGRAM_COMMAND = re.compile(
    r"\b(?:docker|usermod|chmod|RUN|nft|iptables|conntrack|ufw|firewall-cmd|journalctl|python) [^';\n]*"
)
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
def _messages() -> list[tuple[str, str]]:
    return [
        (f"{file.relative_to(REPOSITORY)}:{line}", text)
        for package in ("gary", "simulations")
        for file in sorted((REPOSITORY / package).rglob("*.py"))
        for line, text in _strings(ast.parse(file.read_text()))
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
    return set(FLAG.findall(line)) <= known[name] | known[""]


@pytest.mark.parametrize("line", ["rollback APP", "deploy --force", "secret delete", "simulate replay --nodes 3"])
def test_a_command_that_does_not_exist_is_detected(line: str) -> None:
    assert not _is_valid_command(line)


def test_every_command_that_a_message_quotes_is_valid() -> None:
    quoted = [(place, line) for place, text in _messages() for line in COMMAND.findall(text)]
    assert len(quoted) > 200
    assert [(place, line) for place, line in quoted if not _is_valid_command(line)] == []


def test_every_flag_that_a_message_names_exists() -> None:
    known = set().union(*_flags_by_command().values())
    named = [
        (place, flag)
        for place, text in _messages()
        for flag in FLAG.findall(OTHER_PROGRAM_COMMAND.sub("", text))
        if flag.startswith("--") and place.startswith("gary/")
    ]
    assert [(place, flag) for place, flag in named if flag not in known] == []


def _hint_without_agent(socket: Path) -> str:
    with pytest.raises(AgentUnreachable) as raised:
        Client(socket, socket.with_name("key")).call("nodes")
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
