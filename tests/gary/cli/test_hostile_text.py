"""Run every command with hostile arguments, files and variables, against real agents that return hostile text.

The commands are found by walking the CLI, so new ones are covered. None may raise an exception, print a control
character or a forged line, or suggest a command that a shell would split into other words.

Everything stays in a temporary directory and on loopback: no value is an absolute path or a host name to look up,
``gary agent`` stops before it starts the agent, and ``gary demo`` only gets invalid arguments.
"""

from __future__ import annotations

import contextlib
import gc
import io
import json
import os
import re
import shlex
import signal
import socket
import socketserver
import sys
import tempfile
import threading
import traceback
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest
from typer.main import get_command

from gary.cli.app import app
from gary.model.identity import normalized_name
from simulations import commands as simulator
from simulations import outputs
from tests.gary.real_agents import RealAgent

END = "zq"
"""The last letters of every hostile value, by which it is recognized in a suggested command."""
STARTS = ("", "", "-", "-f", "--", "A", "=", "~", "shop/", "shop/web/", "web=", "[/x]")
CONTROLS = ("\x1b[2J", "\x1b]0;t\x07", "\x9b2J", "\x7f", "\r", "\b", "\t", "\nforged!", "\u2028", "\u202e", "\u2066")
SYMBOLS = ("[/x]", "[red", "{0}", "%s", "'", '"', "\\", "`echo ran`", "$(echo ran)", "*", "#", "é", "X")
NOT_UTF8 = "\udcff"
FROM_PEERS = f"\x1b[2J\x9b\r\nforged!\u202e{NOT_UTF8}[/x]'; {END}"
MARK = "m" * len(json.dumps(FROM_PEERS)[1:-1])
"""A valid name, which ``Peers`` replaces with ``FROM_PEERS`` in the agent's responses."""
MARK_OR_HINT = re.compile(rb"(gary [a-z][^\"':;]*)|" + MARK.encode())
"""A command that the agent suggests is left alone, because the agent has quoted it for the name that it saw."""

OWN_CONTROLS = re.compile(r"\x1b\[(?:[0-9;]*m|\?25[hl]|\?1049[hl]|H|2K|1A)|\r(?!\\n)")
"""Matches Gary's colours and the cursor movements of its live views."""
SUGGESTION = re.compile(r"(^ *|[:;] |')gary (?=--socket |agent --state-dir |simulate .* --seed \d+$)")
DOLLAR_QUOTED = re.compile(r"(?<![^ =])\$'([^']*)'")
ENDLESS = {"--follow", "--watch", "dashboard"}
LAST = ("leave",)
"""Commands after which the agent no longer serves the others."""
VALID = {
    "APP": ("shop", "web"),
    "APP/SERVICE/INDEX": ("shop/web/1",),
    "APP/SERVICE[/INDEX": ("shop/web",),
    "APP[/SERVICE": ("shop/web", "web"),
    "APP[/SERVICE[/INDEX": ("shop", "shop/web"),
    "APP[/SERVICE]…": ("shop/web", "web"),
    "GENERATION": ("1",),
    "SERVICE=N…": ("web=2",),
    "NETWORK": ("Proxy", "my.net"),
    "SECRET": ("password",),
    "DURATION": ("1h",),
    "N": ("1",),
}
"""Valid values by metavar, so that a command gets past its other arguments."""
SERVICE_KEYS = (
    *("command", "user", "working_dir", "hostname", "restart", "stop_signal", "env_file", "extends"),
    *("volumes", "ports", "profiles", "depends_on", "networks", "secrets", "labels", "environment"),
)
SCENARIO = 'for = "1s"\nhosts = [{ count = 1 }]\ndeployments = [{ replicas = 1 }]\n'
SCENARIO_KEYS = (
    *("name", "about", "profile", "hosts.0.zone", "hosts.0.release", "hosts.0.architecture", "hosts.0.labels.a"),
    *("deployments.0.name", "deployments.0.image", "deployments.0.volume", "deployments.0.compose"),
)


def hostile(chance: Random) -> str:
    pieces = chance.sample(SYMBOLS, 2) + chance.sample(CONTROLS, chance.choice((0, 2, 4)))
    pieces += [NOT_UTF8] * (chance.random() < 0.25)
    return f"{chance.choice(STARTS)}{''.join(chance.sample(pieces, len(pieces)))}; {END}"


