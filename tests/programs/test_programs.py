"""Tests that real programs keep their data from Docker Compose to Gary and back. ``pytest -rP`` shows each step."""

from __future__ import annotations

import pytest

from tests.programs.clients import PAIRS, Program
from tests.programs.journey import journey

pytestmark = [pytest.mark.engine, pytest.mark.soak, pytest.mark.timeout(1200)]


@pytest.mark.parametrize("programs", PAIRS, ids=lambda pair: "-and-".join(program.name for program in pair))
def test_a_program_keeps_its_data_from_compose_through_a_failover_and_back(programs: tuple[type[Program], ...]) -> None:
    with journey(*programs) as steps:
        steps.start_under_compose()
        steps.cut_power_under_compose()
        steps.take_over()
        steps.replicate()
        steps.drill()
        steps.fail_over()
        steps.move_back()
        steps.return_to_compose()
