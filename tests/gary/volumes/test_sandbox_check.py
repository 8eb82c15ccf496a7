"""Tests of hosts that restrict bubblewrap: data is copied where that is possible, and the checks fail elsewhere."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from gary.core.io.backup_requests import Access, ListSnapshots
from gary.core.io.data_requests import CheckDataHost, CheckReplicationHost, FindData
from gary.core.io.snapshot_requests import OpenStore, ReserveSpace
from gary.spec.repositories import repository
from gary.volumes.errors import DataError
from gary.volumes.sandbox import Sandbox, find_program
from gary.volumes.sandbox_check import check_copying, check_receiving
from tests.engines.requirement import require_btrfs, require_c_compiler, require_copying, require_programs
from tests.gary.transfer.workers import APP
from tests.gary.volumes import features
from tests.gary.volumes.hosts import COPY, VOLUME, Host, write
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = pytest.mark.long

DENIAL = (
    "cannot use root's capabilities in bubblewrap: chown: changing ownership of 'file': Operation not permitted; "
    "allow them for the agent only, in its systemd unit or the AppArmor or SELinux policy"
)


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory whose programs replace those of the system."""
    require_copying()
    require_btrfs()
    require_c_compiler()
    require_programs("restic")
    (directory := tmp_path / "programs").mkdir()
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    return directory


def confine(programs: Path, *options: str, denied: str = "CAP_", always: bool = True) -> None:
    macros = (f'-DBWRAP="{find_program("bwrap")}"', f'-DDENIED="{denied}"', f"-DALWAYS={int(always)}")
    source = Path(__file__).with_name("confined_bwrap.c")
    subprocess.run(["cc", *macros, *options, "-o", programs / "bwrap", source], check=True)


@pytest.mark.usefixtures("small_images")
@pytest.mark.parametrize("feature", features.ALL)
async def test_each_feature_works_despite_a_profile_for_the_path_of_bubblewrap(
    programs: Path, tmp_path: Path, feature: features.Feature
) -> None:
    confine(programs, always=False)
    directly = [programs / "bwrap", "--bind", "/", "/", "--cap-drop", "ALL", "--cap-add", "CAP_CHOWN"]
    ended = subprocess.run([*directly, "chown", "1", programs], capture_output=True, check=False)  # noqa: ASYNC221
    assert b"Operation not permitted" in ended.stderr
    await feature(tmp_path / "hosts")


async def test_every_check_gives_the_cause_and_a_fix_if_capabilities_are_denied(programs: Path, source: Host) -> None:
    confine(programs)
    source.create_volume(VOLUME.name)
    access = Access(COPY, APP, "shop", repository(str(source.files / "repository"), b"RESTIC_PASSWORD=horse\n"))
    assert await source.refusal(CheckDataHost()) == DENIAL
    assert await source.refusal(FindData(source.owner, (VOLUME,))) == DENIAL
    assert await source.refusal(ListSnapshots(access, may_create=True)) == DENIAL
    assert await source.io.answer(CheckReplicationHost()) == (DENIAL,)
    assert await source.refusal(OpenStore(STORE)) == DENIAL
    assert not list(source.config.stores_dir.glob("*"))


@pytest.mark.usefixtures("small_images")
async def test_a_host_that_is_denied_capabilities_later_still_opens_and_sends_its_data(
    programs: Path, home: StoreHost, holder: StoreHost, source: Host
) -> None:
    await home.create_live()
    await holder.open()
    await holder.restart()
    await source.restart(replication_dir=holder.config.stores_dir)
    confine(programs)
    await home.restart()
    await home.take("1")
    pull = await home.offer("1")
    assert await holder.refusal(pull) == DENIAL
    assert await source.refusal(ReserveSpace(STORE, source.owner, (VOLUME,))) == DENIAL
    (programs / "bwrap").unlink()
    await holder.ask(pull)
    assert await holder.names() == ["1"]


@pytest.mark.parametrize("capability", ["DAC_OVERRIDE", "CHOWN", "FOWNER", "FSETID"])
async def test_the_check_of_copies_notices_one_denied_capability(programs: Path, capability: str) -> None:
    confine(programs, denied=f"CAP_{capability}")
    with pytest.raises(DataError, match=r"cannot use root's capabilities in bubblewrap: (cat|chown|chmod): "):
        await check_copying()


@pytest.mark.parametrize("capability", ["SYS_ADMIN", "SYS_CHROOT"])
async def test_a_host_that_cannot_receive_snapshots_can_still_move_data(programs: Path, capability: str) -> None:
    confine(programs, denied=f"CAP_{capability}")
    await check_copying("rsync")
    with pytest.raises(DataError, match=r"cannot use root's capabilities in bubblewrap: (unshare|chroot): "):
        await check_receiving()


async def test_a_static_bubblewrap_is_started_directly(programs: Path) -> None:
    confine(programs, "-static", always=False)
    assert await Sandbox(()).run("echo", "confined") == "confined\n"


@pytest.mark.parametrize(
    ("name", "code", "message"),
    [
        ("bwrap", "#!/bin/sh\necho Unknown option >&2; exit 1", "cannot start bubblewrap: Unknown option; upgrade it"),
        ("bwrap", "\x7fELF\x02\x01", "cannot read .*/bwrap: .*; install its package again"),
        (
            "rsync",
            "#!/bin/sh\nexec /opt/rsync",
            "cannot run rsync in bubblewrap: .*not found; install the package rsync",
        ),
    ],
)
async def test_the_check_names_a_program_that_does_not_work(programs: Path, name: str, code: str, message: str) -> None:
    write(programs / name, code).chmod(0o755)
    with pytest.raises(DataError, match=message):
        await check_copying("rsync")
