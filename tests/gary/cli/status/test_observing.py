"""The times of ``gary logs``, the output of ``gary stats``, and global slots shown by node name."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from decimal import Decimal

import pytest
from rich.console import Console

from gary.cli.exit_codes import BadInput
from gary.cli.output.slot_labels import SlotLabels
from gary.cli.status.stats_output import stats_page
from gary.cli.times import parse_time_s
from gary.model.errors import CommandError, ErrorCode
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.nodes.samples import an_event
from tests.gary.cli.support import WHOLE, a_slot, a_status, gary

A, B = "a" * 32, "b" * 32
NODES = {"nodes": [{"node": A, "name": "zeta", "status": "alive"}, {"node": B, "name": "alpha", "status": "alive"}]}
NOON_S = 1_772_366_400
LINE = {"slot": "web/1", "node_name": "zeta", "stream": "stdout", "line": "hello"}
FIGURES = {"cpu_percent": 12.5, "memory_bytes": 64 << 20, "unavailable": None}
DOWN = dict.fromkeys(("cpu_percent", "memory_bytes")) | {
    "node": B,
    "node_name": "alpha",
    "unavailable": "the node is down",
}
USAGE = {
    "replicas": [
        {"slot": "db/1", "service": "db", "memory_limit_bytes": None, "pids": None} | DOWN,
        {"slot": "web/1", "service": "web", "node": A, "node_name": "zeta", "memory_limit_bytes": 256 << 20, "pids": 3}
        | FIGURES,
    ],
    "hosts": [
        {"cpus": None, "memory_total_bytes": None} | DOWN,
        {"node": A, "node_name": "zeta", "cpus": 4, "memory_total_bytes": 1 << 30} | FIGURES,
    ],
}


@pytest.fixture
def two_hours_east(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patched:
        patched.setenv("TZ", "EAST-2")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("two_hours_east")
@pytest.mark.parametrize(
    ("text", "after_noon_s"),
    [
        ("10m", "-600"),
        ("1h30m", "-5400"),
        ("1.5s", "-1.5"),
        ("1m500ms", "-60.5"),
        ("2d", "-172800"),
        ("-10s", "10"),
        ("1772366401.25", "1.25"),
        ("2026-03-01T12:00:00.000000001Z", "0.000000001"),
        ("2026-03-01T13:00:00+01:00", "0"),
        ("2026-03-01T14:00:05", "5"),
        ("2026-03-01 14:01", "60"),
        ("2026-03-01T15", "3600"),
        ("2026-03-01", "-50400"),
        ("2026-03-01Z", "-43200"),
        ("1960-01-01", f"-{NOON_S}"),
    ],
)
def test_a_time_has_the_formats_of_docker(text: str, after_noon_s: str) -> None:
    assert parse_time_s(text, NOON_S) - NOON_S == Decimal(after_noon_s)


@pytest.mark.parametrize("text", ["", "yesterday", "10 m", "m", "2026-13-01", "2026-03-01T25:00", "1e9", "nan", "-5"])
def test_anything_else_is_not_a_time(text: str) -> None:
    with pytest.raises(BadInput, match="invalid time"):
        parse_time_s(text, NOON_S)


def test_logs_sends_its_times_and_shows_timestamps(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"logs": [LINE | {"timestamp": "2026-03-01T12:00:00.000000000Z"}]}
    result = gary(agent, "logs", "shop", "-t", "-n", "5", "--since", "100.0000019", "--until", "200.0000001")
    assert (result.stdout, result.stderr) == ("web/1 | 2026-03-01T12:00:00.000000000Z hello\n", "")
    ((_, arguments),) = commands.given
    assert [arguments[key] for key in ("since", "until", "tail")] == [100.000001, 200.000001, 5]
    assert gary(agent, "logs", "shop", "--since", "10m", "--until", "1h").exit_code == 2


@pytest.mark.parametrize("flags", [(), ("--json",), ("--previous",)])
def test_logs_fails_if_a_replica_cannot_be_filtered(
    agent: AgentDouble, commands: PreparedCommands, flags: tuple[str, ...]
) -> None:
    commands.answers = {"logs": [{"slot": "web/2", "node_name": "alpha", "unavailable": "it is too old"}, LINE]}
    result = gary(agent, "logs", "shop", "--since", "1h", *flags)
    assert result.exit_code == 1
    assert "alpha: it is too old" in result.stderr
    assert "the logs of web/2 are missing" in result.stderr


def test_logs_sorts_a_window_by_time_and_then_names_the_hosts_that_could_not_answer(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    lines = [
        LINE | {"line": text, "timestamp": f"2026-03-01T12:00:0{text[0]}.000000000Z"} for text in ("2b", "2a", "1")
    ]
    commands.answers = {"logs": [{"node_name": "alpha", "unavailable": "the node is down"}, *lines]}
    result = gary(agent, "logs", "shop", "--since", "1h")
    assert (result.exit_code, result.stdout) == (0, "web/1 | 1\nweb/1 | 2b\nweb/1 | 2a\n")
    assert result.stderr == "warning: the logs on alpha are missing: the node is down\n"


def test_logs_warns_once_about_lines_without_timestamps(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"logs": [LINE, LINE]}
    result = gary(agent, "logs", "shop", "-t")
    assert (result.exit_code, result.stdout) == (0, "web/1 | hello\n" * 2)
    assert result.stderr.count("lines of web/1 have no timestamps") == 1


def test_people_see_node_names_in_global_slots_and_json_keeps_the_ids(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    slots = (a_slot(f"probe/{A}", "healthy"), a_slot(f"probe/{B}", "healthy", "b"))
    commands.answers = {
        "nodes": NODES,
        "status": a_status("whole", *slots),
        "logs": [LINE | {"slot": f"probe/{B}", "line": f"probe/{A}"}, LINE | {"slot": f"probe/{A}"}],
        "events": [an_event(f"waiting for probe/{B}", deployment="shop", slot=f"probe/{A}")],
        "release": CommandError(ErrorCode.CONFLICT, f"cannot release probe/{A}", f"see 'gary logs shop/probe/{A}'"),
    }
    status = gary(agent, "status", "shop", "-v").stdout
    assert [line.split()[0] for line in status.splitlines() if "probe/" in line] == ["probe/alpha", "probe/zeta"]
    assert [op for op, _ in commands.given] == ["status", "nodes"]
    assert gary(agent, "logs", "shop").stdout == f"probe/alpha | probe/{A}\nprobe/zeta  | hello\n"
    assert gary(agent, "events").stdout.endswith("shop/probe/zeta: waiting for probe/alpha\n")
    error = gary(agent, "release", "shop/probe/zeta", "-y").stderr
    assert error == "gary: cannot release probe/zeta\n      see 'gary logs shop/probe/zeta'\n"
    assert gary(agent, "complete", "--", "logs", "shop/probe/z").stdout == "shop/probe/zeta\n"
    assert json.loads(gary(agent, "status", "shop", "--json").stdout)["slots"][0]["slot"] == f"probe/{A}"


@pytest.mark.parametrize(
    ("name", "status", "shown"),
    [("Zeta", "alive", f"p/{A} p/{B}"), ("zeta", "dead", f"p/zeta p/{B}"), ("$(reboot)", "alive", f"p/zeta p/{B}")],
)
def test_a_slot_keeps_its_id_if_the_name_is_unsafe_or_could_mean_another_node(
    name: str, status: str, shown: str
) -> None:
    labels = SlotLabels(lambda: {"nodes": [NODES["nodes"][0], {"node": B, "name": name, "status": status}]})
    assert labels.rename(f"p/{A} p/{B}") == shown


def test_stats_shows_figures_and_says_what_is_missing(agent: AgentDouble, commands: PreparedCommands) -> None:
    listing = {"deployments": [{"name": "shop"}, {"name": "net", "network": {"internal": False}}], "unanswered": ["0"]}
    commands.answers = {"ps": listing, "stats": USAGE, "host_stats": USAGE}
    lines = [" ".join(line.split()) for line in gary(agent, "stats", "--no-stream").stdout.splitlines()]
    assert [line for line in lines if line.strip("─")] == [
        "REPLICA NODE CPU % MEM USAGE / LIMIT MEM % PIDS",
        "shop/db/1 alpha - the node is down - -",
        "shop/web/1 zeta 12.50% 64 MiB / 256 MiB 25.00% 3",
        "HOST CPUS CPU % MEM USAGE / TOTAL MEM %",
        "alpha - - the node is down -",
        "zeta 4 12.50% 64 MiB / 1 GiB 6.25%",
        "1 more deployment not shown: their nodes did not respond in time",
    ]


def test_stats_of_a_service_streams_its_replicas_and_hosts_until_the_application_is_removed(
    agent: AgentDouble, commands: PreparedCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gary.cli.status.stats.INTERVAL_S", 0.0)
    commands.answers = {"status": WHOLE, "stats": [USAGE, USAGE, CommandError(ErrorCode.NOT_FOUND, "removed")]}
    result = gary(agent, "stats", "shop/web", "--json")
    *answers, _ = map(json.loads, result.stdout.splitlines())
    assert [(answer["applications"][0]["replicas"], answer["hosts"]) for answer in answers] == [
        (USAGE["replicas"][1:], USAGE["hosts"][1:])
    ] * 2
    assert result.exit_code == 4
    assert "the services of shop are web" in gary(agent, "stats", "shop/db").stderr


def test_stats_since_shows_each_peak_with_its_time_and_names_the_hosts_that_are_missing(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    cpu, memory = [0.0, None, 100.0, 50.0], [32 << 20, None, 16 << 20, 64 << 20]
    series = {"cpu_percent": cpu, "cpu_percent_max": cpu, "memory_bytes": memory, "memory_limit_bytes": 128 << 20}
    series |= {"node": A, "node_name": "zeta"}
    reply = {
        "since": NOON_S,
        "until": NOON_S + 240,
        "step_s": 60,
        "hosts": [{**series, "disk_percent": [10.0, None, 10.0, 10.0]}],
        "replicas": [{**series, "slot": "web/1", "service": "web"}],
        "missing": [{"node": B, "node_name": "alpha", "unavailable": "the node is down"}],
    }
    listing = {"deployments": [{"name": "shop"}], "unanswered": []}
    commands.answers = {"ps": listing, "status": WHOLE, "past_usage": reply, "past_host_usage": reply}
    at = [time.strftime("%a %H:%M", time.localtime(NOON_S + 60 * minute)) for minute in range(4)]
    for source in ((), ("shop/web",)):
        output = gary(agent, "stats", *source, "--since", "1h").stdout
        *lines, _, missing = [" ".join(line.split()) for line in output.splitlines() if line.strip("─")]
        assert lines == [
            "REPLICA USAGE OVER TIME PEAK PEAK AT",
            f"shop/web/1 CPU ▁·█▅ 100% {at[2]}",
            f"on zeta memory ▅·▃█ 64 MiB (50%) {at[3]}",
            "HOST USAGE OVER TIME PEAK PEAK AT",
            f"zeta CPU ▁·█▅ 100% {at[2]}",
            f"memory ▃·▂▅ 64 MiB (50%) {at[3]}",
            f"disk ▂·▂▂ 10% {at[0]}",
        ]
        assert missing == "the samples of alpha are missing: the node is down"
    commands.answers["past_usage"] = {**reply, "replicas": [], "missing": []}
    assert gary(agent, "stats", "shop", "--until", "1h").stdout.startswith("There are no samples from ")


def test_live_stats_keep_the_busiest_replicas_if_the_terminal_is_too_low() -> None:
    replicas = [{**USAGE["replicas"][1], "slot": f"web/{number}", "cpu_percent": number} for number in range(50)]
    shop, console = {"name": "shop", "replicas": replicas, "unavailable": None}, Console(width=100)
    with console.capture() as page:
        console.print(stats_page({"applications": [shop], "unanswered": [], "withheld": [], **USAGE}, 20))
    assert len(page.get().splitlines()) < 20
    assert [word in page.get() for word in ("web/49", "web/40", "zeta", "41 more replicas")] == [
        True,
        False,
        True,
        True,
    ]
