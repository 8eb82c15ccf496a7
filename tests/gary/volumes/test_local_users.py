"""Devices, setuid files and file capabilities in a copy give the users of its host nothing, and stay as they are."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from gary.core.io.data_requests import KeepCopies
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.volumes.base import FoundData
from gary.volumes.errors import DataError
from tests.gary.volumes.hosts import COPY, VOLUME, Host, described, path_mount, shell, small_disk, write
from tests.gary.volumes.replication.live import exporting, importing, live_path, removing_images
from tests.gary.volumes.replication.stores import STORE

pytestmark = pytest.mark.long

USER = 54321
MAKE = {
    "setuid": "cp /usr/bin/id setuid; chmod 4755 setuid",
    "setgid": "cp /usr/bin/id setgid; chmod 2755 setgid",
    "capable": "cp /usr/bin/cat capable; setcap cap_dac_read_search=ep capable",
    "device": "mknod -m 666 device c 1 5",
}
USE = {
    "setuid": '"$0" -u | grep -x 0',
    "setgid": '"$0" -g | grep -x 0',
    "capable": '"$0" /proc/self/status | grep "^CapEff.*4$"',
    "device": 'head -c 1 "$0"',
}
ALL = "; ".join(MAKE.values())


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Unlike pytest's own, it is open to ``USER``, and to no other user."""
    directory = Path(tempfile.mkdtemp())
    os.chown(directory, USER, USER)
    try:
        with removing_images(directory):
            yield directory
    finally:
        shutil.rmtree(directory)


def usable(host: Host) -> list[Path]:
    """Return the files on ``host`` from which an ordinary user gains something."""

    def gains(path: Path) -> bool:
        command = ["sh", "-c", USE[path.name], path]
        ended = subprocess.run(command, user=USER, group=USER, extra_groups=[], capture_output=True, check=False)
        return ended.returncode == 0

    return [path for path in host.files.parent.rglob("*") if path.name in USE and gains(path)]


async def fill(host: Host, script: str, *data: FoundData, copy: str = COPY) -> list[dict[str, object]]:
    """Stage a copy that ``script`` writes, as a move or a restore does. Return what each mount has."""
    await host.ask(host.preparing(*data, copy=copy, is_former=True))
    async with host.data.copies.staging.filling(copy, is_final=True) as prepared:
        for stage in prepared.stages:
            shell(stage.writable, script if stage.is_file else f"rm -rf data; mkdir -p data/in; cd data/in; {script}")
    return [described(stage.data) for stage in prepared.stages]


@pytest.mark.parametrize("kind", MAKE)
async def test_a_copy_is_of_no_use_to_local_users_in_its_stage_in_place_or_set_aside(target: Host, kind: str) -> None:
    path = target.files / "data"
    shell(write(path / "file", "earlier").parent, MAKE[kind])
    assert usable(target) == [path / kind]
    earlier = described(path)
    staged = await fill(target, MAKE[kind], FoundData(path_mount(path)), FoundData(VOLUME))
    assert usable(target) == [path / kind]
    (aside,) = await target.switch()
    assert usable(target) == []
    assert [described(place.resolve()) for place in (path, target.docker.path(VOLUME.name))] == staged
    assert described(Path(aside, "data")) == earlier


async def test_a_hidden_path_can_be_switched_to_again_found_and_replaced(target: Host) -> None:
    data = FoundData(path_mount(path := target.files / "new/data"))
    file = FoundData(path_mount(target.files / "setuid"), is_file=True)
    for copy in (COPY, COPY, "later"):
        staged = await fill(target, ALL, data, copy=copy)
        aside = await target.switch(copy)
        assert (await target.switch(copy), len(aside)) == (aside, copy == "later")
        assert (usable(target), [described(path.resolve())]) == ([], staged)
    assert [found.files for found in await target.find(data.mount)] == [6]
    await fill(target, MAKE["setuid"] + "; mv setuid data", file, copy="file")
    await target.switch("file")
    await target.ask(KeepCopies(frozenset()))
    assert (usable(target), (target.files / "setuid").stat().st_mode & 0o7777) == ([], 0o4755)


@pytest.mark.parametrize(
    ("parent", "script", "is_hidden"),
    [
        ("chmod 755 .", "chmod 2775 .; mknod whiteout c 0 0; mkfifo fifo; ln -s /usr/bin/su link", False),
        ("chmod 700 .", ALL, False),
        (f"chmod 700 .; chown {USER} .", ALL, True),
        (f"chmod 710 .; chgrp {USER} .", ALL, True),
        (f"chmod 700 .; setfacl -m u:{USER}:x .", ALL, True),
    ],
    ids=["harmless", "closed", "owner", "group", "acl"],
)
async def test_a_path_is_hidden_only_if_a_user_would_gain(
    target: Host, parent: str, script: str, is_hidden: bool
) -> None:
    shell(target.files, parent)
    await fill(target, script, FoundData(path_mount(path := target.files / "data")))
    await target.switch()
    assert (usable(target), path.is_symlink()) == ([], is_hidden)


async def test_a_path_that_cannot_be_hidden_is_refused_until_its_parent_is_closed(target: Host) -> None:
    with small_disk(target.files / "disk", 20) as disk:
        await target.restart(bind_dirs=(str(disk), str(allowed := target.files / "allowed")))
        for path in (disk, allowed):
            with pytest.raises(DataError, match=f"in/setuid.*only root can enter {target.files}"):
                await fill(target, MAKE["setuid"], FoundData(path_mount(path)))
        target.files.chmod(0o700)
        await fill(target, ALL, FoundData(path_mount(disk)))
        await target.switch()
        assert (usable(target), (disk / "in/setuid").exists()) == ([], True)


async def test_replicated_data_is_of_no_use_to_local_users_from_its_import_to_its_export(source: Host) -> None:
    path = source.files / "data"
    with small_disk(source.files / "disk", 20) as disk:
        for root in (path, disk, source.create_volume(VOLUME.name)):
            shell(write(root / "file", "text").parent, ALL)
        before, mounts = described(path), (path_mount(path), path_mount(disk), VOLUME)
        assert len(usable(source)) == 3 * len(MAKE)
        await source.ask(importing(source, *mounts))
        await source.ask(TakeSnapshot(STORE, "1", ""))
        assert (usable(source), described(await live_path(source, mounts[0]))) == ([], before)
        shell(await live_path(source, mounts[1]), f"rm {' '.join(MAKE)}")
        await source.ask(exporting(source, *mounts))
        assert (usable(source), described(path.resolve())) == ([], before)
