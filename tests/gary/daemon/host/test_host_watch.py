"""The write check reports only errors of the disk, and a starved agent does not take an operation for hung."""

import asyncio
import resource
import time
from pathlib import Path

from gary.daemon.host.disk_write_check import write_error
from gary.daemon.host.host_watch import if_overdue


def test_the_write_check_leaves_no_file_and_ignores_a_missing_directory(tmp_path: Path) -> None:
    assert write_error(tmp_path) == write_error(tmp_path / "missing") == ""
    assert list(tmp_path.iterdir()) == []


def test_the_write_check_reports_a_refused_write(tmp_path: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        error = write_error(tmp_path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert error == f"cannot write to {tmp_path}: File too large"


def test_time_in_which_the_agent_did_not_run_makes_nothing_overdue() -> None:
    async def wait() -> None:
        overdue = asyncio.Event()
        with if_overdue(0.04, overdue.set):
            asyncio.get_running_loop().call_soon(time.sleep, 0.1)
            await asyncio.sleep(0.05)
            assert not overdue.is_set()
            await asyncio.wait_for(overdue.wait(), 10)

    asyncio.run(wait())
