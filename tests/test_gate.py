"""``gate.toml`` names only tests that exist, and CI runs a test unless that file says otherwise."""

from collections.abc import Iterator

import pytest

from tests import gate
from tests.simulations.mutations import SCENARIOS

MUTATIONS = "tests/simulations/test_mutations.py"


def collected(session: pytest.Session, file: str) -> list[pytest.Item]:
    """Return the tests in ``file``, with the markers that ``gate.toml`` gives them."""
    if not (gate.ROOT / file).exists():
        return []
    items = list(items_in(pytest.Module.from_parent(session, path=gate.ROOT / file)))
    for item in items:
        gate.pytest_itemcollected(item)
    return items


def items_in(collector: pytest.Collector) -> Iterator[pytest.Item]:
    for node in collector.collect():
        yield from [node] if isinstance(node, pytest.Item) else items_in(node)


def is_in_ci(item: pytest.Item) -> bool:
    return not item.get_closest_marker("soak")


def stale_entries(session: pytest.Session) -> Iterator[str]:
    for file, functions in gate.CHOSEN.items():
        items = collected(session, file)
        long = {gate.split(item.nodeid)[1:]: item for item in items if item.get_closest_marker("long")}
        in_ci = {name for name, item in long.items() if is_in_ci(item)}
        yield from (f"{file}::{name}" for name in functions.keys() - {function for function, _ in long})
        for function, cases in functions.items():
            yield from (f"{file}::{function}[{case}]" for case in cases if (function, case) not in in_ci)


@pytest.mark.long
def test_every_entry_names_a_long_test(request: pytest.FixtureRequest) -> None:
    assert sorted(stale_entries(request.session)) == [], "update or delete these entries in tests/gate.toml"


def test_ci_runs_the_scenario_of_every_mutation(request: pytest.FixtureRequest) -> None:
    """``make soak`` shows that each mutation causes a finding in its scenario. So CI fails with any of them."""
    in_ci = {item.name for item in collected(request.session, MUTATIONS) if is_in_ci(item)}
    assert {f"test_a_scenario_has_no_findings_without_a_mutation[{name}]" for name in SCENARIOS} <= in_ci


def test_only_the_unlisted_long_cases_of_a_listed_function_leave_ci(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    def left_out(functions: dict[str, list[str]]) -> list[str]:
        monkeypatch.setattr(gate, "CHOSEN", {MUTATIONS: functions})
        items = collected(request.session, MUTATIONS)
        return [item.callspec.id for item in items if item.name.startswith(function) and not is_in_ci(item)]

    function = "test_a_scenario_has_no_findings_without_a_mutation"
    assert left_out({}) == []
    assert left_out({function: []}) == ["disks-fail", "disk-full-for-long"]
    assert left_out({function: ["disks-fail"]}) == ["disk-full-for-long"]
