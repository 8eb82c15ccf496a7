"""Runs the given make targets, except those that have passed since the last commit that changed source."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from pathlib import Path

RECORDS = Path("build/release-check")
NOT_SOURCE = ("tests", "Makefile", "*.md")
"""A commit that changes only these keeps the results. Otherwise repairing one test would cost hours."""
INTERRUPTED = 128 + signal.SIGINT


@dataclass(frozen=True)
class Result:
    passed: bool
    duration_s: int
    tests_from: str = ""
    """The commit that was checked out, if it is a later one than the source's."""


def main(parts: list[str]) -> int:
    """Return 0 if all ``parts`` have passed on the committed source."""
    head = _git("rev-parse", "HEAD")
    commit = _git("log", "-1", "--format=%H", "--", *(f":(exclude){path}" for path in NOT_SOURCE))
    is_clean = _is_checked_out(head)
    results = _load(commit) if is_clean else {}
    if not is_clean:
        print("The checkout has uncommitted changes, so no result is reused or recorded.")
    try:
        for number, part in enumerate(parts, start=1):
            has_passed = part in results and results[part].passed
            print(f"[{number}/{len(parts)}] {part}{': passed earlier' if has_passed else ''}", flush=True)
            if not has_passed:
                results[part] = replace(_run(part, commit), tests_from="" if head == commit else head)
                is_clean = is_clean and _is_checked_out(head)
                if is_clean:
                    _save(commit, part, results[part])
    except KeyboardInterrupt:
        _print_summary(parts, results)
        print("Interrupted. Run the command again to continue.")
        return INTERRUPTED
    _print_summary(parts, results)
    if not is_clean:
        print(f"The checkout differs from commit {head[:12]}. Commit your changes and run the command again.")
        return 1
    passed = sum(results[part].passed for part in parts)
    print(f"{passed} of {len(parts)} parts have passed on the source of commit {commit[:12]}.")
    return int(passed < len(parts))


def _run(part: str, commit: str) -> Result:
    seed = int(commit[:8], 16)
    # Fresh seeds would give the same commit a different verdict in each run.
    variables = [
        f"ARGS=-p tests.release_check.plugin --sample-seed={seed}",
        f"CHAOS_SEED={seed}",
        "FOR=0s",
        "BROKEN_HOSTS_FOR=0s",
    ]
    # The caller's options must not narrow a part that is then recorded as passed.
    environment = {
        name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "PYTEST_ADDOPTS", "KNOWN")
    }
    started = time.monotonic()
    with subprocess.Popen(["make", "--no-print-directory", part, *variables], env=environment) as make:
        try:
            make.wait()
        except KeyboardInterrupt:
            make.wait()  # Ctrl-C has reached the tests too. Let them remove their hosts.
            raise
    return Result(make.returncode == 0, round(time.monotonic() - started))


def _print_summary(parts: list[str], results: dict[str, Result]) -> None:
    print()
    for part in parts:
        if result := results.get(part):
            verdict = "passed" if result.passed else "FAILED"
            tests = result.tests_from and f"  with the tests of {result.tests_from[:12]}"
            print(f"{part:20}{verdict:8}{timedelta(seconds=result.duration_s)}{tests}")
        else:
            print(f"{part:20}not finished")
    print(f"{'total':28}{timedelta(seconds=sum(results[part].duration_s for part in parts if part in results))}")


def _load(commit: str) -> dict[str, Result]:
    return {file.stem: Result(**json.loads(file.read_text())) for file in (RECORDS / commit).glob("*.json")}


def _save(commit: str, part: str, result: Result) -> None:
    partial = RECORDS / commit / f"{part}.partial"
    partial.parent.mkdir(parents=True, exist_ok=True)
    partial.write_text(json.dumps(asdict(result)))
    partial.replace(partial.with_suffix(".json"))


def _is_checked_out(commit: str) -> bool:
    return _git("rev-parse", "HEAD") == commit and not _git("status", "--porcelain", "--untracked-files=normal")


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).strip()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
