"""Decides which tests must run, and in which order.

Each kind of change selects these tests:

- The body of a function: those that ran it.
- A constant, signature or other module-level code: those that ran code in that module, or in one that imports it, even
  indirectly.
- Something that an import, a ``functools`` cache or a module or session fixture uses: as for module-level code, in the
  module that defines it.
- A page, a scenario, or source code that is read as text: those that opened the file.
- A new file: those that listed its folder.
- A deleted file: those that opened or listed anything in the checkout.
- ``pyproject.toml``, ``requirements.lock``, the version of Python: all.
- Any file: those that start a child process.
- No change: those that are new, failed or were skipped.

The last failures run first. Then come short tests that run much of the edited file, or whose names resemble the edit.
Files without a selected test are not imported.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import PurePath

from tests.changed import ANY_FILE, file_of, module_of
from tests.changed.record import Record, Result
from tests.changed.sources import Dependents, Snapshot

CONFIGURATION = ("pyproject.toml", "requirements.lock")
EDITS_MAX = 50
"""Only the edits with the fewest users decide the order, which keeps sorting quick after a large merge."""
OVERHEAD_S = 0.02
"""Added to each duration, so that noise does not decide the order of very short tests."""
INDIRECT_WEIGHT = 0.02
"""The weight of a test that runs no code in the edited file. The test that runs the most has 1 more."""
SHARED_WORD_FACTOR = 3
"""Multiplies a test's weight for each word that its name shares with the edit."""


def implicit_inputs(file: str) -> set[str]:
    """Return the inputs that every test in ``file`` has."""
    conftests = (module_of(str(folder / "conftest.py")) for folder in PurePath(file).parents)
    return {module_of(file), *conftests, *CONFIGURATION}


class Selection:
    """Compares the results in ``record`` with its latest snapshot."""

    def __init__(self, record: Record) -> None:
        self._record = record
        dependents = Dependents(record.snapshot, record.shared)
        snapshots = {snapshot for _, snapshot in (*record.results.values(), *record.listings.values())}
        self._affected = {old: dependents.of(record.snapshot.edits_since(old)) for old in snapshots}
        self._edits = {test: self._edits_to(result.inputs, old) for test, (result, old) in record.results.items()}

    def reasons(self, test: str) -> list[str]:
        """Return the reasons to run ``test``, if any."""
        if test not in self._record.results:
            return ["no recorded result"]
        if (outcome := self._result(test).outcome) != "passed":
            return [f"{outcome} last time"]
        return [f"changed: {re.sub('::$', ' (module level)', edit)}" for edit in self._edits[test]]

    def can_ignore(self, file: str, filters: str) -> bool:
        """Return whether ``file`` is known to contain no test that must run."""
        if file not in self._record.listings:
            return False
        listing, old = self._record.listings[file]
        is_current = listing.filters == filters and not self._edits_to(implicit_inputs(file), old)
        return is_current and not any(map(self.reasons, listing.tests))

    def ordered(self, tests: list[str], modified_files: Iterable[str]) -> list[str]:
        """Return the last failures first, and then the tests that are most likely to fail per second.

        Tests without a result count as users of one edit, which is named like ``modified_files``.
        """
        results = {test: self._result(test) for test in tests if test in self._record.results}
        users = defaultdict(list)
        for test, result in results.items():
            for edit in self._edits[test]:
                users[edit].append(result)
        new = {test: 1.0 for test in tests if test not in results}
        chances = defaultdict(float, _chances(" ".join(modified_files), new))
        for edit, its_users in sorted(users.items(), key=lambda pair: len(pair[1]))[:EDITS_MAX]:
            # Tests that only read source code or start a process rarely depend on the edited lines.
            scale = INDIRECT_WEIGHT if edit == ANY_FILE or edit.endswith(".py") else 1
            for test, chance in _chances(edit, self._weights(edit, its_users)).items():
                chances[test] += scale * chance

        rates = {
            test: chances[test] / (OVERHEAD_S + (results[test].duration_s if test in results else 0)) for test in tests
        }
        # Each case that passes makes a failure of the function's other cases less likely.
        cases: Counter[str] = Counter()
        for test in sorted(tests, key=lambda test: -rates[test]):
            cases[function := test.partition("[")[0]] += 1
            rates[test] /= cases[function]
        failed = {test for test, result in results.items() if result.outcome == "failed"}
        return sorted(tests, key=lambda test: (test not in failed, -rates[test]))

    def _weights(self, edit: str, users: list[Result]) -> dict[str, float]:
        """Weigh tests by the functions that they run in the edited file. Those that few tests run count the most."""
        source = self._record.snapshot.files.get(file_of(edit))
        in_file = set(source.hashes if source else ())
        used = {user.test: sorted(in_file.intersection(user.inputs)) for user in users}
        counts = Counter(name for names in used.values() for name in names)
        sums = {test: sum(1 / counts[name] for name in names) for test, names in used.items()}
        largest = max(sums.values()) or 1
        return {test: INDIRECT_WEIGHT + value / largest for test, value in sums.items()}

    def _result(self, test: str) -> Result:
        return self._record.results[test][0]

    def _edits_to(self, inputs: Iterable[str], old: Snapshot) -> list[str]:
        affected = self._affected[old]
        return sorted({affected[name] for name in affected.keys() & inputs})


def _chances(edit: str, weights: Mapping[str, float]) -> dict[str, float]:
    """Divide a chance of 1 among tests, by their weights and by the words that they share with ``edit``."""
    words = _words(edit)
    scores = {test: weight * SHARED_WORD_FACTOR ** len(words & _words(test)) for test, weight in weights.items()}
    total = sum(scores.values())
    return {test: score / total for test, score in scores.items()}


@cache
def _words(name: str) -> set[str]:
    """Return the first four letters of each word, so that ``vote`` matches ``voters``."""
    return {word.lower() for word in re.findall(r"([A-Za-z][a-z]{3})[a-z]*", name)}