class Peers(socketserver.ThreadingUnixStreamServer):
    """A proxy for an agent's socket that turns ``MARK`` into hostile text, as if other nodes had not checked it."""

    daemon_threads = True

    def __init__(self, path: Path, agent: Path) -> None:
        super().__init__(str(path), socketserver.BaseRequestHandler)
        self._agent = agent

    def finish_request(self, request: Any, client_address: Any) -> None:
        with socket.socket(socket.AF_UNIX) as agent, contextlib.suppress(ConnectionError, FileNotFoundError):
            agent.connect(str(self._agent))
            responses = threading.Thread(target=self._copy, args=(agent, request, json.dumps(FROM_PEERS)[1:-1]))
            responses.start()
            self._copy(request, agent, MARK)
            responses.join()

    def _copy(self, source: socket.socket, target: socket.socket, replacement: str) -> None:
        with contextlib.suppress(OSError):  # Either side may close first.
            while data := source.recv(1 << 20):
                target.sendall(MARK_OR_HINT.sub(lambda found: found[1] or replacement.encode(), data))
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Stream(io.TextIOWrapper):
    """A standard stream in memory, which may claim to be a terminal."""

    def __init__(self, content: bytes, *, is_terminal: bool, errors: str = "strict") -> None:
        self.content = io.BytesIO(content)
        super().__init__(self.content, "utf-8", errors, newline="\n", write_through=True)
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        return self._is_terminal


@dataclass(frozen=True)
class Case:
    words: Sequence[str]
    value: str
    """The hostile value in ``words``, ``files`` or ``variables``."""
    files: Mapping[str, str]
    variables: Mapping[str, str]
    is_terminal: bool


def run(case: Case) -> tuple[str, str]:
    """Run a command in this process, with Ctrl-C if it never ends by itself. Return its stdout and stderr."""
    out, err = Stream(b"", is_terminal=case.is_terminal), Stream(b"", is_terminal=case.is_terminal)
    for name, text in case.files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(os.fsencode(text))
    answers = Stream(b"y\n" + os.fsencode(case.value), is_terminal=case.is_terminal, errors="surrogateescape")
    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SystemExit):
        for name, stream in (("stdin", answers), ("stdout", out), ("stderr", err)):
            patch.setattr(sys, name, stream)
        for name, value in {"COLUMNS": "80", **case.variables}.items():
            patch.setenv(name, value)
        with _interrupted_after(0.3 if ENDLESS.intersection(case.words) else 20):
            CLI.main(list(case.words), "gary")
    return out.content.getvalue().decode(), err.content.getvalue().decode()


@contextlib.contextmanager
def _interrupted_after(delay_s: float) -> Iterator[None]:
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, delay_s)
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        signal.signal(signal.SIGALRM, before)


def suggestions(output: str) -> Iterator[list[str]]:
    """Yield the words of each suggested command. They may be followed by the rest of the sentence."""
    for line in output.splitlines():
        for found in SUGGESTION.finditer(line):
            rest = DOLLAR_QUOTED.sub(_dollar_unquoted, line[found.end(1) :])
            ends = [end.start() for end in re.finditer(r"'(?![\w\"'/])", rest)] if found[1] == "'" else []
            for end in (*ends, len(rest), *(end.start() for end in re.finditer("[;,] ", rest))):
                with contextlib.suppress(ValueError):  # The quote at this position does not end the command.
                    yield shlex.split(rest[:end])
                    break
            else:
                yield [f"unbalanced quotes before {END}"]


def _dollar_unquoted(match: re.Match[str]) -> str:
    return shlex.quote(os.fsdecode(match[1].encode().decode("unicode_escape").encode("latin-1")))


def faults(case: Case, out: str, err: str, seen: Counter[str]) -> Iterator[str]:
    """Yield what is wrong with a command's output, and count in ``seen`` which checks had something to check."""
    shown = OWN_CONTROLS.sub("", out + err) if case.is_terminal else out + err
    seen["escaped argument"] += "\\x1b]0;t" in shown
    seen["escaped peer"] += "\\x1b[2J\\x9b" in shown
    seen["colour"] += "\x1b[1m" in out
    if raw := {char for char in shown if not char.isprintable()} - {"\n"}:
        yield f"raw control characters {raw}"
    if case.is_terminal:
        return  # Wrapping may start a line anywhere.
    if re.search(r"^\W*forged!", shown, re.MULTILINE):
        yield "a forged line"
    if "--json" in case.words and "simulate" not in case.words and not out.startswith("Usage:"):
        seen["json"] += sum(isinstance(json.loads(line), dict) for line in out.splitlines())
    intended = {normalized_name(value.split("/")[-1]) for value in (case.value, FROM_PEERS)}
    for words in suggestions(err if "--json" in case.words else shown):
        if words[1:2] == ["--socket"] and words[2] != case.words[1]:
            yield f"another socket in {words}"
        for index, word in enumerate(words):
            is_option = word.startswith("-") and "--" not in words[:index] and not re.match(r"--[a-z-]+=", word)
            if word.endswith(END):
                seen["suggested value"] += 1
                if is_option or not any(value in word.lower().replace(".", "-") for value in intended):
                    yield f"a changed word {word!r} in {words}"


