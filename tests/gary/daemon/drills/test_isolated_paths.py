"""A host refuses the bind mounts through which a drill or a duplicate could act outside itself."""

import asyncio
import os
from pathlib import Path

import pytest

from gary.core.host.host_policy import Policy
from gary.daemon.access import host_access
from gary.runtime.errors import StartRefused
from gary.spec import Mount, MountType, Service, host_data
from gary.spec.drills import Drill
from gary.spec.isolation import path_prefix

DRILL = Drill("shop", "ab" * 16, "0123abcd", "ff")


def check(path, is_isolated=True):
    service = Service("web", mounts=(Mount(MountType.BIND, str(path), "/in", read_only=True),), is_isolated=is_isolated)
    asyncio.run(host_access.check_paths(Policy(), DRILL.name, service))


def test_a_read_only_directory_must_not_contain_a_pipe(tmp_path):
    (tmp_path / "spool").mkdir()
    check(tmp_path)
    os.mkfifo(tmp_path / "spool/pickup")
    check(tmp_path, is_isolated=False)
    for path in (tmp_path, tmp_path / "spool/pickup"):
        with pytest.raises(StartRefused, match="pickup is a socket, pipe or device"):
            check(path)


def test_a_link_in_copied_data_must_not_lead_out_of_it(tmp_path, monkeypatch):
    monkeypatch.setattr(host_data, "APPLICATIONS_DIRECTORY", str(tmp_path))
    data = Path(f"{path_prefix(DRILL)}data")
    (data / "files").mkdir(parents=True)
    (data / "wal").symlink_to(tmp_path / "shop/wal")
    check(data / "files")
    with pytest.raises(StartRefused, match="outside its data"):
        check(data / "wal")
