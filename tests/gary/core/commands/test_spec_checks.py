"""No generation is written without the checks of a deploy."""

import re
from pathlib import Path

import pytest

import gary


@pytest.mark.parametrize(
    ("call", "callers"),
    [
        (r"(?<!class )\bCheckedSpec\(|\breplace\(checked\b", {"spec_checks.py"}),
        (r"\bdraft\.deploy\(", {"history.py"}),
        (r"_writes\[SPECS, ", {"draft.py"}),
    ],
)
def test_every_generation_passes_the_checks(call, callers):
    found = {file.name for file in Path(gary.__file__).parent.rglob("*.py") if re.search(call, file.read_text())}
    assert found == callers, "get a CheckedSpec from spec_checks.check_spec, and pass it to add_generation"
