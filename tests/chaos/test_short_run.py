"""A short chaos run. Its time limits are tripled for loaded machines; the rules for data are unchanged."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.chaos.__main__ import main
from tests.engines.conftest import KEEP_LOGS
from tests.engines.requirement import docker_compose, require_btrfs, require_engines, require_programs

pytestmark = [pytest.mark.engine, pytest.mark.soak]

FAULTS = (
    "gap:db",
    "pause:db",
    "small-mtu:address",
    "broken-path:db",
    "new-address:other",
    "clone:db",
    "full-disk:other",
    "hung-engine:address",
    "disk-errors:db",
    "many-workers:db",
    "memory-leak:db",
)


@pytest.mark.timeout(1200)
def test_an_application_keeps_serving_and_keeps_its_data_on_broken_hosts(tmp_path: Path) -> None:
    require_engines()
    require_btrfs()
    require_programs("go", "nft", "mkfs.ext4")
    docker_compose()
    output = Path(os.environ.get(KEEP_LOGS, tmp_path), "chaos")
    assert main([*FAULTS, "--slack=3", "--hold=0", f"--output={output}"]) == 0
