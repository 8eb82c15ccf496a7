"""End-to-end tests of ``gary simulate``: runs, reports, traces and sweeps."""

import io
import json
import re
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path

import pytest
from rich.console import Console

from gary import __version__
from gary.cli.terminal import show
from simulations import outputs, plots
from simulations.commands import COMMANDS, run
from simulations.commands.run_scenario import memory_error
from simulations.estimate import memory_bytes
from simulations.faults.disks import DiskFull
from simulations.faults.hosts import PowerLoss
from simulations.faults.operators import Expel, Remove, Scale
from simulations.report.figures import failures_first, rows
from simulations.report.merged import merged_page
from simulations.report.page import LINES_MAX, page
from simulations.report.text import merged_summary, summary
from simulations.result import Finding, Promise, Recovery, Result, Sample, TimelineEvent, from_json
from simulations.run import Run
from simulations.scenarios.library import Overrides, find
from simulations.scenarios.model import Deployments, Expect, Hosts, HostSelector, PlannedFault, Scenario
from simulations.trace import Checkpoint, TraceError, TraceHeader, decode

pytestmark = pytest.mark.long

PLOT_OPTIONS = (("growth", "--plots"), ("tradeoff", "--plots"), ("lifeguard", "--plots"))
SMALL = ("--nodes", "6", "--deployments", "1", "--for", "20s")
TOML = """\
for = "30s"
[[hosts]]
count = 6
[[faults]]
kind = "power-loss"
at = "10s"
lasts = "10s"
where = { count = 1, holding = "app" }
"""


