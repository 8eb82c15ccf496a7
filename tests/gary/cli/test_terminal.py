"""Tests that all output passes through ``gary.cli.terminal``, and of what that module does with it."""

from __future__ import annotations

import ast
import io
import json
import logging
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.text import Text

from gary.cli import terminal
from gary.cli.output.escaping_console import EscapingConsole
from gary.cli.output.styles import Paragraph
from gary.cli.output.tables import TextTable
from gary.cli.output.wrapping import wrapped
from gary.daemon.log_format import JsonFormatter, TextFormatter, print_startup_error
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, REMOVED, gary

REPOSITORY = Path(__file__).parents[3]
HOSTILE = "é\x1b[2J\x9b\x7f\u202e\udcff\nforged[/x]"
ESCAPED = r"é\x1b[2J\x9b\x7f\u202e\udcff\nforged[/x]"

WRITERS = {
    *("print", "input", "pprint", "getpass", "print_exc", "print_exception", "sys.stdout", "sys.stderr"),
    *("sys.__stdout__", "sys.__stderr__", "Console", "EscapingConsole", "get_console", "from_markup", "from_ansi"),
    "sys.excepthook",
    *(f"typer.{name}" for name in ("echo", "secho", "echo_via_pager", "prompt", "confirm", "progressbar")),
}
NEED_CONSOLE = {"Live", "Progress"}
"""Rich's displays, which create their own console unless they are given one."""
MAY_WRITE = {
    "gary/cli/terminal.py": "the output of the CLI and the simulator",
    "gary/daemon/log_format.py": "the agent's log",
    "gary/cli/images/building.py": "hands the terminal to docker buildx",
    "gary/cli/setup/port_probe.py": "a pipe to gary setup",
    "gary/compose/__main__.py": "prints a page of the documentation",
    "gary/daemon/access/certificates.py": "a pipe to the agent",
    "gary/daemon/notifications/sender_process.py": "a pipe to the agent",
    "gary/network/cluster_socket/process.py": "a traceback for the agent's log",
    "gary/transfer/worker.py": "a pipe to the agent",
    "gary/uploads/write_secrets_and_files.py": "prints to a file",
}


