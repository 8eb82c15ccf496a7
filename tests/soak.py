"""A pytest plugin that runs one part of ``make soak``, without the tests that an unfinished run has already passed."""

from pathlib import Path

import pytest

PARTS = {"upgrades": "upgrade", "platforms": "platform", "engines": "engine", "simulations": "soak"}
"""A soak test belongs to the first part whose marker it has."""
RECORDS = Path("build/soak")


def pytest_addoption(parser):
    parser.addoption("--part", choices=PARTS, required=True, help="the part of make soak")


def pytest_configure(config):
    config.pluginmanager.register(Part(config))


class Part:
    def __init__(self, config):
        self._name = config.option.part
        self._record = config.rootpath / RECORDS / self._name
        self._is_worker = hasattr(config, "workerinput")
        self._passed = set(self._record.read_text().splitlines()) if self._record.exists() else set()
        self._failed = set()

    def pytest_report_header(self):
        return (
            f"{len(self._passed)} tests passed earlier; to repeat them, delete {self._record}" if self._passed else []
        )

    @pytest.hookimpl(trylast=True)  # After xdist has added the groups to the IDs.
    def pytest_collection_modifyitems(self, config, items):
        own = [item for item in items if _part_of(item) == self._name]
        unfinished = {_unit_of(item) for item in own if item.nodeid not in self._passed}
        due = dict.fromkeys(item for item in own if _unit_of(item) in unfinished)
        config.hook.pytest_deselected(items=[item for item in items if item not in due])
        items[:] = due

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            self._failed.add(report.nodeid)
        if self._is_worker or report.when != "teardown":
            return
        self._passed.add(report.nodeid)
        self._passed -= self._failed
        self._record.parent.mkdir(parents=True, exist_ok=True)
        self._record.write_text("".join(f"{test}\n" for test in sorted(self._passed)))

    def pytest_sessionfinish(self, session):
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK


def _part_of(item):
    if item.get_closest_marker("soak"):
        return next(part for part, marker in PARTS.items() if item.get_closest_marker(marker))
    is_property = item.get_closest_marker("hypothesis") and not item.get_closest_marker("engine")
    return "simulations" if is_property else None  # CI tries fewer examples.


def _unit_of(item):
    """The engine tests of a file build on each other, so they are repeated together."""
    return item.path if item.get_closest_marker("engine") else item.nodeid


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    return _failed_if_skipped((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return _failed_if_skipped((yield))


def _failed_if_skipped(report):
    if report.skipped and isinstance(report.longrepr, tuple):
        report.outcome, report.longrepr = "failed", f"A soak test must not be skipped. {report.longrepr[2]}"
    return report