class TagBalanceChecker(HTMLParser):
    """An HTML parser that asserts that each end tag matches the innermost open tag."""

    VOID = frozenset({"meta", "br", "img", "path", "use", "rect", "line"})

    def __init__(self, text: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.feed(text)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        pass

    def handle_endtag(self, tag: str) -> None:
        if tag not in self.VOID:
            assert self.open.pop() == tag


def run_scenario(scenario: Scenario, until_s: float = float("inf")) -> Run:
    simulation = Run(scenario, "gary simulate x", until_s)
    for _ in simulation.steps():
        pass
    return simulation


def rendered(renderable: object, width: int = 80) -> str:
    console = Console(width=width, record=True, file=io.StringIO())
    console.print(renderable)
    return console.export_text()


def test_a_run_reports_its_faults_and_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    scenario = tmp_path / "mine.toml"
    scenario.write_text(TOML)
    report = tmp_path / "report.html"
    assert run([str(scenario), "--json", "--report", str(report)]) == 0
    result = from_json(capsys.readouterr().out)
    assert (result.scenario, result.nodes, result.deployments) == ("mine", 6, 1)
    assert result.passed
    assert [happening.kind for happening in result.happenings] == ["power-loss"]
    assert result.recoveries
    assert all(recovery.took_s is not None for recovery in result.recoveries)
    assert result.samples[-1].converged == 1.0
    assert {promise.slot for promise in result.promises} == {"web/1", "web/2", "web/3"}
    assert f"gary simulate {scenario} --seed 1" in report.read_text()


def test_slots_count_as_lost_while_all_members_are_down_and_as_wanted_until_removal() -> None:
    loss = PlannedFault(PowerLoss(), HostSelector(holding="app"), at_s=10.0, lasts_s=15.0)
    remove = PlannedFault(Remove("app"), at_s=50.0)
    result = run_scenario(Scenario(for_s=60.0, hosts=(Hosts(count=9),), faults=(loss, remove))).report()
    outage = [sample for sample in result.samples if 11.0 < sample.at_s < 24.0]
    assert {(sample.wanted, sample.lost) for sample in outage} == {(3, 3)}
    assert len(result.recoveries) == 3
    assert min(recovery.took_s or 0.0 for recovery in result.recoveries) > 14.0
    assert result.samples[-1].wanted == 0


def test_an_expelled_node_does_not_count_against_convergence() -> None:
    expel = PlannedFault(Expel(), HostSelector(count=1), at_s=2.0)
    result = run_scenario(Scenario(for_s=10.0, hosts=(Hosts(count=6),), faults=(expel,))).report()
    assert [happening.kind for happening in result.happenings] == ["expel"]
    assert result.samples[-1].converged == 1.0


WITHOUT_PLOTS = """
import contextlib, io, json, sys
sys.modules["matplotlib"] = None
from simulations.commands import run
for arguments in json.loads(sys.argv[1]):
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            code = run(arguments)
        except SystemExit as exit:
            code = exit.code
    print(json.dumps([code, out.getvalue(), err.getvalue()]))
"""


def without_plots(*commands: list[str]) -> list[tuple[int, str, str]]:
    """Run ``commands`` as if matplotlib were not installed, and return the exit code, stdout and stderr of each."""
    argv = [sys.executable, "-c", WITHOUT_PLOTS, json.dumps(commands)]
    lines = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.splitlines()
    return [(code or 0, out, err) for code, out, err in map(json.loads, lines)]


def test_without_matplotlib_commands_load_and_plot_options_are_rejected_before_the_run(tmp_path: Path) -> None:
    helps = [[command, "--help"] for command in COMMANDS]
    drawing = [[*words, str(tmp_path)] for words in PLOT_OPTIONS]
    sweep = ["sweep", *SMALL, "--into", str(tmp_path / "sweep"), "--workers", "1"]
    report = ["run", *SMALL, "--report", str(tmp_path / "run.html")]
    *results, reported, swept = without_plots(*helps, *drawing, report, sweep)
    assert (reported[0], "the report has only tables" in reported[2]) == (0, True)
    assert "<h2>Checks</h2>" in (tmp_path / "run.html").read_text()
    assert {code for code, _, _ in results[: len(helps)]} == {0}
    for code, out, err in results[len(helps) :]:
        assert (code, out) == (2, "")
        assert "pip install '.[plots]'" in err
    assert swept[0] == 0
    assert "all 1 runs passed" in swept[1]
    assert "skipping the HTML report" in swept[2]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--record", "."], "is a directory"),
        (["--record", "nowhere/run.trace"], "directory nowhere does not exist"),
        (["--report", "nowhere/page.html"], "directory nowhere does not exist"),
        (["sweep", "--into", "file/sweep"], "cannot create file/sweep"),
        (["growth", "--plots", "nowhere"], "is not a writable directory"),
    ],
)
def test_an_unwritable_output_path_is_rejected_before_the_run(
    arguments: list[str],
    expected: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(SystemExit) as raised:
        run(arguments)
    assert raised.value.code == 2
    assert expected in capsys.readouterr().err


def test_an_output_path_that_becomes_unwritable_does_not_lose_the_result(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    report = tmp_path / "reports"
    report.mkdir()
    monkeypatch.setattr(outputs, "file", lambda text: Path(text))
    assert run([*SMALL, "--json", "--report", str(report), "--record", str(tmp_path / "run.trace")]) == 2
    out, err = capsys.readouterr()
    assert from_json(out).passed
    assert f"cannot write report to {report}: Is a directory" in err
    assert (tmp_path / "run.trace").exists()


def test_equal_seeds_give_equal_results_and_others_do_not() -> None:
    first, again, other = (run_scenario(Scenario(seed=seed, for_s=15.0, hosts=(Hosts(5),))) for seed in (3, 3, 4))
    assert first.report().to_json() == again.report().to_json()
    assert first.cluster.trace != other.cluster.trace


def test_a_planned_fault_without_effect_is_a_finding() -> None:
    quiet = PlannedFault(DiskFull(), HostSelector(count=1), at_s=14.0, lasts_s=0.5)
    unmatched = PlannedFault(PowerLoss(), HostSelector(hosts=("n99",)), at_s=2.0, times=2, every_s=3.0)
    result = run_scenario(Scenario(for_s=15.0, hosts=(Hosts(4),), faults=(quiet, unmatched))).report()
    messages = [finding.said for finding in result.findings if finding.check == "faults"]
    assert any("(no effect)" in message for message in messages)
    assert any("at 5 s found nothing to affect" in message for message in messages)


def test_an_unmet_expectation_is_a_finding() -> None:
    loss = PlannedFault(PowerLoss(), HostSelector(holding="app", count=2), at_s=10.0, lasts_s=15.0)
    expect = Expect(kept=1.0, recovery_s=0.2, sent_bytes_per_s=1.0)
    result = run_scenario(Scenario(for_s=30.0, hosts=(Hosts(6),), faults=(loss,), expect=expect)).report()
    assert {finding.check for finding in result.findings} >= {"kept", "recovery", "traffic"}


def test_a_cluster_can_begin_with_one_host() -> None:
    scenario = Scenario(for_s=15.0, hosts=(Hosts(1), Hosts(4, joins_s=2.0, within_s=2.0)), deployments=())
    assert run_scenario(scenario).report().findings == []


def test_a_cluster_that_does_not_form_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulations.run.FORMING_TIMEOUT_S", 0.0)
    result = run_scenario(Scenario(for_s=5.0, forming="by tokens", hosts=(Hosts(4),), deployments=())).report()
    assert [finding.check for finding in result.findings] == ["forming"]


def test_a_deployment_that_fits_nowhere_is_a_finding() -> None:
    tiny = Hosts(3, memory_bytes=1_000_000)
    result = run_scenario(Scenario(for_s=10.0, hosts=(tiny,), expect=Expect(whole_within_s=5.0))).report()
    assert Counter(finding.check for finding in result.findings) == {"wholeness": 3, "kept": 1}
    assert {check.name: check.findings for check in result.checks if check.findings} == {"wholeness": 3, "kept": 1}


def test_the_time_of_a_finding_is_relative_to_cluster_formation() -> None:
    loss = PlannedFault(PowerLoss(), HostSelector(holding="app", count=1), at_s=10.0, lasts_s=15.0)
    simulation = run_scenario(
        Scenario(for_s=30.0, hosts=(Hosts(6),), faults=(loss,), expect=Expect(recovery_s=0.2, kept=1.0))
    )
    checker = simulation.checkers.safety[0]
    checker.found(simulation.cluster, "seen at the end")
    result = simulation.report()
    assert result.formed_s > 0.0
    at_s = {finding.check: finding.at_s for finding in result.findings}
    assert at_s["recovery"] == pytest.approx(10.0, abs=0.2)
    assert at_s["kept"] == pytest.approx(10.0, abs=0.6)
    assert at_s[checker.name] == result.simulated_s


def test_a_result_round_trips_through_json() -> None:
    result = run_scenario(Scenario(for_s=10.0, hosts=(Hosts(4),))).report()
    assert from_json(result.to_json()) == result
    for wrong in ("{}", "[]", '{"format": 99}', '{"format": 1}'):
        with pytest.raises(ValueError, match="invalid simulation result"):
            from_json(wrong)


def test_scenarios_are_listed_as_text_and_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["scenarios"]) == 0
    assert "zone-loss" in capsys.readouterr().out
    assert run(["scenarios", "--json"]) == 0
    listed = {each["scenario"]: each for each in json.loads(capsys.readouterr().out)}
    assert (listed["steady"]["hosts"], listed["steady"]["for_s"]) == (find("steady").read().nodes, 120.0)
    assert run(["scenarios", "steady"]) == 0
    assert capsys.readouterr().out == find("steady").text


# Traces


def test_a_replay_stops_at_any_time_and_shows_agent_state(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    trace = tmp_path / "run.trace"
    assert run([*SMALL, "--record", str(trace)]) == 0
    capsys.readouterr()
    assert run(["replay", str(trace), "--until", "7.5s", "--node", "n2"]) == 0
    state = json.loads(capsys.readouterr().out)
    assert state["host"] == "n2"
    assert state["clock"]["now_s"] == pytest.approx(2.0 + 7.5)
    assert state["agent"]["members"] == {"alive": 6}
    assert run(["replay", str(trace), "--until", "5s"]) == 0
    assert "n5" in capsys.readouterr().out
    assert run(["replay", str(trace), "--until", "5s", "--json"]) == 0
    assert [json.loads(line)["host"] for line in capsys.readouterr().out.splitlines()] == [f"n{n}" for n in range(6)]
    assert run(["replay", str(trace), "--node", "n77"]) == 2
    assert "n0 to n5" in capsys.readouterr().err


def test_a_replay_that_differs_from_the_trace_fails(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    trace = tmp_path / "run.trace"
    run([*SMALL, "--record", str(trace)])
    lines = trace.read_text().splitlines()
    mark = json.loads(lines[10])
    lines[10] = json.dumps({**mark, "trace": "0" * 64})
    trace.write_text("\n".join(lines))
    assert run(["replay", str(trace)]) == 1
    assert "differs from the recorded run" in capsys.readouterr().err


def test_a_trace_of_another_version_is_rejected(tmp_path: Path) -> None:
    trace = tmp_path / "run.trace"
    run([*SMALL, "--record", str(trace)])
    with pytest.raises(TraceError, match=re.escape(f"a trace of Gary {__version__} with Gary 9")):
        decode(trace.read_text(), "9")


@pytest.mark.parametrize("data", [b"", b"x", b"[]", b'{"format": 2}', b'{"format": 1, "version": "1.0"}', b"\x89PNG"])
def test_a_file_that_is_not_a_trace_is_rejected(
    data: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    trace = tmp_path / "run.trace"
    trace.write_bytes(data)
    assert run(["replay", str(trace)]) == 2
    assert "invalid trace file" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "damage"),
    [(1, ('"nodes": 6', '"nodes": "6"')), (1, ('"sets": []', '"sets": 3')), (4, ("}", "")), (4, ('"at_s"', '"at"'))],
)
def test_a_damaged_trace_is_refused_with_the_line(
    line: int, damage: tuple[str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    trace = tmp_path / "run.trace"
    head = TraceHeader(__version__, find("steady"), Overrides(nodes=6))
    lines = [head.encode(), *(Checkpoint(float(at_s), "00").encode() for at_s in range(9))]
    assert damage[0] in lines[line - 1]
    lines[line - 1] = lines[line - 1].replace(*damage)
    trace.write_text("\n".join(lines))
    assert run(["replay", str(trace)]) == 2
    assert capsys.readouterr().err == f"{trace}: line {line} of the trace is invalid; record the run again\n"


# Sweeps


def test_a_sweep_resumes_and_reports_all_runs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    scenario, into = tmp_path / "mine.toml", tmp_path / "sweep"
    scenario.write_text(TOML)
    arguments = ["sweep", str(scenario), "--into", str(into), "--workers", "1", "--json"]
    assert run([*arguments, "--seeds", "1-2"]) == 0
    kept = {file: file.stat().st_mtime_ns for file in into.glob("*.json")}
    assert len(kept) == 2
    capsys.readouterr()
    assert run([*arguments, "--seeds", "1-3", "--vary", "hosts.0.count=6,7"]) == 0
    out, err = capsys.readouterr()
    assert "of 6 runs" not in err
    results = [from_json(line) for line in out.splitlines()]
    assert sorted((result.seed, result.nodes) for result in results) == [(s, n) for s in (1, 2, 3) for n in (6, 7)]
    assert run([*arguments, "--seed", "2"]) == 0
    assert "skipping 1 of 1 runs" in capsys.readouterr().err
    assert run([*arguments, "--seeds", "1-2"]) == 0
    assert "skipping 2 of 2 runs that already have results" in capsys.readouterr().err
    assert {file: file.stat().st_mtime_ns for file in kept} == kept
    TagBalanceChecker((into / "report.html").read_text())


@pytest.mark.soak
def test_a_sweep_runs_on_a_dask_cluster_as_well(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    scenario, into = tmp_path / "mine.toml", tmp_path / "sweep"
    scenario.write_text(TOML)
    arguments = ["sweep", str(scenario), "--seeds", "1-3", "--into", str(into), "--workers", "2", "--json"]
    assert run([*arguments, "--backend", "dask"]) == 0
    traces = [from_json(line).trace for line in capsys.readouterr().out.splitlines()]
    assert traces == [run_scenario(Overrides(seed=seed).apply(find(str(scenario)))).cluster.trace for seed in (1, 2, 3)]


def test_sweeps_of_different_scenarios_in_one_directory_keep_separate_results(tmp_path: Path) -> None:
    into = tmp_path / "sweep"
    for name, text in (("a", TOML), ("b", TOML.replace("30s", "31s"))):
        (tmp_path / f"{name}.toml").write_text(text)
        run(["sweep", str(tmp_path / f"{name}.toml"), "--into", str(into), "--workers", "1"])
    assert len(list(into.glob("*.json"))) == 2


def test_a_sweep_runs_again_when_a_compose_file_changes(tmp_path: Path) -> None:
    scenario, compose, into = tmp_path / "mine.toml", tmp_path / "shop.yaml", tmp_path / "sweep"
    scenario.write_text('for = "5s"\nhosts = [{ count = 4 }]\ndeployments = [{ compose = "shop.yaml" }]\n')
    for image in ("shop:1", "shop:2"):
        compose.write_text(f"services:\n  web:\n    image: {image}\n")
        assert run(["sweep", str(scenario), "--into", str(into), "--workers", "1"]) == 0
    assert len(list(into.glob("*.json"))) == 2


@pytest.mark.parametrize("seeds", ["x", "1-", "3-a", "5-1"])
def test_invalid_seed_ranges_are_rejected(seeds: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as raised:
        run(["sweep", "--seeds", seeds])
    assert raised.value.code == 2
    assert "invalid seed range" in capsys.readouterr().err


def test_invalid_option_values_are_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    for arguments in (["--nodes", "0"], ["--deployments", "-1"], ["sweep", "--vary", "hosts.0.count"]):
        with pytest.raises(SystemExit) as raised:
            run(arguments)
        assert raised.value.code == 2
        assert f"argument {arguments[-2]}: {arguments[-1]!r} is not" in capsys.readouterr().err


# Reports


def fake_result(name: str = "x", findings: int = 0, samples: int = 30) -> Result:
    return Result(
        scenario=name,
        about="about <it>",
        seed=1,
        nodes=5,
        deployments=1,
        version="0",
        replay=f"gary simulate {name} --seed 1",
        samples=[Sample(float(n), 5, 1.0, 3, 3, 0, 0, 100.0, 200.0, 3, 500.0, 600, 0) for n in range(samples)],
        recoveries=[Recovery("app", "web/1", 5.0, 2.5), Recovery("app", "web/2", 6.0, None)],
        happenings=[TimelineEvent(float(n), "loss", f"frames <{n}>", n + 1.0) for n in range(LINES_MAX + 5)],
        promises=[
            Promise("n1", "app", "web/1", "healthy", 1.0, 5.0),
            Promise("n2", "app", "web/1", "healthy", 7.0, None),
        ],
        findings=[Finding("scope", 1.0, f"<b>finding {n}</b>") for n in range(findings)],
    )


def test_an_html_report_is_self_contained_escaped_and_deterministic() -> None:
    text = page(fake_result("<script>alert(1)</script>", findings=2))
    assert "<script" not in text
    assert "&lt;b&gt;finding 1&lt;/b&gt;" in text
    assert "and 5 more lines" in text
    assert "http://" not in text.replace("http://www.w3.org", "")
    assert text == page(fake_result("<script>alert(1)</script>", findings=2))
    TagBalanceChecker(text)


def test_plot_text_uses_the_page_colour_or_white() -> None:
    styles = re.findall(r'<text [^>]*style="([^"]*)"', page(fake_result()))
    assert len(styles) > 30
    assert [style for style in styles if "fill: currentColor" not in style and "fill: #ffffff" not in style] == []


def test_an_empty_result_gives_valid_html() -> None:
    result = fake_result(samples=0)
    result.recoveries, result.happenings, result.promises = [], [], []
    TagBalanceChecker(page(result))
    TagBalanceChecker(merged_page([]))


def test_the_terminal_summary_shows_findings_and_the_replay_command() -> None:
    text = rendered(summary(fake_result(findings=30)))
    assert "x: 30 findings" in text
    assert "<b>finding 0</b>" in text
    assert "and 10 more" in text
    assert "gary simulate x --seed 1" in text
    assert max(map(len, text.splitlines())) <= 80
    assert "no run has finished" in rendered(merged_summary([]))
    assert "1 of 2 runs failed" in rendered(merged_summary([fake_result(), fake_result("y", findings=1)]))


def test_the_replay_command_is_not_wrapped(capsys: pytest.CaptureFixture[str]) -> None:
    result = replace(fake_result(findings=1), replay="gary simulate x" + " --set hosts.0.count=6" * 9)
    for text in (summary(result), merged_summary([result])):
        show(text)
        assert f"replay: {result.replay}\n" in capsys.readouterr().out


def test_a_sweep_labels_runs_by_the_options_that_differ() -> None:
    results = [
        replace(
            fake_result(), seed=seed, replay=f"gary simulate x --set for=9s --set hosts.0.count={count} --seed {seed}"
        )
        for seed in (1, 10, 2)
        for count in (3, 6)
    ]
    names = [row[0] for row in rows(failures_first(results))]
    assert names == [f"seed {seed} hosts.0.count={count}" for count in (3, 6) for seed in (1, 2, 10)]
    assert "hosts.0.count=6" in rendered(merged_summary(results))


def test_overlapping_promises_for_one_slot_are_drawn_in_separate_lanes() -> None:
    first, other, later = (plots.Bar(0, low, high, "n1", 0) for low, high in ((0, 50), (40, 90), (60, 99)))
    assert plots.lanes(2, [later, first, other]) == [{first: 0, other: 1, later: 0}, {}]


def test_idle_traffic_is_smooth_although_agents_send_once_a_second() -> None:
    samples = run_scenario(Scenario(for_s=20.0, hosts=(Hosts(4),), deployments=())).report().samples
    assert samples[1].at_s - samples[0].at_s == pytest.approx(0.5)
    assert {sample.bytes_mean > 50.0 for sample in samples[4:]} == {True}


def test_an_operator_command_in_the_timeline_names_its_deployment() -> None:
    scale = PlannedFault(Scale(replicas=2), at_s=5.0)
    result = run_scenario(Scenario(for_s=10.0, hosts=(Hosts(4),), faults=(scale,))).report()
    assert [happening.about for happening in result.happenings] == ["a deployment is scaled: app"]


def test_a_scenario_too_large_for_memory_is_rejected_with_an_estimate() -> None:
    huge = Scenario(hosts=(Hosts(1_000_000),), deployments=(Deployments(),))
    assert "cannot simulate 1000000 nodes: about" in memory_error(huge)
    assert memory_error(Scenario()) == ""
    assert memory_bytes(huge) > memory_bytes(Scenario())


def test_a_stopped_run_reports_partial_results() -> None:
    result = run_scenario(Scenario(for_s=60.0, hosts=(Hosts(4),)), until_s=5.0).report()
    assert not result.passed
    assert result.samples
    assert "Stopped before completion" in rendered(summary(result))
