"""Snapshots of files that nothing has synced, on real btrfs images."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from gary.core.io.snapshot_requests import OpenStore
from gary.volumes import paths
from gary.volumes.replication import store_disks
from gary.volumes.replication.store_directory import DATA
from tests.gary.volumes.hosts import shell
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("small_images")]

# It appends to a log, and then replaces a file that has the log's length.
_LOG_AND_HEAD = """
import os, pathlib, time
log, size = os.open("log", os.O_WRONLY | os.O_CREAT), 0
while True:
    size += os.write(log, bytes(100))
    pathlib.Path("head.new").write_text(str(size))
    os.rename("head.new", "head")
    if size == 100:
        print(flush=True)
    time.sleep(0.0002)
"""
_COMMITS = """
import itertools, pathlib, subprocess
subprocess.run(["git", "init", "-q"], check=True)
for number in itertools.count():
    pathlib.Path(f"file-{number % 20}").write_text(f"{number}\\n" * 500)
    for command in (["add", "."], ["commit", "-qm", str(number)]):
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@b", "-c", "gc.auto=0", *command], check=True)
    if not number:
        print(flush=True)
"""


@contextmanager
def writing(data: Path, program: str) -> Iterator[None]:
    command = ["setpriv", "--pdeathsig=KILL", sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=data, stdout=subprocess.PIPE, start_new_session=True) as writer:
        try:
            assert writer.stdout is not None
            assert writer.stdout.readline()
            yield
            assert writer.poll() is None
        finally:
            os.killpg(writer.pid, 9)


async def torn_snapshots(home: StoreHost) -> list[int]:
    torn = []
    for number in range(15):
        await home.take(str(number))
        data = home.directory.snapshot(str(number)) / DATA
        if not (head := (data / "head").read_text()) or int(head) > (data / "log").stat().st_size:
            torn.append(number)
    return torn


async def test_a_snapshot_has_every_write_from_before_a_rename_that_it_has(home: StoreHost) -> None:
    with writing(await home.create_live(), _LOG_AND_HEAD):
        assert await torn_snapshots(home) == []


async def test_an_image_that_an_older_agent_has_mounted_is_remounted_under_its_writer(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, f"mount -o remount,noflushoncommit,max_inline=2048 {home.directory.disk.root}")
    with writing(data, _LOG_AND_HEAD):
        await home.restart()
        assert (await home.ask(OpenStore(STORE))).unordered_remedy == ""
        assert await torn_snapshots(home) == []
    assert os.statvfs(data).f_flag & os.ST_NOATIME


async def test_the_hosts_own_btrfs_is_left_as_it_is_and_the_advice_for_it_works(home: StoreHost) -> None:
    directory, own = await home.create_live() / "replicated", home.directory.disk.root
    shell(own, f"mount -o remount,noflushoncommit {own}")
    await home.restart(replication_dir=directory)
    data = await home.create_live()
    remedy = (await home.ask(OpenStore(STORE))).unordered_remedy
    shell(data, remedy.partition("run there: ")[2])
    assert (await home.ask(OpenStore(STORE))).unordered_remedy == ""
    with writing(data, _LOG_AND_HEAD):
        assert await torn_snapshots(home) == []


@pytest.mark.parametrize(("release", "is_used"), [("5.10.0-33-amd64", False), ("5.15.0-25-generic", True)])
async def test_a_kernel_that_would_warn_at_each_commit_goes_without_the_order(
    home: StoreHost, monkeypatch: pytest.MonkeyPatch, release: str, *, is_used: bool
) -> None:
    monkeypatch.setattr(store_disks.os, "uname", lambda: os.uname_result(("Linux", "", release, "", "")))
    remedy = (await home.ask(OpenStore(STORE))).unordered_remedy
    assert remedy == ("" if is_used else "upgrade that host to Linux 5.15 or later")
    assert ("flushoncommit" in paths.mount_of((await home.open()).path)[1]) is is_used


@pytest.mark.soak
async def test_each_snapshot_during_continuous_commits_holds_an_intact_git_repository(home: StoreHost) -> None:
    """The checks come after the commits. Otherwise the repository grows during each, and the next takes longer."""
    names, corrupt = list(map(str, range(100))), 0
    with writing(await home.create_live(), _COMMITS):
        for name in names:
            await home.take(name)
    for name in names:
        fsck = ["git", "-C", home.directory.snapshot(name) / DATA, "fsck", "--no-dangling"]
        corrupt += bool(subprocess.run(fsck, capture_output=True, check=False).returncode)  # noqa: ASYNC221
    assert corrupt == 0
