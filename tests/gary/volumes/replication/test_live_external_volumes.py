"""An external volume is never replaced by an empty directory in replicated data."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.runtime.errors import VolumeMissing
from gary.spec import Mount, MountType
from tests.gary.volumes.hosts import VOLUME, Host, write
from tests.gary.volumes.replication.live import importing, removing_images
from tests.gary.volumes.replication.test_live_data import sources_at_start

pytestmark = pytest.mark.long


async def test_a_start_fails_until_the_host_has_the_external_volume(source: Host, tmp_path: Path) -> None:
    with removing_images(tmp_path):
        source.mounts = (Mount(MountType.VOLUME, "", "/data", external_name=VOLUME.name),)
        await source.ask(importing(source, VOLUME))
        with pytest.raises(VolumeMissing):
            await sources_at_start(source, VOLUME)
        write(source.create_volume(VOLUME.name) / "file", "theirs")
        for _ in range(2):
            (path,) = await sources_at_start(source, VOLUME)
            assert (path / "file").read_text() == "theirs"
