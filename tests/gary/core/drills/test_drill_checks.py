"""A drill's check tolerates older data, but not missing data."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.drills.checks import Outcome, failure_of


@pytest.mark.parametrize(
    "form", ["{}\n", " count \n-------\n {}\n(1 row)\n", "7|{}|0", "db0:keys={},expires=0", '{{"n":{}}}', "rows:{}"]
)
@pytest.mark.parametrize(("drill", "live", "passes"), [(1187, 1204, True), (5, 0, True), (0, 1204, False)])
def test_a_count_may_differ_but_not_be_lost(form: str, drill: int, live: int, passes: bool) -> None:
    assert (not failure_of(Outcome(form.format(drill)), Outcome(form.format(live)))) == passes


@pytest.mark.parametrize(
    ("drill", "live", "passes"),
    [
        (Outcome("\n"), Outcome("alice"), False),
        (Outcome("# Keyspace"), Outcome("# Keyspace\ndb0:keys=2,expires=0"), False),
        (Outcome("(nil)"), Outcome('"alice"'), False),
        (Outcome("[]\n"), Outcome('["alice"]'), False),
        (Outcome("(empty array)"), Outcome('1) "a"'), False),
        (Outcome("(0 rows)"), Outcome("7\n(1 row)"), False),
        (Outcome(error="no table"), Outcome(error="no table"), False),
        (Outcome("0"), Outcome(error="down"), False),
        (Outcome("3"), Outcome(error="down"), True),
        (Outcome("03:00:00 1.0 0.5"), Outcome("14:25:31 1.2 1.5"), True),
    ],
)
def test_other_outputs(drill: Outcome, live: Outcome, passes: bool) -> None:
    assert (not failure_of(drill, live)) == passes


@given(st.text("01 :a\n"))
def test_equal_outputs_pass(output: str) -> None:
    assert not failure_of(Outcome(output), Outcome(output))
