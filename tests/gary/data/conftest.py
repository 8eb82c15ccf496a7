"""Provides the two hosts of a copy."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.engines.requirement import require_copying
from tests.gary.data.hosts import Host, host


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
