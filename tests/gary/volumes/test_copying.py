"""Tests of copying data between two hosts, with real transfer workers, rsync and files."""

from __future__ import annotations

import asyncio
import mmap
import os
import random
import shutil
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.images.io_requests import Keep, RevokeTickets
from gary.core.io.data_requests import CopyData, CountCopied, KeepCopies, SwitchToCopy
from gary.volumes import paths, rsync
from gary.volumes.base import FoundData
from gary.volumes.rsync import Comparison, Speedup
from tests.engines.gates import gate
from tests.gary.transfer.workers import APP
from tests.gary.volumes.hosts import (
    COPY,
    VOLUME,
    Host,
    described,
    path_mount,
    rsync_processes,
    shell,
    small_disk,
    write,
)

pytestmark = pytest.mark.long

EVERY_KIND = r"""
mkdir -p empty nested/deep
echo one > nested/deep/linked; ln nested/deep/linked linked-too
echo owned > owned; chown 1:4000000 owned; chmod 2750 owned
echo root > setuid; chown 70:70 setuid; chmod 4755 setuid
echo secret > closed; chown 70 closed; chmod 0 closed
echo program > capable; setcap cap_net_bind_service=ep capable
setfacl -m u:1:r,g:4321:rw owned; setfacl -d -m u:70:rwx nested
setfattr -n user.note -v text owned; setfattr -n user.a/b -v 0x00ff nested
truncate -s 8M sparse; echo end >> sparse
echo bytes > "$(printf 'not-utf8-\377\nline')"; ln -s "$(printf '/etc/\376')" symlink
echo rules > .rsync-filter; mkfifo -m 640 fifo; mknod whiteout c 0 0
python3 -c "import socket; socket.socket(socket.AF_UNIX).bind('socket')"
chmod 660 socket; mknod -m 666 device c 1 5
chown 70:71 .; chmod 2710 .; setfattr -n user.root -v yes .
"""


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def prepared(source: Host, target: Host) -> tuple[FoundData, ...]:
    data = await source.find(VOLUME)
    await target.ask(target.preparing(*data))
    return data


async def endless_pass(source: Host, target: Host) -> tuple[CopyData, asyncio.Task[str]]:
    """Start a pass that would take an hour, and return once it has copied something."""
    shell(source.create_volume(VOLUME.name), "echo a > a; truncate -s 1T holes")
    request = CopyData(COPY, await source.offer(await prepared(source, target), is_final=False), is_final=False)
    copying = asyncio.create_task(target.refusal(request))
    await until(lambda: any(target.stages()[0].rglob("holes")) or copying.done())
    return request, copying


async def test_a_copy_preserves_every_kind_of_file_and_attribute(source: Host, target: Host) -> None:
    original = source.create_volume(VOLUME.name)
    shell(original, EVERY_KIND + "setfattr -n security.of-the-host -v label capable")
    data = await prepared(source, target)
    await target.pull(source, data, is_final=False)
    assert [stage.stat().st_mode & 0o777 for stage in target.stages()] == [0o700]
    assert not target.docker.volumes
    await target.pull(source, data, is_final=True)
    assert await target.switch() == ()
    await target.ask(KeepCopies(frozenset()))
    copy = target.docker.path(VOLUME.name)
    os.removexattr(original / "capable", "security.of-the-host")
    assert described(copy) == described(original)
    assert (copy / "sparse").stat().st_blocks < 100
    assert not target.stages()
    assert target.content.counters["data_passes"] == 2


