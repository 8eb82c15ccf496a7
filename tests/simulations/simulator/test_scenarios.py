"""Tests for parsing and validating scenario files."""

from dataclasses import fields, is_dataclass
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulations import units
from simulations.faults.catalogue import KINDS
from simulations.faults.hosts import PowerLoss
from simulations.faults.network import Loss
from simulations.scenarios import model, toml_lines
from simulations.scenarios.library import Overrides, Source, find, names
from simulations.scenarios.model import Scenario
from simulations.scenarios.reader import Problem, ScenarioError, key_of, read

EXAMPLE = """\
name = "mine"
for = "90s"

[topology]
zones = ["a", "b"]
far = { delay = ["5ms", "20ms"], tails = "2%", tail = "50ms", loss = "1%" }

[[topology.between]]
zones = ["a", "b"]
way = { delay = "40ms" }

[[hosts]]
count = 3
zone = "a"
memory = "16GB"
labels = { disk = "ssd" }

[[hosts]]
count = 2
joins = "10s"

[[faults]]
kind = "loss"
chance = "20%"
at = "1m10s"
lasts = "5s"
where = { zone = "a", share = "50%" }
"""


def problems(text: str) -> list[Problem]:
    with pytest.raises(ScenarioError) as raised:
        read(text, "mine.toml", lambda name: "")
    return raised.value.problems


def test_keys_are_parsed_into_scenario_fields() -> None:
    scenario = read(EXAMPLE, "mine.toml", lambda name: "")
    assert (scenario.name, scenario.for_s, scenario.nodes) == ("mine", 90.0, 5)
    assert scenario.topology.far.delay_s == (0.005, 0.02)
    assert (scenario.topology.far.tails, scenario.topology.far.tail_s, scenario.topology.far.loss) == (0.02, 0.05, 0.01)
    assert scenario.topology.between[0].way.delay_s == (0.04, 0.04)
    assert scenario.hosts[0].memory_bytes == 16_000_000_000
    assert scenario.hosts[0].labels == {"disk": "ssd"}
    assert scenario.hosts[1].joins_s == 10.0
    (planned,) = scenario.faults
    assert planned.fault == Loss(chance=0.2)
    assert (planned.at_s, planned.lasts_s, planned.where.zone, planned.where.share) == (70.0, 5.0, "a", 0.5)


def test_all_errors_are_reported_together_with_line_and_key() -> None:
    found = problems(
        'for = "5x"\n'
        "[[hosts]]\n"
        "count = -1\n"
        'zones = "a"\n'
        "[[faults]]\n"
        'kind = "fire"\n'
        "[[faults]]\n"
        'kind = "loss"\n'
        "chance = 3\n"
        'where = { zone = "nowhere" }\n'
    )
    assert [(problem.line, problem.key) for problem in found] == [
        (1, "for"),
        (3, "hosts[0].count"),
        (4, "hosts[0].zones"),
        (6, "faults[0].kind"),
        (9, "faults[1].chance"),
        (10, "faults[1].where.zone"),
    ]
    assert "units" in found[0].message


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[[hosts]\n", "not valid TOML"),
        ("hosts = []\n", "at least one host"),
        ('forming = "by magic"\n', "at once"),
        ('profile = "moon"\n', "lan"),
        ('[[hosts]]\njoins = "1s"\n', "must be a member from the start"),
        ('[topology]\nzones = []\n[[faults]]\nkind = "loss"\nwhere = { rack = "r0" }\n', "at least one zone"),
        ('[[topology.between]]\nzones = ["z0"]\n', "two zones"),
        ('for = "1m"\n[[faults]]\nkind = "rotate"\nat = "2m"\n', "after the scenario ends"),
        ('[[faults]]\nkind = "rotate"\ntimes = 2\n', "needs the key 'every'"),
        ('[[faults]]\nkind = "loss"\nwhere = { holding = "nothing" }\n', "unknown deployment"),
        ('[[faults]]\nkind = "loss"\nwhere = { rack = "z0-r2" }\n', "unknown rack"),
        ('[[faults]]\nkind = "loss"\nwhere = { hosts = ["n19", "n20"] }\n', "unknown host 'n20'; expected n0 to n19"),
        ('[[faults]]\nkind = "loss"\nwhere = { hosts = ["n' + "9" * 5000 + '"] }\n', "unknown host"),
        ('[[faults]]\nkind = "scale"\napp = "nothing"\n', "unknown deployment"),
        ("[[deployments]]\n[[deployments]]\n", "duplicate deployment name"),
        ('[[deployments]]\ncount = 3\n[[faults]]\nkind = "remove"\napp = "app-4"\n', "app-1 to app-3"),
        ("[chance.kinds]\nfire = 1\n", "unknown fault kind"),
        ("[[hosts]]\nlabels = 3\n", "not a table"),
        ("faults = 3\n", "not a list"),
        ('[expect]\nkept = "120%"\n', "between 0 and 100%"),
        ('[engines]\npull = ["3s", "1s"]\n', "shorter duration must come first"),
        ('[[deployments]]\ncompose = "app.yaml"\n', "app.yaml"),
        ("x" * 1_000_001, "longer than"),
    ],
)
def test_an_invalid_scenario_is_rejected_with_a_specific_message(text: str, expected: str) -> None:
    assert any(expected in problem.message for problem in problems(text)), problems(text)


