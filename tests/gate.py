"""A pytest hook that gives the marker ``soak`` to the long cases that ``gate.toml`` leaves out of CI."""

import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
CHOSEN: dict[str, dict[str, list[str]]] = tomllib.loads((ROOT / "tests/gate.toml").read_text(encoding="utf-8"))
"""The IDs of the long cases that CI runs, by file and test function. CI runs all cases of any other function."""


def pytest_itemcollected(item: pytest.Item) -> None:
    file, function, case = split(item.nodeid)
    chosen = CHOSEN.get(file, {}).get(function)
    if chosen is not None and case not in chosen and item.get_closest_marker("long"):
        item.add_marker(pytest.mark.soak)


def split(test: str) -> tuple[str, str, str]:
    """Return the file, the function and the case in a test's ID. The case is empty without parameters."""
    file, _, name = test.partition("::")
    function, _, case = name.partition("[")
    return file, function, case.removesuffix("]")
