"""After the agent and its worker are killed at any step, an upload arrives whole, and nothing else stays."""

from __future__ import annotations

import io
import tarfile
from itertools import count
from pathlib import Path

import pytest

from gary.core.images.io_requests import Fetch, PrepareMounts
from gary.spec import Mount, MountType, Payload, Service
from gary.uploads.content_hashes import content_hash_of
from tests.engines.requirement import require_copying
from tests.gary.transfer import workers
from tests.gary.transfer.workers import APP, BLOB, DATA
from tests.gary.volumes.hosts import host, write
from tests.gary.volumes.killing import ALL_CHANGES, is_killed_at

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("name", ["folder", "folder/file"])
async def test_a_bind_mount_gets_its_files_after_a_kill_at_any_step(tmp_path: Path, name: str) -> None:
    require_copying()
    write(tmp_path / "local" / "folder" / "file", "uploaded")
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w") as tar:
        tar.add(tmp_path / "local" / name, ".")
    payload, imprint = Payload.of(archive.getvalue()), content_hash_of(tmp_path / "local" / name)
    for step in count():
        async with host(tmp_path / str(step)) as here:
            path = here.files / "project" / "data"
            mount = Mount(MountType.BIND, str(path), "/data", beside="data", payload=payload, imprint=imprint)
            service = Service("db", image="db", mounts=(mount,))
            request = PrepareMounts(APP, "1", "docker", service, frozenset({str(path)}))
            was_killed = await is_killed_at(step, here, request, calls=(*ALL_CHANGES, "chmod", "link", "linkat"))
            await here.ask(request)
            assert (content_hash_of(path), list(path.parent.iterdir())) == (imprint, [path])
            assert path.parent.stat().st_mode & 0o777 == 0o700
        if not was_killed:
            break
    assert step > 5


async def test_a_blob_is_fetched_after_a_kill_at_any_step(tmp_path: Path) -> None:
    require_copying()
    source = workers.Host(tmp_path / "source")
    source.holding(DATA)
    for step in count():
        async with host(tmp_path / str(step)) as here:
            was_killed = await is_killed_at(step, here, request := Fetch(APP, BLOB, (source.source(BLOB),)))
            await here.ask(request)
            assert [path.read_bytes() == DATA for path in (here.config.content_dir / APP).iterdir()] == [True]
        if not was_killed:
            break
    source.server.keep(())
    assert step > 1
