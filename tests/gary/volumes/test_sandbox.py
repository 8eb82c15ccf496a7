"""Tests of what a confined program can and cannot reach."""

from __future__ import annotations

import os
import select
import subprocess
import time
from pathlib import Path

import pytest

from gary.volumes.errors import DataError
from gary.volumes.paths import opened
from gary.volumes.sandbox import Bind, Sandbox, kill
from tests.engines.requirement import require_copying
from tests.gary.volumes.hosts import write

pytestmark = pytest.mark.long


def test_a_sandbox_that_is_killed_while_it_starts_leaves_no_process() -> None:
    require_copying()
    sandbox = Sandbox(("sleep",))
    for step in range(100):
        with subprocess.Popen(sandbox.command("sleep", "30"), stderr=subprocess.PIPE, **sandbox.options) as process:
            time.sleep(step / 5000)
            kill(process)
            assert select.select([process.stderr], [], [], 20.0)[0], "a process still holds the pipe"


@pytest.mark.parametrize("is_writable", [False, True])
async def test_a_confined_program_reaches_only_its_data(tmp_path: Path, *, is_writable: bool) -> None:
    require_copying()
    secret, data = write(tmp_path / "secret", "secret"), write(tmp_path / "data/file", "data").parent
    (data / "absolute").symlink_to(secret)
    (data / "relative").symlink_to("../secret")
    with opened(data) as descriptor:
        sandbox = Sandbox(("capsh",), (Bind(descriptor, "/data", is_writable),))
        data.rename(tmp_path / "moved")
        data.symlink_to(tmp_path)
        assert await sandbox.run("cat", "/data/file") == "data"
        for script in ("cat /data/absolute", "cat /data/relative", "ls /proc", "touch /new", "test -w /usr"):
            with pytest.raises(DataError):
                await sandbox.run("sh", "-c", script)
        await sandbox.run("sh", "-c", "echo changed > /data/absolute; echo changed > /data/file; true")
        await sandbox.run("sh", "-c", f"! kill -0 {os.getpid()}")
        capabilities = (await sandbox.run("capsh", "--print")).splitlines()
        assert (await sandbox.run("ip", "-oneline", "link")).count("\n") == 1
    assert (secret.read_text(), (tmp_path / "moved/file").read_text()) == (
        "secret",
        "changed\n" if is_writable else "data",
    )
    writing = "cap_chown,cap_dac_override,cap_fowner,cap_fsetid,cap_mknod,cap_setfcap"
    assert capabilities[0] == f"Current: {writing if is_writable else 'cap_dac_override'}=eip"
    assert any("no-new-privs=1" in line for line in capabilities)


async def test_proc_shows_only_the_program_and_leads_to_nothing_that_it_can_change(tmp_path: Path) -> None:
    require_copying()
    with opened(write(tmp_path / "data/file", "data").parent) as descriptor:
        sandbox = Sandbox(("find",), (Bind(descriptor, "/data", is_writable=True),), has_proc=True)
        assert await sandbox.run("sh", "-c", "exec 7< /data; cat /proc/self/fd/7/file") == "data"
        assert await sandbox.run("sh", "-c", "echo /proc/[0-9]*; ls /proc/1/fd") == "/proc/1\n0\n1\n2\n"
        assert await sandbox.run("sh", "-c", "find /proc -type f -writable 2> /dev/null; true") == ""
        with pytest.raises(DataError, match="Read-only file system"):
            await sandbox.run("sh", "-c", "chmod --reference /proc/1/exe /proc/1/exe")