@pytest.mark.parametrize("link", ["ln", "cp"])
async def test_the_final_pass_finds_changes_that_size_and_time_hide(source: Host, target: Host, link: str) -> None:
    original = source.create_volume(VOLUME.name)
    shell(original, f"mkdir gone becomes-file; touch gone/file becomes-file/x; echo same > a; {link} a b; {link} a c")
    shell(original, "echo 1111 > rewritten; echo 1111 > mapped; cp a d; cp a e; setfacl -m u:1:r a")
    shell(original, "setfattr -n user.gone -v x a; chmod 4755 d; setcap cap_chown=p d")
    data = await prepared(source, target)
    await target.pull(source, data, is_final=False)
    times = {name: (original / name).stat().st_mtime_ns for name in ("rewritten", "mapped", "b", "c")}
    with (original / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:4] = b"2222"
    shell(original, "echo 2222 > rewritten; rm -r gone becomes-file b c; touch becomes-file; echo diff > b; cp a c")
    shell(original, "setfattr -x user.gone a; setfacl -b a; chown 7 d; chmod 4755 d; setcap cap_chown=p d; ln -f d e")
    for name, time_ns in times.items():
        os.utime(original / name, ns=(time_ns, time_ns))
    assert "not complete" in await target.refusal(SwitchToCopy(COPY))
    await target.pull(source, data, is_final=True)
    await target.switch()
    assert described(target.docker.path(VOLUME.name)) == described(original)


@pytest.mark.parametrize("holes", ["", "truncate -s 8M sparse; echo end >> sparse"])
async def test_the_final_pass_sends_and_writes_little_of_a_large_file(source: Host, target: Host, holes: str) -> None:
    original = source.create_volume(VOLUME.name)
    shell(original, "seq 1000000 > pages; head -c 99999 /dev/zero >> pages; cp pages shrinks")
    data = await prepared(source, target)
    await target.pull(source, data, is_final=False)
    staged = next(target.stages()[0].rglob("pages")).stat().st_ino
    shell(original, "dd if=/dev/zero of=pages bs=8k seek=9 count=3 conv=notrunc; truncate -s 12345 shrinks")
    shell(original, f"echo end >> pages; {holes}")
    await target.pull(source, data, is_final=True)
    await target.switch()
    copy = target.docker.path(VOLUME.name)
    assert described(copy) == described(original)
    assert (copy / "pages").stat().st_ino == staged
    assert not holes or (copy / "sparse").stat().st_blocks < 100
    assert target.content.counters["data_received_bytes"] < (original / "pages").stat().st_size


