"""The parts of ``make soak`` divide the soak tests, and continue after an interruption. Tested on a small project."""

import re

import pytest

from tests.sample_project import SampleProject

pytestmark = pytest.mark.long

FILES = {
    "pytest.ini": "[pytest]\nmarkers =\n soak\n engine\n platform\n upgrade",
    "test_sample.py": """
        import os
        import pytest
        pytestmark = pytest.mark.soak
        def test_first(): pass
        def test_interrupted():
            if not os.path.exists("repaired"): raise KeyboardInterrupt
        def test_last(): pass
        @pytest.mark.engine
        @pytest.mark.platform
        def test_kernel(): assert os.path.exists("repaired") or pytest.skip("no QEMU")
        @pytest.mark.platform
        @pytest.mark.upgrade
        def test_release(): pass
    """,
    "test_journey.py": """
        import os
        import pytest
        pytestmark = pytest.mark.engine
        def test_in_ci(): pass
        @pytest.mark.soak
        def test_deploy(): pass
        @pytest.mark.soak
        def test_failover(): assert os.path.exists("repaired")
    """,
}


@pytest.fixture
def project(tmp_path):
    project = SampleProject(tmp_path)
    project.create(FILES)
    return project


def soak(project, part, *options):
    """Return the exit code, and the tests that passed."""
    done = project.run_module("pytest", "-rp", "-p", "tests.soak", "--part", part, *options)
    return done.returncode, re.findall(r"^PASSED \S+::test_(\w+)", done.stdout, re.MULTILINE)


def test_an_interrupted_part_continues_and_a_finished_one_repeats_nothing(project):
    assert soak(project, "simulations") == (pytest.ExitCode.INTERRUPTED, ["first"])
    project.write("repaired", "")
    assert soak(project, "simulations") == (0, ["interrupted", "last"])
    assert soak(project, "simulations") == (0, [])


def test_a_failed_engine_test_is_repeated_with_its_file_also_with_workers(project):
    workers = ("-p", "xdist.plugin", "--numprocesses", "1", "--dist", "loadgroup")
    assert soak(project, "engines", *workers) == (1, ["deploy"])
    project.write("repaired", "")
    assert soak(project, "engines", *workers) == (0, ["deploy", "failover"])
    assert soak(project, "engines", *workers) == (0, [])


def test_a_test_belongs_to_one_part_and_fails_if_it_is_skipped(project):
    assert soak(project, "upgrades") == (0, ["release"])
    assert soak(project, "platforms") == (1, [])
    project.write("repaired", "")
    assert soak(project, "platforms") == (0, ["kernel"])
