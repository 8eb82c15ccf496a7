"""A state directory is either migrated or unchanged, whenever the agent is killed or the disk is full."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
import time
from contextlib import closing

import pytest

from gary.core.backups.catalog import decode_manifest
from gary.daemon.backups.old_manifests import current_manifest
from gary.daemon.old_state import expire_kept_state, open_storage
from gary.migration.state_directory import try_migration
from gary.model import formats
from gary.model.errors import StorageFailed
from gary.storage.base import AppendChanges
from gary.storage.kept_state import KEPT_S, kept_state
from gary.storage.sqlite import FILE_NAME, SqliteStorage
from tests.archives import extract_all
from tests.gary.state.recorded import HERE
from tests.gary.volumes.killing import is_call_killed_at


@pytest.fixture
def state(tmp_path):
    with tarfile.open(HERE / "0.17.0" / "member.tar.xz") as archive:
        extract_all(archive, tmp_path / "state")
    return tmp_path / "state"


def contents(directory, opened=SqliteStorage):
    with closing(opened(directory)) as storage:
        return storage.load()


def migrate(directory):
    return contents(directory, open_storage)


def kept(directory):
    """Take the way back, and return what the earlier release would find."""
    (back := directory.parent / "back").mkdir(mode=0o700, exist_ok=True)
    shutil.copyfile(kept_state(directory), back / FILE_NAME)
    return contents(back)


def copied(state, name):
    return shutil.copytree(state, state.parent / str(name))


def test_the_old_state_is_kept_in_a_private_file_and_a_second_start_leaves_it_alone(state):
    old, new = contents(state), migrate(state)
    assert (old.needed, new.needed, new.documents.keys()) == (8, formats.READS, old.documents.keys())
    assert migrate(state) == new
    assert (kept(state), kept_state(state).stat().st_mode & 0o777) == (old, 0o600)


@pytest.mark.long
def test_a_kill_before_any_change_of_the_disk_leaves_the_old_or_the_new_state(state):
    old, new = contents(state), migrate(copied(state, "whole"))
    calls = ("pwrite64", "fsync", "fdatasync", "ftruncate", "rename", "unlink")
    step, found = 0, set()
    while is_call_killed_at(step := step + 1 + step // 40, open_storage, directory := copied(state, step), calls=calls):
        left = contents(directory)
        assert left in (old, new), step
        found.add(left.needed)
        assert (migrate(directory), kept(directory)) == (new, old), step
    assert found == {8, formats.READS}


def test_a_full_disk_changes_nothing_and_the_next_start_migrates(state):
    old, new = contents(state), migrate(copied(state, "whole"))
    limited = """import resource, signal, sys, pathlib
from gary.daemon.old_state import open_storage
from gary.model.errors import StorageFailed
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
for limit in range(0, 1 << 20, 4096):
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
    try:
        open_storage(pathlib.Path(sys.argv[1])).close()
        break
    except StorageFailed as error:
        print(error)"""
    errors = subprocess.check_output([sys.executable, "-B", "-c", limited, state], text=True).splitlines()
    assert sum("cannot migrate the state to format" in line for line in errors) > 3
    assert (contents(state), kept(state)) == (new, old)
    assert sorted(path.name for path in state.glob(f"{FILE_NAME}*")) == [FILE_NAME, kept_state(state).name]


def test_a_trial_beside_a_running_agent_changes_nothing_and_finds_damage_in_its_log(state):
    with closing(SqliteStorage(state)) as running:
        old, files = running.load(), sorted(state.iterdir())
        try_migration(state)
        assert (running.load(), sorted(state.iterdir())) == (old, files)
        running.write([AppendChanges(min(old.documents), (b"damaged",))])
        with pytest.raises(StorageFailed, match="is corrupt"):
            try_migration(state)
        assert sorted(state.iterdir()) == files


async def test_the_kept_state_is_deleted_after_a_week(state):
    migrate(state)
    os.utime(kept_state(state), (0, time.time() - KEPT_S))
    await expire_kept_state(state)
    assert not kept_state(state).exists()


@pytest.mark.parametrize("is_new", [True, False])
def test_only_old_data_imports_the_migration(state, is_new):
    if is_new:
        migrate(state)
    script = """import sys, pathlib, gary.daemon.daemon
gary.daemon.daemon.open_storage(pathlib.Path(sys.argv[1]))
print("gary.migration" in sys.modules)"""
    assert subprocess.check_output([sys.executable, "-c", script, state], text=True) == f"{not is_new}\n"


def test_an_old_manifest_is_migrated_when_it_is_read():
    web = {"image": "web", "service_labels": {"gary.unless-stopped": "true", "gary.release": "0.18"}}
    old = {"format": 1, "parts": [], "content": "", "hosts": [], "left_out": []}
    data = current_manifest(json.dumps({**old, "spec": {"name": "shop", "services": {"web": web}}}).encode())
    (service,) = decode_manifest(data).spec.services
    assert (service.is_unless_stopped, service.service_labels, current_manifest(data)) == (True, (), data)
    for invalid in (b"{", b"[]", json.dumps({**old, "spec": 1}).encode()):
        with pytest.raises(ValueError, match="its manifest is"):
            decode_manifest(current_manifest(invalid))
