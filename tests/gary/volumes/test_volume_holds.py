"""A volume that cannot be protected from a prune stops a move, unless the disk is full."""

from __future__ import annotations

from pathlib import Path

from gary.core.io.data_requests import OfferData
from tests.engines.requirement import require_copying
from tests.gary.volumes.hosts import COPY, VOLUME, host, small_disk


async def test_data_is_offered_without_a_hold_only_from_a_full_disk(tmp_path: Path) -> None:
    require_copying()
    async with host(tmp_path / "source") as source:
        source.docker.can_start = False
        source.create_volume(VOLUME.name)
        request = OfferData(COPY, source.owner, await source.find(VOLUME), False, "target")
        assert "cannot protect the volume shop_data from a prune" in await source.refusal(request)
        with small_disk(source.docker.root, 4):
            source.create_volume(VOLUME.name)
            assert await source.ask(request)
