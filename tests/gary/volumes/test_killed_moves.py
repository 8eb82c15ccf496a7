"""After the target's agent and its rsync are killed at any step, a move continues."""

from __future__ import annotations

from itertools import count

import pytest

from gary.core.io.data_requests import CopyData, KeepCopies, SwitchToCopy
from tests.gary.volumes.hosts import COPY, VOLUME, Host, described, host, write
from tests.gary.volumes.killing import is_killed_at

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("phase", ["prepare", "copy", "switch"])
async def test_a_move_ends_with_all_data_after_a_kill_at_any_step(source: Host, phase: str) -> None:
    volume = write(source.create_volume(VOLUME.name) / "folder" / "file", "moved").parents[1]
    data = await source.find(VOLUME)
    for step in count():
        async with host(source.files.parent.with_name(str(step))) as target:
            write(target.create_volume(VOLUME.name) / "file", "former")
            prepare, was_killed = target.preparing(*data, is_former=True), False
            if phase == "prepare":
                was_killed = await is_killed_at(step, target, prepare)
            if phase == "copy":
                await target.ask(prepare)
                copy = CopyData(COPY, await source.offer(data, is_final=True), True)
                was_killed = await is_killed_at(step, target, prepare, copy)
            await target.ask(prepare)
            await target.pull(source, data, is_final=True)
            if phase == "switch":
                was_killed = await is_killed_at(step, target, SwitchToCopy(COPY))
            (former,) = await target.switch()
            assert described(target.docker.path(VOLUME.name)) == described(volume)
            assert (target.docker.path(former) / "file").read_text() == "former"
            await target.ask(KeepCopies(frozenset()))
            assert target.stages() == []
        if not was_killed:
            break
    assert step > 1