def commands(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    for name, inner in getattr(command, "commands", {}).items():
        yield (*path, name), inner
        yield from commands(inner, (*path, name))


class Cases:
    """Creates the cases for one seed. ``closed`` is a loopback address of the test at which nothing listens."""

    def __init__(self, seed: int, socket_path: Path, closed: str) -> None:
        self._chance = Random(seed)
        self._socket = str(socket_path)
        self._closed = closed

    def all(self) -> Iterator[Case]:
        value = hostile(self._chance)
        yield self._case([value], value)
        yield Case(["--socket", self._socket, "status", "shop"], value, {}, {}, is_terminal=True)
        yield from self._compose_files()
        yield from self._variables()
        yield from self._simulations()
        for path, command in sorted(commands(CLI), key=lambda found: found[0][0] in LAST):
            if path != ("simulate",):
                yield from self._of_command(path, command)

    def _case(
        self, words: Sequence[str], value: str, files: Mapping[str, str] = {}, variables: Mapping[str, str] = {}
    ) -> Case:
        return Case(["--socket", self._socket, *words], value, files, variables, self._chance.random() < 0.3)

    def _of_command(self, path: tuple[str, ...], command: Any) -> Iterator[Case]:
        """Yield a case with an extra argument, and one for each parameter: a flag is set, a value is hostile."""
        value = hostile(self._chance)
        yield self._case([*path, f"--{value}", value], value)
        for target in (None, *command.params):
            if path == ("demo",) and not (target and "--runtime" in target.opts):
                continue
            if path == ("remove",) and not (target and target.param_type_name == "argument"):
                continue  # The other commands need the application.
            value, options, arguments, files = hostile(self._chance), [], [], {}
            for parameter in command.params:
                kind = (parameter.metavar or "").removeprefix("[").rstrip("]")
                given = self._value(kind, value if parameter is target else None)
                if kind == "FILE" and given == value:
                    files[value] = self._compose("one", {"command": "false"})
                if parameter.param_type_name == "argument":
                    arguments += [given or value] if given or parameter.required else []
                elif parameter.is_flag:
                    is_set = parameter is target or ("--json" in parameter.opts and self._chance.random() < 0.2)
                    options += [max(parameter.opts, key=len)] * is_set
                elif parameter is target or kind == "SECONDS":
                    options += [f"{parameter.opts[0]}={given}"]
            yield self._case([*path, *options, "--", *arguments], value, files)

    def _value(self, kind: str, value: str | None) -> str | None:
        if "PORT]" in f"{kind}]" and "HOST" in kind:
            return value and f"{self._closed} {value}"
        if kind == "SECONDS":
            return value or "0.1"
        return value or (self._chance.choice(VALID[kind]) if kind in VALID else None)

    def _compose(self, name: str, service: Mapping[str, object], **more: object) -> str:
        services = {"web": {"x-gary": {"runtime": "process"}, "command": "true", "restart": "always", **service}}
        return json.dumps({"name": name, "services": services, **more})

    def _compose_files(self) -> Iterator[Case]:
        for key in SERVICE_KEYS:
            value = hostile(self._chance)
            written = self._chance.choice((value, "${VALUE}", f"${{MISSING:?{value}}}"))
            shapes: list[object] = [written, [written], [f"./{written}:/x:ro"], {written: written}]
            service = {key: self._chance.choice(shapes), **self._chance.choice(({}, {}, {}, {value: 1}))}
            files = {"compose.json": self._compose("two", service), "values.env": f"OTHER='{value}'"}
            words = ["deploy", "compose.json", "--env-file", "values.env", "--dry-run"]
            yield self._case(words, value, files, {"VALUE": value})

    def _variables(self) -> Iterator[Case]:
        files = {"compose.yaml": self._compose("two", {})}
        for name, words in (
            *((name, ["deploy", "--dry-run"]) for name in ("COMPOSE_FILE", "COMPOSE_PROJECT_NAME", "GARY_FILES_MAX")),
            ("GARY_OPERATOR_KEY", ["key"]),
            *((name, ["agent"]) for name in ("GARY_NAME", "GARY_LABELS", "GARY_CONFIG", "GARY_STATE_DIR")),
        ):
            value = hostile(self._chance)
            yield self._case(words, value, files, {name: value})
        value = hostile(self._chance)
        yield Case(["--socket", f"./{value}/agent.sock", "doctor"], value, {}, {}, is_terminal=False)

    def _simulations(self) -> Iterator[Case]:
        """Yield a case for each option of ``gary simulate``. The long experiments refuse every hostile value."""
        small = {"run": ["s.toml"], "sweep": ["s.toml", "--workers=1"], "replay": ["s.toml"]}
        for name in simulator.COMMANDS:
            for action in simulator.parser("gary simulate", name)._actions:
                value = hostile(self._chance)
                if not action.option_strings:
                    yield self._case(["simulate", name, f"./{value}.toml"], value, {f"{value}.toml": SCENARIO})
                elif action.nargs != 0 and action.dest != "scheduler":
                    words = ["simulate", name, *small.get(name, ()), f"{action.option_strings[0]}={value}"]
                    yield self._case(words, value, {"s.toml": SCENARIO})
        for key in SCENARIO_KEYS:
            value = hostile(self._chance)
            yield self._case(["simulate", "s.toml", f"--set={key}={value}"], value)
        yield self._case(["simulate", "sweep", *small["sweep"], f"--vary=name=a,{value}"], value)


CLI = get_command(app)


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Start an agent with a failing application, confine the CLI to a directory, and yield the socket to use."""
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        top = Path(name)
        agent = RealAgent(top / "agent", "--name", MARK, "--label", f"{MARK}={MARK}", "--network-port", "0")
        agent.start()
        stack.callback(agent.lose_host)
        path = top / "a b;'c"
        server = stack.enter_context(Peers(path, agent.client.socket_path))
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        stack.callback(gc.set_threshold, *gc.get_threshold())
        stack.enter_context(contextlib.chdir(top / "agent" / "tmp"))
        unused = str(top / "unused")
        for variable in ("HOME", "PATH", "GARY_STATE_DIR", "GARY_SOCKET"):
            monkeypatch.setenv(variable, unused)
        for variable, value in (
            ("GARY_CONFIG", os.devnull),
            ("GARY_DOCKER_HOST", f"unix://{unused}"),
            ("TERM", "xterm"),
        ):
            monkeypatch.setenv(variable, value)
        monkeypatch.delenv("NO_COLOR", raising=False)
        monkeypatch.setattr(os, "execv", lambda *_: sys.exit(0))
        process = {"x-gary": {"runtime": "process"}, "restart": "always"}
        services = {
            "web": {**process, "command": "sleep 600", "labels": {MARK: MARK}},
            MARK: {**process, "command": ["no-such-program" + "".join(CONTROLS)]},
        }
        files = {"shop.json": json.dumps({"name": "shop", "services": services})}
        for words in (["deploy", "shop.json", "-d"], ["network", "create", MARK], ["secret", "set", MARK]):
            _, err = run(Case(["--socket", str(path), *words], "", files, {}, is_terminal=False))
            assert "gary:" not in err
        yield path


def check(seed: int, proxy: Path) -> None:
    found, seen = [], Counter[str]()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for case in Cases(seed, proxy, f"127.0.0.1:{closed.getsockname()[1]}").all():
            try:
                out, err = run(case)
                found += [f"{fault}\n  {case!a}\n  {out + err!a}" for fault in faults(case, out, err, seen)]
            except Exception:  # noqa: BLE001 - all cases are reported together
                found.append(f"{traceback.format_exc(-3).encode(errors='backslashreplace').decode()}  {case!a}")
    assert not found, "\n\n".join(found)
    assert set(+seen) == {"escaped argument", "escaped peer", "colour", "json", "suggested value"}


@pytest.mark.long
def test_hostile_text_stays_text_in_every_command(proxy: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outputs, "can_draw", lambda: False)  # Each HTML report takes seconds.
    check(0, proxy)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 6))
def test_hostile_text_stays_text_with_more_seeds_and_reports(seed: int, proxy: Path) -> None:
    check(seed, proxy)