def test_a_source_that_cannot_list_its_files_in_time_assumes_large_and_sparse_ones(
    source: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    for limit_s, expected in ((60.0, {Speedup.DENSE, Speedup.SMALL_BLOCKS}), (0.0, set())):
        monkeypatch.setattr(rsync, "_SURVEY_S_MAX", limit_s)
        with paths.opened(source.files) as data:
            assert rsync.agreed_speedups(data, Comparison.NONE, ["dense", "small-blocks", "unknown"]) == expected


async def test_bind_mounts_of_a_directory_and_of_a_single_file_are_copied(source: Host, target: Host) -> None:
    directory, file = write(source.files / "a/b/file", "data").parent, write(source.files / "single.db", "single")
    shell(source.files, "chown 70:71 single.db a/b; chmod 640 single.db; setfattr -n user.x -v y single.db")
    data = await source.find(path_mount(directory), path_mount(file))
    assert [(found.is_file, found.files) for found in data] == [(False, 2), (True, 1)]
    await target.ask(target.preparing(*data, is_former=True))  # Both hosts have the same files.
    await target.pull(source, data, is_final=True)
    expected = described(directory), described(file)
    shutil.rmtree(directory)
    file.unlink()
    assert await target.switch() == ()
    assert (described(directory), described(file)) == expected


async def test_files_that_vanish_fail_only_the_final_pass(source: Host, target: Host) -> None:
    original = source.create_volume(VOLUME.name)
    data = await prepared(source, target)
    for is_final in (False, True):
        write(original / "z-vanishes", "data")
        request = CopyData(COPY, await source.offer(data, is_final=is_final), is_final)
        with gate(original / "a-gate") as is_reached:
            copying = asyncio.create_task(target.io.answer(request))
            await until(is_reached)
            (original / "z-vanishes").unlink()
        answer = await copying
        assert "vanished" in str(answer) if is_final else answer is None
    assert "not complete" in await target.refusal(SwitchToCopy(COPY))


async def test_a_volume_that_is_being_removed_on_the_source_fails_the_pass(source: Host, target: Host) -> None:
    original = source.create_volume(VOLUME.name)
    request = CopyData(COPY, await source.offer(await prepared(source, target), is_final=True), is_final=True)
    with gate(original / "gate") as is_reached:
        copying = asyncio.create_task(target.refusal(request))
        await until(is_reached)
        source.docker.volumes.clear()
    assert "removed or replaced on the source" in await copying
    assert "not complete" in await target.refusal(SwitchToCopy(COPY))


async def test_a_ticket_is_only_for_its_data_and_its_kind_of_pass(source: Host, target: Host) -> None:
    source.create_volume(VOLUME.name)
    data, other = await prepared(source, target), await source.find(path_mount(source.files))
    for offered in (other, (*data, *other)):
        request = CopyData(COPY, await source.offer(offered, is_final=False), is_final=False)
        assert "does not grant access" in await target.refusal(request)
    request = CopyData(COPY, await source.offer(data, is_final=False), is_final=True)
    assert "not for a final pass" in await target.refusal(request)


async def test_a_link_that_appears_in_the_path_after_the_offer_is_not_followed(source: Host, target: Host) -> None:
    write(source.files / "private/data/secret", "secret")
    data = await source.find(path_mount(write(source.files / "app/data/file", "data").parent))
    await target.ask(target.preparing(*data, is_former=True))
    request = CopyData(COPY, await source.offer(data, is_final=False), is_final=False)
    shell(source.files, "mv app moved; ln -s private app")
    assert "replaced with a symbolic link" in await target.refusal(request)


@pytest.mark.parametrize("filler", ["source", "target"])
async def test_a_full_disk_fails_the_copy_and_cleanup_frees_it(source: Host, target: Host, filler: str) -> None:
    original = source.create_volume(VOLUME.name)
    (original / "big").write_bytes(random.Random(1).randbytes(4 * 2**20))
    with small_disk(target.docker.root, 8):
        data = await source.find(VOLUME)
        assert "the copy needs 9 MB" in await target.refusal(target.preparing(*data))
        await target.ask(target.preparing(replace(data[0], largest_bytes=0)))
        await target.pull(source, data, is_final=False)
        shell(original if filler == "source" else target.docker.root, f"cp {original}/big more || true")
        request = CopyData(COPY, await source.offer(data, is_final=True), is_final=True)
        assert "No space left on device" in await target.refusal(request)
        assert "not complete" in await target.refusal(SwitchToCopy(COPY))
        await target.ask(KeepCopies(frozenset()))
        assert not target.stages()


@pytest.mark.parametrize("side", ["source", "target"])
async def test_rsync_has_ended_when_a_copy_is_dropped(source: Host, target: Host, side: str) -> None:
    request, copying = await endless_pass(source, target)
    await source.io.answer(Keep({}))  # The deployment has no images here.
    await asyncio.gather(*(host.ask(KeepCopies(frozenset({COPY}))) for host in (source, target)))
    if side == "target":
        await until(lambda: target.content.open_cache().worker.copied)
        assert await target.ask(CountCopied(COPY)) > 0
    own = [pid for pid in rsync_processes() if (b"--sender" in command_line(pid)) == (side == "source")]
    assert own
    await {"source": source, "target": target}[side].ask(KeepCopies(frozenset()))
    assert not any(map(command_line, own))
    await copying
    assert await target.ask(CountCopied(COPY)) == 0
    assert await target.refusal(request)
    assert bool(target.stages()) == (side == "source")


async def test_revoking_the_ticket_ends_the_pass(source: Host, target: Host) -> None:
    _, copying = await endless_pass(source, target)
    await source.io.answer(RevokeTickets(APP, "target"))
    assert "connection" in await copying


async def test_rsync_dies_with_the_transfer_worker(source: Host, target: Host) -> None:
    _, copying = await endless_pass(source, target)
    running = rsync_processes()
    children = map(int, Path("/proc/thread-self/children").read_text().split())  # noqa: ASYNC240
    workers = [pid for pid in children if "gary.transfer.worker" in str(command_line(pid))]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in running if number is signal.SIGSTOP else workers:
            os.kill(pid, number)  # A stopped rsync cannot notice that its connection has closed.
    assert "exited" in await copying
    await until(lambda: not any(map(command_line, running)))


def command_line(pid: int) -> bytes:
    """Return the command line of a process, which is empty once it has ended."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return b""
