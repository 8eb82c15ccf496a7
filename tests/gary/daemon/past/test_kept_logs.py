"""Copying the log of a container before its removal, and the bound on such copies."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from pathlib import Path

import pytest

from gary.daemon.past import log_files, log_keeper
from gary.daemon.past.directory import PastDirectory
from gary.daemon.past.log_files import LogFiles
from gary.daemon.past.log_keeper import LogKeeper
from gary.runtime.base import Container, ContainerState, Labels, LogChunk, LogWindow
from gary.runtime.errors import EngineUnavailable, LogUnreadable

NOW_S = int(time.time())
CONTAINER = Container("c1", "shop-web-1", Labels("shop", "web/1", "", "", ""), ContainerState.EXITED)
CHUNKS = [LogChunk("stdout", b"%d\n" % number, (NOW_S - 100 + number) * 10**9) for number in range(10)]


class Engine:
    """Sends ``script``: chunks, an event to wait for, or an error."""

    def __init__(self, *script: LogChunk | asyncio.Event | Exception) -> None:
        self._script = script

    async def timed_logs(self, container_id, window, *, follow, tail):
        for step in self._script[-tail:]:
            if isinstance(step, Exception):
                raise step
            if isinstance(step, asyncio.Event):
                await step.wait()
            else:
                yield step


@pytest.fixture
def files(tmp_path: Path) -> LogFiles:
    return LogFiles(PastDirectory(tmp_path / "past"), Counter())


@pytest.fixture
def keeper(files: LogFiles, monkeypatch: pytest.MonkeyPatch) -> LogKeeper:
    for name, value in {"SEGMENT_BYTES": 300, "COPY_WAIT_S": 0.01, "OPEN_WAIT_S": 0.2}.items():
        monkeypatch.setattr(log_keeper, name, value)
    return LogKeeper(files, Counter(), lambda: asyncio.sleep(0))


async def kept(keeper: LogKeeper, files: LogFiles) -> tuple[list[LogChunk], list[str]]:
    await keeper.finish(["shop"])
    found = files.find(["shop"], LogWindow())
    return [chunk for segment in found.segments for chunk in files.read(segment)], list(found.gaps)


async def test_a_removal_does_not_wait_for_the_rest_of_a_log_that_is_open(keeper: LogKeeper, files: LogFiles) -> None:
    removed = asyncio.Event()
    await keeper.keep(Engine(CHUNKS[0], removed, *CHUNKS[1:]), "shop", CONTAINER)
    removed.set()
    assert await kept(keeper, files) == (CHUNKS, [])
    assert [each.number for each in files.find(["shop"], LogWindow(NOW_S - 96, NOW_S - 94)).segments] == [1, 2]


async def test_an_agent_that_is_killed_during_a_copy_leaves_a_gap(keeper: LogKeeper, files: LogFiles) -> None:
    rest = asyncio.Event()
    await keeper.keep(Engine(*CHUNKS[:5], rest), "shop", CONTAINER)
    while not (on_disk := files.find(["shop"], LogWindow())).segments:  # noqa: ASYNC110 - a thread writes the file
        await asyncio.sleep(0.01)
    assert list(on_disk.gaps) == ["web/1"]
    rest.set()
    assert await kept(keeper, files) == (CHUNKS[:5], [])


@pytest.mark.parametrize("fault", [asyncio.Event, lambda: EngineUnavailable("docker", "it is down")])
async def test_a_log_that_cannot_be_copied_leaves_a_gap(keeper: LogKeeper, files: LogFiles, fault) -> None:
    await keeper.keep(Engine(fault()), "shop", CONTAINER)
    assert await kept(keeper, files) == ([], ["web/1"])


async def test_a_long_log_keeps_its_end(keeper: LogKeeper, files: LogFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_keeper, "LINES_MAX", 4)
    await keeper.keep(Engine(*CHUNKS), "shop", CONTAINER)
    assert await kept(keeper, files) == (CHUNKS[6:], ["web/1"])
    assert files.find(["shop"], LogWindow(NOW_S - 92)).gaps == {}


@pytest.mark.parametrize("script", [(), (LogUnreadable("the driver is none"),), (LogChunk("stdout", b"old\n", 1),)])
async def test_a_container_without_recent_lines_leaves_nothing(keeper: LogKeeper, files: LogFiles, script) -> None:
    await keeper.keep(Engine(*script), "shop", CONTAINER)
    assert await kept(keeper, files) == ([], [])


def test_a_flood_stays_within_the_bound_and_displaces_only_its_own_oldest_lines(
    files: LogFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_files, "SIZE_BYTES_MAX", 100_000)
    monkeypatch.setattr(log_files, "CHECK_BYTES", 30_000)
    rng = random.Random(1)
    files.write("shop", "db/1", "db", 0, CHUNKS)
    for number in range(30):
        files.write("shop", "web/1", "web", number, [LogChunk("stdout", rng.randbytes(9000), (NOW_S + number) * 10**9)])
        assert sum(file.stat().st_size for file in tmp_path.glob("past/shop/*")) <= 100_000
    found = files.find(["shop"], LogWindow())
    of_db, *of_web = found.segments
    assert (files.read(of_db), [each.number for each in of_web]) == (CHUNKS, list(range(of_web[0].number, 30)))
    assert found.gaps == {"web/1": NOW_S + of_web[0].number - 1}


def test_a_segment_that_a_power_loss_has_cut_off_is_an_error(files: LogFiles, tmp_path: Path) -> None:
    files.write("shop", "web/1", "web", 0, CHUNKS)
    (file,) = tmp_path.glob("past/shop/*")
    file.write_bytes(file.read_bytes()[:-9])
    with pytest.raises(ValueError, match="is damaged"):
        files.read(files.find(["shop"], LogWindow()).segments[0])
