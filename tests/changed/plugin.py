"""Connects tracing, the record and the selection to pytest: ``pytest -p tests.changed.plugin``."""

from __future__ import annotations

import fcntl
import linecache
import os
import sys
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from tests.changed import file_of, module_of
from tests.changed.record import Journal, Listing, Record, Result, Shared
from tests.changed.selection import Selection, implicit_inputs
from tests.changed.sources import digest, git_files
from tests.changed.tracing import Tracer

RECORDS = Path("build/changed")
REASONS_SHOWN = 10


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start tracing before a ``conftest.py`` imports the product."""
    root = early_config.rootpath
    directory = root / RECORDS / _environment(early_config)
    directory.mkdir(parents=True, exist_ok=True)
    if "PYTEST_XDIST_WORKER" in os.environ:
        record = Record.load(directory)
    else:
        _lock(directory, early_config)
        record = Record.load(directory)
        record.start_run(directory, root)
    tracer = Tracer(root, record.snapshot.files, directory)
    tracer.install()
    journal = Journal(directory)
    early_config.add_cleanup(journal.close)
    early_config.pluginmanager.register(Recorder(tracer, journal))
    early_config.pluginmanager.register(Selector(early_config, Selection(record), journal))


def _environment(config: pytest.Config) -> str:
    """Return a hash of everything that makes a record or its bytecode unusable when it changes."""
    code = [Path(__file__).with_name(f"{name}.py").read_bytes() for name in ("record", "sources", "tracing")]
    profile = vars(config.known_args_namespace).get("hypothesis_profile")
    return digest(repr((sys.version, pytest.__version__, profile, code)).encode())


def _lock(directory: Path, config: pytest.Config) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    config.add_cleanup(lambda: os.close(descriptor))
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise pytest.UsageError(f"cannot lock {directory}: `make changed` is already running") from None


class Recorder:
    """Writes the outcome and the inputs of each test to the journal."""

    def __init__(self, tracer: Tracer, journal: Journal) -> None:
        self._tracer = tracer
        self._journal = journal
        self._reports: list[pytest.TestReport] = []
        self._shared_sizes: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector: pytest.Collector) -> Generator[None, object, object]:
        if not isinstance(collector, pytest.Module | pytest.Class):
            return (yield)
        with self._tracer.sharing(module_of(collector.nodeid)):
            report = yield
        self._write_shared()
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest
    ) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)
        file = os.path.relpath(fixturedef.func.__code__.co_filename, request.config.rootpath)
        with self._tracer.sharing(module_of(file)), self._tracer.watching_children():
            return (yield)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._reports.clear()
        linecache.clearcache()  # Otherwise inspect.getsource opens a file only for the first test.
        inputs = implicit_inputs(file_of(item.nodeid))
        with self._tracer.recording(inputs), self._tracer.watching_children():
            handled = yield
        inputs |= {module_of(name) for name in inputs if "::" in name}
        outcome = max((report.outcome for report in self._reports), key=("passed", "skipped", "failed").index)
        duration_s = sum(report.duration for report in self._reports)
        self._write_shared()
        self._journal.append(Result(item.nodeid, outcome, duration_s, tuple(map(sys.intern, inputs))))
        return handled

    def _write_shared(self) -> None:
        for module, growing in self._tracer.shared.copy().items():
            if len(growing) > self._shared_sizes[module]:
                inputs = growing.copy()
                self._shared_sizes[module] = len(inputs)
                inputs |= {module_of(name) for name in inputs if "::" in name}
                self._journal.append(Shared(module, tuple(map(sys.intern, inputs))))


class Selector:
    """Collects only the files with tests to run, sorts those tests, and prints why they run."""

    def __init__(self, config: pytest.Config, selection: Selection, journal: Journal) -> None:
        self._config = config
        self._selection = selection
        self._journal = journal
        self._collected: dict[str, list[str]] = {}
        self._broken: set[str] = set()

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        file = os.path.relpath(collection_path, self._config.rootpath)
        return self._selection.can_ignore(file, self._filters()) or None

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        self._collected[file_of(item.nodeid)] = []

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._broken.add(file_of(report.nodeid))

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Function]) -> None:
        for item in items:
            self._collected[file_of(item.nodeid)].append(item.nodeid)
        for file in self._collected.keys() - self._broken:
            self._journal.append(Listing(file, self._filters(), self._collected[file]))

        selected = {item.nodeid: item for item in items if self._selection.reasons(item.nodeid)}
        places: dict[str, int] = {}
        for test in self._selection.ordered(list(selected), git_files(self._config.rootpath, "--modified")):
            places.setdefault(_group(selected[test]), len(places))
        items[:] = sorted(selected.values(), key=lambda item: places[_group(item)])

    def pytest_report_collectionfinish(self, items: list[pytest.Item]) -> list[str]:
        return self._explain([item.nodeid for item in items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, node: Any, ids: list[str]) -> None:
        if node.gateway.id == "gw0":
            self._config.get_terminal_writer().line("\n".join(self._explain(ids)))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def _filters(self) -> str:
        option = self._config.option
        return repr((self._config.args, option.markexpr, option.keyword, option.deselect, option.lf))

    def _explain(self, tests: list[str]) -> list[str]:
        reasons = Counter(reason for test in tests for reason in self._selection.reasons(test))
        lines = [f"Selected tests: {len(tests)}"]
        lines += [f"{count:7}  {reason}" for reason, count in reasons.most_common(REASONS_SHOWN)]
        if len(reasons) > REASONS_SHOWN:
            lines.append(f"{'':7}  and {len(reasons) - REASONS_SHOWN} more reasons")
        return lines


def _group(item: pytest.Function) -> str:
    """Keep the tests that share a fixture of their module together, so that it is set up only once."""
    scopes = {definitions[-1].scope for definitions in item._fixtureinfo.name2fixturedefs.values()}
    return file_of(item.nodeid) if scopes & {"module", "class"} else item.nodeid
