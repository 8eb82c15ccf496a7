"""A pytest plugin that samples the cases of test functions that CI runs too, and turns skips into failures."""

from __future__ import annotations

import math
import random
from collections.abc import Generator

import pytest

ONE_IN = 10


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sample-seed", type=int, default=0, help="seed of the sample")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    # Look for CI's cases before -m removes them.
    in_ci = {_function(item) for item in items if not any(map(item.get_closest_marker, ("soak", "one_image_store")))}
    yield
    # Tests on booted hosts build on the earlier ones in their file, so all of them run.
    repeats = sorted(
        item.nodeid for item in items if _function(item) in in_ci and not item.get_closest_marker("booted")
    )
    sample = random.Random(config.option.sample_seed).sample(repeats, math.ceil(len(repeats) / ONE_IN))
    omitted = set(repeats) - set(sample)
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in omitted])
    items[:] = [item for item in items if item.nodeid not in omitted]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if not item.get_closest_marker("one_image_store"):
        _fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_if_skipped(report)
    return report


def _fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.skipped and isinstance(report.longrepr, tuple):
        report.outcome = "failed"
        report.longrepr = f"A release check must not skip tests. {report.longrepr[2]}"


def _function(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]
