"""Check the documentation against the code: links resolve, commands and examples parse, and tables are up to date."""

from __future__ import annotations

import ast
import contextlib
import json
import re
import shlex
import subprocess
import sys
import textwrap
import threading
import tomllib
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import IO, Any
from urllib.parse import parse_qs, urlsplit

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from gary.cli.access.key_file import VARIABLE as KEY_VARIABLE
from gary.cli.app import app
from gary.cli.connection.client import UnixConnection
from gary.cli.demo.cluster import DemoCluster, free_ports
from gary.cli.demo.engines import ProcessEngine
from gary.compose import load
from gary.config import resolve
from gary.core.access.trust import join_request
from gary.core.backups.catalog import MANIFEST_FORMAT
from gary.core.deployments.scheduling.failover_delay import failover_delay_s
from gary.core.nodes.node_profile import PROTOCOL
from gary.model import formats
from gary.protocol import operations as ops
from gary.runtime import process_records
from gossip import VERSIONS
from gossip.connections import framing
from simulations import result, trace
from tests.docs_blocks import block
from tests.docs_reference import BLOCKS, DOCS, REFERENCE, written
from tests.docs_tour import PAGE, README, SETTINGS, glimpse, settings
from tests.routes import ROUTES

REPOSITORY = Path(__file__).parents[1]
PROGRAM_TIMEOUT_S = 30.0
TRANSPORT = REPOSITORY / "docs" / "extending" / "transport.md"
PAGES = (
    README,
    REPOSITORY / "simulations" / "README.md",
    *sorted(path for path in (REPOSITORY / "docs").rglob("*.md") if ".pytest_cache" not in path.parts),
)
LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TYPED = re.compile(r"^(?:node-\d)?[$#] (.*)$", re.MULTILINE)

page = pytest.mark.parametrize("path", PAGES, ids=lambda path: str(path.relative_to(REPOSITORY)))


def _prose(text: str) -> str:
    return FENCE.sub("", text)


