"""A test run leaves no mounts behind, however it ends."""

import signal
import sys

import pytest

from tests.engines.requirement import require_btrfs
from tests.sample_project import SampleProject

pytestmark = pytest.mark.long

FILES = {
    "conftest.py": "from tests.conftest import pytest_configure",
    "disk/unmounted": "",
    "test_killed.py": """
        import os, signal, subprocess
        def test_killed():
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "disk"], check=True)
            os.kill(os.getpid(), signal.SIGKILL)
    """,
}


def test_a_mount_ends_with_a_killed_test_even_where_mounts_are_shared(tmp_path):
    require_btrfs()
    project = SampleProject(tmp_path)
    project.create(FILES)
    script = 'mount --make-rshared / && "$0" -m pytest; echo " $?"; ls disk'
    done = project.run("unshare", "--mount", "sh", "-c", script, sys.executable)
    assert done.stdout.split()[-2:] == [str(128 + signal.SIGKILL), "unmounted"], done.stdout