@given(st.text(max_size=300))
def test_any_string_parses_or_fails_with_a_line_number(text: str) -> None:
    found: list[Problem] = []
    try:
        read(text, "any.toml", lambda name: "")
    except ScenarioError as error:
        found = error.problems
    assert all(1 <= problem.line <= text.count("\n") + 2 for problem in found)


def test_line_numbers_are_found_for_keys_in_tables_arrays_and_multiline_values() -> None:
    text = 'a = [\n 1,\n]\n[b.c]\nd = """\nx\n"""\n[[e]]\n[[e]]\nf.g = 1\n[e.h]\ni = 2\n'
    found = toml_lines.lines(text)
    assert (found["a",], found["b", "c", "d"], found["e", 1, "f", "g"], found["e", 1, "h", "i"]) == (1, 5, 10, 12)
    assert toml_lines.line_of(("e", 1, "f", "other"), found) == 10


@pytest.mark.parametrize("name", names())
def test_built_in_scenarios_parse_and_have_a_name_and_description(name: str) -> None:
    scenario = find(name).read()
    assert scenario.name == name
    assert scenario.about.endswith(".")


def test_the_expected_built_in_scenarios_exist() -> None:
    assert names() == [
        *("bad-day", "broken-hosts", "changing-secrets"),
        *("clock-chaos", "failover", "flapping-links", "floating-address", "maintenance", "majority-loss"),
        *("moving-data", "one-left-standing"),
        *(
            "poison-document",
            "registry-loss",
            "replicated-data",
            "restored-disks",
            "rolling-restart",
            "scale-x10-and-back",
            "slow-disks",
            "split-brain",
            "steady",
        ),
        *("thundering-herd-join", "zone-loss"),
    ]


def test_a_scenario_can_deploy_a_compose_file(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text("services:\n  web:\n    image: shop:1\n    deploy:\n      replicas: 2\n")
    file = tmp_path / "mine.toml"
    file.write_text('[[deployments]]\ncompose = "shop.yaml"\n')
    source = find(str(file))
    (deployments,) = source.read().deployments
    assert deployments.compose is not None
    assert deployments.compose.services[0].image == "shop:1"
    assert list(source.files) == ["shop.yaml"]


@pytest.mark.parametrize("given_", ["nothing", "nothing.toml"])
def test_a_missing_scenario_is_reported(given_: str) -> None:
    with pytest.raises(ScenarioError, match=r"unknown scenario|cannot be read"):
        find(given_)


def test_command_line_options_override_a_scenario() -> None:
    source = Source("mine.toml", EXAMPLE)
    changed = Overrides(nodes=50, deployments=7, for_s=10.0, seed=3, chance=True).apply(Source("x.toml", "seed = 1\n"))
    assert (changed.nodes, changed.deployments[0].count, changed.for_s, changed.seed) == (50, 7, 10.0, 3)
    assert changed.chance.for_s > 0
    assert [group.count for group in Overrides(nodes=50).apply(source).hosts] == [30, 20]
    assert Overrides(sets=(("hosts.0.count", "9"), ("for", "2m"))).apply(source).hosts[0].count == 9
    with pytest.raises(ScenarioError, match="after the scenario ends at 1m"):
        Overrides(for_s=60.0).apply(source)
    with pytest.raises(ScenarioError, match="parent table or list item does not exist"):
        Overrides(sets=(("hosts.7.count", "9"),)).apply(source)


@pytest.mark.parametrize(
    ("text", "seconds"), [("250ms", 0.25), ("1m30s", 90.0), ("2h", 7200.0), ("1.5s", 1.5), ("10us", 1e-5)]
)
def test_durations_with_units_are_parsed(text: str, seconds: float) -> None:
    assert units.duration_s(text) == pytest.approx(seconds)


@given(st.integers(1, 86_400))
def test_a_formatted_duration_round_trips(seconds: int) -> None:
    assert units.duration_s(units.format_duration(float(seconds))) == seconds


@given(st.floats(0.0, 1e9))
def test_an_exactly_formatted_duration_round_trips(seconds: float) -> None:
    assert units.duration_s(units.format_exact_duration(seconds)) == seconds


def test_the_fields_of_a_table_have_distinct_keys() -> None:
    tables = [table for table in vars(model).values() if is_dataclass(table) and isinstance(table, type)]
    for table in [*tables, *(kind.make for kind in KINDS.values())]:
        keys = [key_of(field.name) for field in fields(table)]  # type: ignore[arg-type]
        assert sorted(set(keys)) == sorted(keys), table


def test_each_fault_kind_has_a_name_and_description() -> None:
    assert KINDS["power-loss"].make is PowerLoss
    assert all(kind.make.about for kind in KINDS.values())
    assert Scenario().nodes == 20
