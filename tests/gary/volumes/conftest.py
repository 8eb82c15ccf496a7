"""Provides the two hosts of a copy."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gary.daemon.replication import disk_image_growth
from gary.volumes.replication import disk_image_sizes
from tests.engines.requirement import require_copying
from tests.gary.volumes.hosts import Host, host
from tests.gary.volumes.replication.stores import StoreHost, store_host


@pytest.fixture
async def source(tmp_path: Path) -> AsyncIterator[Host]:
    require_copying()
    async with host(tmp_path / "source") as made:
        yield made


@pytest.fixture
async def target(tmp_path: Path) -> AsyncIterator[Host]:
    require_copying()
    async with host(tmp_path / "target") as made:
        yield made


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[StoreHost]:
    async with store_host(tmp_path / "home") as made:
        yield made


@pytest.fixture
async def holder(tmp_path: Path) -> AsyncIterator[StoreHost]:
    async with store_host(tmp_path / "holder") as made:
        yield made


@pytest.fixture
async def third(tmp_path: Path) -> AsyncIterator[StoreHost]:
    async with store_host(tmp_path / "third") as made:
        yield made


@pytest.fixture(autouse=True)
def images_grow_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_image_growth, "EVERY_S", 3600.0)


@pytest.fixture
def small_images(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_image_sizes, "LIVE_HEADROOM_BYTES", 0)