def _anchors(text: str) -> set[str]:
    headings = re.findall(r"^#+ (.*)$", _prose(text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _commands(text: str) -> Iterator[str]:
    """Yield every ``gary`` command line in a page, from console blocks and from inline code."""
    for language, content in FENCE.findall(text):
        if language == "console":
            yield from (line for line in TYPED.findall(content) if line.startswith("gary "))
    for code in re.findall(r"`(gary [^`]+)`", _prose(text)):
        if not re.search(r"[…\[|]|COMMAND", code):
            # Inline code that only names a command may omit its required arguments.
            yield code if code.count(" ") > 1 else f"{code} --help"


@pytest.mark.parametrize(
    "path", [*PAGES, REPOSITORY / "CHANGELOG.md"], ids=lambda path: str(path.relative_to(REPOSITORY))
)
def test_every_link_of_a_page_resolves(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    broken = []
    for link in LINK.findall(_prose(text)):
        if urlsplit(link).scheme:
            continue
        name, _, anchor = link.partition("#")
        target = (path.parent / name).resolve() if name else path
        if not target.exists() or (anchor and anchor not in _anchors(target.read_text(encoding="utf-8"))):
            broken.append(link)
    assert not broken


def test_documented_format_versions_match_the_code() -> None:
    text = (REPOSITORY / "docs" / "internals" / "formats.md").read_text(encoding="utf-8")
    documented = dict(re.findall(r"^\| [^|]+ \| `([^`]+)`[^|]* \| (\d+) \|", text, re.MULTILINE))
    assert {module: int(version) for module, version in documented.items()} == {
        "gary/core/deployments/documents/document.py": formats.READS,
        "gary/spec/codec.py": formats.READS,
        "gary/storage/": formats.READS,
        "gary/runtime/process_records.py": process_records.FORMAT,
        "gary/core/nodes/node_profile.py": PROTOCOL,
        "gossip/membership/messages.py": VERSIONS.highest,
        "gossip/connections/framing.py": framing.VERSION,
        "gary/core/access/trust/join_request.py": join_request.VERSION,
        "gary/protocol/operations.py": max(int(route.path[2]) for route in ROUTES),
        "gary/core/backups/catalog.py": MANIFEST_FORMAT,
        "simulations/trace.py": trace.FORMAT,
        "simulations/result.py": result.FORMAT,
    }
    assert f"\n| {formats.READS} | 0." in text


def test_every_page_can_be_reached_from_the_readme() -> None:
    reached, todo = {README}, [README]
    while todo:
        path = todo.pop()
        for link in LINK.findall(_prose(path.read_text(encoding="utf-8"))):
            target = (path.parent / link.partition("#")[0]).resolve()
            if target in PAGES and target not in reached:
                reached.add(target)
                todo.append(target)
    assert reached == set(PAGES)


@cache
def _root_command() -> Any:
    return get_command(app)


@page
def test_every_command_that_a_page_shows_parses(path: Path) -> None:
    root = _root_command()
    wrong = []
    for line in dict.fromkeys(_commands(path.read_text(encoding="utf-8"))):
        words = list(takewhile(lambda word: word not in (">", "|"), shlex.split(line, comments=True)[1:]))
        try:
            context = root.make_context("gary", list(words), resilient_parsing=False)
            rest = [*context._protected_args, *context.args]
            if rest:
                name, command, arguments = root.resolve_command(context, rest)
                command.make_context(name, arguments, parent=context)
        except Exception as error:  # noqa: BLE001 - Typer has its own exception types; --help and --version raise Exit
            if type(error).__name__ != "Exit":
                wrong.append(f"{line}: {error!r}")
    assert not wrong


@page
def test_every_test_and_file_that_a_page_names_exists(path: Path) -> None:
    code = re.findall(r"`([^`\n]+)`", _prose(path.read_text(encoding="utf-8")))
    named = {word for word in code if re.fullmatch(r"test_[a-z0-9_]+", word)}
    assert named <= _all_tests() | _test_modules()
    files = {word for word in code if re.fullmatch(r"(?:gary|gossip|crdt|simulations|tests|docs)/[\w/.]+", word)}
    assert not [name for name in sorted(files) if not (REPOSITORY / name).exists()]


@cache
def _test_modules() -> set[str]:
    return {file.stem for file in (REPOSITORY / "tests").rglob("*.py")}


@cache
def _all_tests() -> set[str]:
    files = [*(REPOSITORY / "tests").rglob("test_*.py"), *REPOSITORY.glob("g*/**/testing.py")]
    return {name for file in files for name in re.findall(r"def (test_[a-z0-9_]+)", file.read_text(encoding="utf-8"))}


@page
def test_every_example_of_a_page_parses(path: Path, tmp_path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    for language, content in FENCE.findall(text):
        match language:
            case "python":
                ast.parse(textwrap.dedent(content))
            case "json":
                json.loads(content)
            case "toml":
                tomllib.loads(content)
    for kind, content in re.findall(r"<!-- checked: ([\w.]+) -->\n```\w+\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        example = tmp_path / "example"
        example.write_text(content, encoding="utf-8")
        if kind == "compose":
            load(example, {})
        else:
            resolve({"config": str(example)}, {})


def test_the_page_on_transports_shows_the_tests_of_the_example_word_for_word() -> None:
    tests = (TRANSPORT.parent / "grpc" / "test_gary_grpc.py").read_text(encoding="utf-8")
    assert f"```python\n{tests}```" in TRANSPORT.read_text(encoding="utf-8")


# Generating this page runs a simulation, so its test is marked as long.
_SIMULATION_PAGE = "reference/scenarios.md"


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.long if name == _SIMULATION_PAGE else ()) for name in sorted(BLOCKS)]
)
def test_generated_references_are_current(name: str) -> None:
    assert (DOCS / name).read_text(encoding="utf-8") == written(name), "python -m tests.docs_reference"


def test_requests_shown_for_curl_have_a_route_and_its_arguments() -> None:
    shown = re.findall(r"^\$ (curl .*)$", (REFERENCE / "api.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert shown
    for line in shown:
        words = shlex.split(line)
        url = urlsplit(words[-1])
        method = words[words.index("-X") + 1] if "-X" in words else "GET"
        if url.path == "/metrics":
            continue
        patterns = {route: re.sub(r"\{\w+\}", "[^/]+", route.path) for route in ROUTES if route.method == method}
        (route,) = [route for route, pattern in patterns.items() if re.fullmatch(pattern, url.path)]
        body = json.loads(words[words.index("-d") + 1]) if "-d" in words else {}
        for fields, given in (
            (route.fields_in("query"), {k: v[0] for k, v in parse_qs(url.query).items()}),
            (route.fields_in("body"), body),
        ):
            readers = {field.name: field.read for field in fields}
            for name, value in given.items():
                readers[name](value)


def test_the_failover_delays_in_the_internals_match_the_code() -> None:
    text = (REPOSITORY / "docs" / "internals" / "membership.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| (\d) of (\d) peers \| (\d+) % \| ([\d.]+) s \|$", text, re.MULTILINE)
    assert len(rows) == 4
    for vanished, others, share, patience in rows:
        assert int(share) == 100 * int(vanished) // int(others)
        assert f"{failover_delay_s(int(vanished), int(others)):.1f}" == patience


def _metrics_in_the_reference() -> set[str]:
    text = (REFERENCE / "metrics.md").read_text(encoding="utf-8")
    return set(re.findall(r"`(gary_[a-z0-9_]+)`", text))


@pytest.mark.long
def test_metrics_in_the_reference_are_counted_somewhere() -> None:
    sources = {
        "gossip": ("gossip/**/*.py",),
        "transport": ("gossip/nng.py", "gossip/traffic.py"),
        "agent": ("gary/core/**/*.py", "gary/daemon/daemon.py"),
        "node": ("gary/core/metrics.py", "gary/core/commands/problem_json.py"),
        "application": ("gary/core/commands/status/application_metrics.py",),
        "content": ("gary/transfer/**/*.py", "gary/daemon/**/*.py"),
        "past": ("gary/daemon/past/*.py",),
        "loop": ("gary/daemon/loop_stalls.py",),
        "names": ("gary/network/dns/server.py",),
        "sockets": ("gary/network/cluster_socket/http_server.py",),
        "api": ("gary/api/server.py", "gary/api/connections.py"),
    }
    missing = []
    for metric in sorted(_metrics_in_the_reference()):
        _, subsystem, name = metric.removesuffix("_total").split("_", 2)
        files = [file for pattern in sources[subsystem] for file in REPOSITORY.glob(pattern)]
        text = "".join(file.read_text(encoding="utf-8") for file in files)
        if f'"{name}"' not in text:
            missing.append(metric)
    assert not missing


@pytest.mark.long
def test_an_agent_reports_only_metrics_that_the_reference_has(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text("name: shop\nservices: {worker: {x-gary: {runtime: process}, command: sleep 1000}}\n")
    with contextlib.closing(DemoCluster(ProcessEngine(), 3)) as cluster:
        cluster.wait_until_up()
        first, *others = cluster.agents
        token = first.client.call(ops.INVITE, uses=len(others))["token"]
        for agent in others:
            agent.client.call(ops.JOIN, token=token)
        socket = first.state_dir / "agent.sock"
        for command in (f"deploy {file}", "scale shop worker=3", "status shop", "logs shop", "remove shop"):
            words = ["--socket", str(socket), *command.split()]
            done = CliRunner().invoke(app, words, env={KEY_VARIABLE: str(first.key_file)})
            assert done.exit_code == 0, done.output
        with contextlib.closing(UnixConnection(socket, PROGRAM_TIMEOUT_S)) as connection:
            connection.request("GET", "/metrics", headers={"Host": "gary"})
            reported = set(re.findall(r"^(gary_\w+) ", connection.getresponse().read().decode(), re.MULTILINE))
    assert "gary_node_alive_members" in reported
    by_route_or_cause = re.compile(r"gary_(api_(requests|errors)|gossip_drop)_\w+_total")
    assert not [name for name in reported - _metrics_in_the_reference() if not by_route_or_cause.fullmatch(name)]


def test_the_tour_shows_its_settings_and_the_readme_some_of_its_scenes() -> None:
    text = PAGE.read_text(encoding="utf-8")
    assert block(text, SETTINGS.name) == settings(), "python -m tests.docs_tour"
    assert block(README.read_text(encoding="utf-8"), "tour") == glimpse(text)


@pytest.mark.long
def test_the_gossip_example_detects_that_another_member_joins_and_dies(tmp_path: Path) -> None:
    page_text = (REPOSITORY / "docs" / "extending" / "gossip.md").read_text(encoding="utf-8")
    [program] = re.findall(r"<!-- file: members.py -->\n```python\n(.*?)^```$", page_text, re.MULTILINE | re.DOTALL)
    (tmp_path / "members.py").write_text(program, encoding="utf-8")
    first_address, second_address = (f"127.0.0.1:{port}" for port in free_ports(2))
    command = [sys.executable, str(tmp_path / "members.py")]
    with _running([*command, first_address]) as (first, _):
        assert first.readline() == f"{first_address} listens\n"
        with _running([*command, second_address, first_address]) as (second, process):
            assert [second.readline() for _ in range(2)] == [f"{second_address} listens\n", f"{first_address} alive\n"]
            assert first.readline() == f"{second_address} alive\n"
            process.kill()
        assert [first.readline() for _ in range(2)] == [f"{second_address} suspect\n", f"{second_address} dead\n"]


@contextlib.contextmanager
def _running(command: list[str]) -> Iterator[tuple[IO[str], subprocess.Popen[str]]]:
    """Run ``command``, and yield its stdout and its process. The process is killed after a timeout, so reads cannot
    hang.
    """
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        deadline = threading.Timer(PROGRAM_TIMEOUT_S, process.kill)
        deadline.start()
        try:
            assert process.stdout is not None
            yield process.stdout, process
        finally:
            deadline.cancel()
            process.kill()


def test_every_code_block_is_closed() -> None:
    fences = {page: re.findall(r"^ *```(\w*)", page.read_text(), re.MULTILINE) for page in PAGES}
    assert [page for page, found in fences.items() if len(found) % 2 or any(found[1::2])] == []
