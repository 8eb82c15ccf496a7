"""``make release-check`` samples tests and records results, on a small project."""

import re
import sys
from pathlib import Path

import pytest

from tests.release_check.__main__ import INTERRUPTED
from tests.sample_project import SampleProject

pytestmark = pytest.mark.long

FILES = {
    "pytest.ini": "[pytest]\nmarkers =\n soak\n one_image_store",
    "Makefile": f"""
        first last: ; @echo ran $@
        failing: ; @echo ran $@; test -e build/repaired
        interrupted: ; @echo ran $@; test -e build/repaired || kill -INT 0
        editing: ; @echo ran $@; touch edited
        sample skips: ; {sys.executable} -m pytest -rA -m soak test_$@.py $(ARGS)
    """,
    "test_sample.py": """
        import pytest
        @pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 101))])
        def test_repeated(seed): pass
        @pytest.mark.soak
        @pytest.mark.parametrize("seed", range(3))
        def test_rare(seed): pass
    """,
    "test_skips.py": """
        import pytest
        pytestmark = pytest.mark.soak
        def test_tool(): pytest.skip("no tool")
        @pytest.mark.one_image_store
        def test_store(): pytest.skip("another store")
    """,
}


@pytest.fixture
def project(tmp_path: Path) -> SampleProject:
    project = SampleProject(tmp_path)
    project.create(FILES)
    return project


def check(project: SampleProject, parts: str) -> tuple[int, str]:
    """Return the exit code, and the parts or tests that ran."""
    done = project.run_module("tests.release_check", *parts.split())
    return done.returncode, " ".join(re.findall(r"^(?:ran|PASSED) (\S+)", done.stdout, re.MULTILINE))


def test_only_a_failed_part_is_repeated_until_the_source_changes(project: SampleProject) -> None:
    assert check(project, "first failing last") == (1, "first failing last")
    project.write("build/repaired", "")
    assert check(project, "first failing last") == (0, "failing")
    project.write("gary/agent.py", "")
    project.commit()
    assert check(project, "first failing last") == (0, "first failing last")


def test_a_commit_of_tests_and_documents_keeps_the_results_and_is_named(project: SampleProject) -> None:
    assert check(project, "first failing") == (1, "first failing")
    for path in ("build/repaired", "tests/repaired.py", "README.md", "docs/operating/guide.md"):
        project.write(path, "")
    project.commit()
    assert check(project, "first failing") == (0, "failing")
    summary = project.run_module("tests.release_check", "first", "failing").stdout
    assert re.findall(r"^(\w+) .* with the tests of", summary, re.MULTILINE) == ["failing"]


def test_an_interrupted_run_continues(project: SampleProject) -> None:
    assert check(project, "first interrupted last") == (INTERRUPTED, "first interrupted")
    project.write("build/repaired", "")
    assert check(project, "first interrupted last") == (0, "interrupted last")


def test_results_are_neither_recorded_nor_reused_with_uncommitted_changes(project: SampleProject) -> None:
    assert check(project, "first editing last") == (1, "first editing last")
    assert check(project, "first last") == (1, "first last")
    (project.root / "edited").unlink()
    assert check(project, "first last") == (0, "last")


def test_the_commit_decides_the_sample_and_tests_outside_ci_always_run(project: SampleProject) -> None:
    status, tests = check(project, "sample")
    assert (status, tests.count("test_rare"), tests.count("test_repeated")) == (0, 3, 10)
    project.write("edited", "")
    assert check(project, "sample")[1] == tests
    project.commit()
    assert check(project, "sample")[1] != tests


def test_a_skip_fails_its_part_unless_the_test_needs_the_other_image_store(project: SampleProject) -> None:
    done = project.run_module("tests.release_check", "skips")
    assert done.returncode == 1
    assert "FAILED test_skips.py::test_tool" in done.stdout
    assert "1 failed, 1 skipped" in done.stdout
