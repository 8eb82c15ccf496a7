"""CI's choice of simulation cases, on a small project."""

import re
from collections import Counter

import pytest

from tests.case_rotation import ONE_IN
from tests.sample_project import SampleProject

pytestmark = pytest.mark.long

FILES = {
    "pytest.ini": "[pytest]\nmarkers =\n soak\n every_case",
    "test_cases.py": """
        import pytest
        def test_single(): pass
        @pytest.mark.parametrize("case", [0, pytest.param(1, marks=pytest.mark.soak), 2])
        def test_few(case): pass
        @pytest.mark.parametrize("case", range(16))
        def test_many(case): pass
        @pytest.mark.every_case
        @pytest.mark.parametrize("case", range(3))
        def test_marked(case): pass
    """,
}


def test_each_commit_runs_every_function_and_successive_commits_run_every_case(tmp_path):
    project, seen = SampleProject(tmp_path), set()
    project.create(FILES)
    for commit in range(ONE_IN):
        done = project.run_module("pytest", "-p", "tests.case_rotation", "-rA", "-m", "not soak")
        cases = re.findall(r"^PASSED \S+::test_(\w+)(\S*)", done.stdout, re.MULTILINE)
        assert Counter(function for function, _ in cases) == {"single": 1, "few": 1, "many": 2, "marked": 3}
        seen.update(cases)
        project.write("edited", str(commit))
        project.commit()
    assert len(seen) == 1 + 2 + 16 + 3