def writes(source: str) -> Iterator[str]:
    """Yield each expression in ``source`` that can write to the terminal without escaping."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(ast.Name(name)) if name in NEED_CONSOLE and not _has_console(node):
                yield name
            case ast.Call(ast.Name(name) | ast.Attribute(attr=name)) if name in WRITERS:
                if isinstance(node.func, ast.Name) or not _is_harmless_method(node.func):
                    yield name
            case ast.Attribute(ast.Name(module), name) if f"{module}.{name}" in WRITERS:
                yield f"{module}.{name}"
            case ast.ImportFrom(module, names):
                yield from WRITERS.intersection(f"{module}.{alias.name}" for alias in names)


def _is_harmless_method(method: ast.expr) -> bool:
    return ast.unparse(method).endswith(("console.print", ".input"))


def _has_console(call: ast.Call) -> bool:
    return any(keyword.arg == "console" for keyword in call.keywords)


@pytest.mark.parametrize(
    "source",
    [
        "print(a)",
        "sys.stderr.write(a)",
        "from sys import stdout",
        "typer.echo(a)",
        "rich.print(a)",
        "Console()",
        "Live(a)",
    ],
)
def test_a_write_that_bypasses_the_terminal_module_is_detected(source: str) -> None:
    assert list(writes(source))


@pytest.mark.long
def test_only_the_terminal_module_and_the_log_write_to_the_terminal() -> None:
    files = (file for package in ("gary", "simulations") for file in (REPOSITORY / package).rglob("*.py"))
    assert {str(file.relative_to(REPOSITORY)) for file in files if any(writes(file.read_text()))} == set(MAY_WRITE)


def test_a_line_stays_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    terminal.print_stdout(HOSTILE)
    terminal.print_stderr(HOSTILE, "second")
    terminal.show(HOSTILE, Text(HOSTILE))
    assert capsys.readouterr() == (f"{ESCAPED}\n" * 3, f"{ESCAPED}\nsecond\n")


def test_a_log_keeps_each_step_and_a_terminal_erases_it(monkeypatch, capsys) -> None:
    monkeypatch.setenv("TERM", "xterm")
    with terminal.progress_steps() as report:
        report(HOSTILE)
    assert capsys.readouterr().err == f"{ESCAPED}\n"
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with terminal.progress_steps() as report:
        report(HOSTILE)
    shown = capsys.readouterr().err
    assert (ESCAPED in shown, shown.endswith("\x1b[1A\x1b[2K")) == (True, True)


def test_a_table_is_aligned_after_escaping(capsys: pytest.CaptureFixture[str]) -> None:
    table = TextTable("A", "B")
    table.add(Text(HOSTILE), "x")
    table.add(["one", "two"], "y")
    terminal.show(table)
    rows = [f"{ESCAPED}   x", f"{'one':<{len(ESCAPED)}}   y", "two"]
    assert capsys.readouterr().out.splitlines()[2:] == rows


def test_a_heading_is_escaped_like_a_cell(capsys: pytest.CaptureFixture[str]) -> None:
    table = TextTable(HOSTILE, "B")
    table.add("one", "x")
    terminal.show(table)
    heading, _, row = capsys.readouterr().out.splitlines()
    assert (heading, row) == (f"{ESCAPED}   B", f"{'one':<{len(ESCAPED)}}   x")


@pytest.mark.parametrize("write", [terminal.print_stdout, lambda line: terminal.show(Paragraph(line))])
def test_wrapping_keeps_a_suggested_command_on_one_line(monkeypatch, capsys, write) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "16")
    with terminal.suggesting("gary --socket s"):
        write("run 'gary status shop' there, or try: gary ps")
    lines = capsys.readouterr().out.splitlines()
    assert lines == ["run", "    'gary status shop'", "    there, or", "    try:", "    gary --socket s ps"]


@given(
    st.lists(st.sampled_from(["x-gary", "https://a.example.com/b-c", "Gary's", "it", "context:"])), st.integers(8, 40)
)
def test_wrapping_breaks_no_word_and_loses_none(words: list[str], width: int) -> None:
    lines = wrapped(" ".join(words), width)
    assert " ".join(lines).split() == words
    assert all(len(line) <= width or len(line.split()) == 1 for line in lines)


def test_a_table_wraps_between_words_while_its_longest_word_fits() -> None:
    table = TextTable("A", "B", prose=("A", "B"))
    table.add(f"see {(url := 'https://shop.example.com/a/long/path')} now", "some other words " * 3)
    EscapingConsole(screen := io.StringIO(), terminal.displayed, width=60).print(table)
    assert url in screen.getvalue()


def test_escaped_text_keeps_its_colours() -> None:
    screen = io.StringIO()
    console = EscapingConsole(screen, terminal.displayed, force_terminal=True, color_system="standard", no_color=False)
    console.print(Text.assemble("\x1b", ("\x9b", "red"), "c"))
    assert screen.getvalue() == "\\x1b\x1b[31m\\x9b\x1b[0mc\n"


@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
def test_json_is_printable_and_lossless_in_any_locale(encoding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    content, value = io.BytesIO(), {HOSTILE: [HOSTILE, "\U000e0041\u2028"]}
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(content, encoding))
    terminal.print_json(value)
    line = content.getvalue().decode(encoding).removesuffix("\n")
    assert (line.isprintable(), json.loads(line)) == (True, value)


def test_only_a_containers_own_output_passes_through(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers["logs"] = [{"slot": HOSTILE, "line": "\x1b[31mred\x1b[0m\t\x07"}]
    assert gary(agent, "logs", "shop").stdout == f"{ESCAPED} | \x1b[31mred\x1b[0m\t\x07\n"


def test_a_network_name_is_normalized_as_in_a_compose_file_or_refused(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    commands.answers = {"deploy": DEPLOYED, "remove": REMOVED}
    assert gary(agent, "network", "create", "My.Net").stdout == "created network my-net\n"
    assert [arguments["spec"]["name"] for op, arguments in commands.given if op == "deploy"] == ["my-net"]
    assert gary(agent, "network", "rm", "My.Net").stdout == "removed network my-net\n"
    assert gary(agent, "network", "create", "a b").exit_code == 2


@pytest.mark.parametrize("command", ["status", "key", "expel -y", "invite --revoke", "volumes --remove"])
def test_a_name_that_is_not_utf8_is_refused(agent: AgentDouble, commands: PreparedCommands, command: str) -> None:
    result = gary(agent, *command.split(), "a\udcff")
    assert (result.exit_code, "expected UTF-8" in result.stderr, commands.asked) == (2, True, [])


def test_the_agents_log_escapes_exceptions_and_startup_errors(capsys: pytest.CaptureFixture[str]) -> None:
    record = logging.makeLogRecord({"levelname": "ERROR", "exc_info": (ValueError, ValueError(HOSTILE), None)})
    _, *traceback = TextFormatter().format(record).split("\n")
    assert traceback == [f"  {line}" for line in f"ValueError: {ESCAPED}".split("\\n")]
    assert JsonFormatter().format(record).isprintable()
    print_startup_error(HOSTILE)
    assert capsys.readouterr().err == f"error: {ESCAPED}\n"
