"""Tests that container logs are rotated unless the service or the engine configures logging."""

from __future__ import annotations

from contextlib import aclosing
from itertools import groupby
from pathlib import Path
from typing import Any

import pytest

from gary.runtime.docker import log_rotation
from gary.runtime.docker.log_rotation import rotation_for, sets_log_size
from tests.engines.engines import Engine
from tests.gary.runtime.docker.test_docker import bench_on, inspected


@pytest.mark.parametrize(
    ("defaults", "is_limited"),
    [
        ({"Type": "json-file", "Config": {}}, True),
        ({"Type": "json-file", "Config": None, "Size": "0B"}, True),
        ({"Type": "json-file", "Config": None, "Size": "1MB"}, False),
        ({"Type": "json-file", "Config": {"max-size": "1g"}}, False),
        ({"Type": "json-file", "Config": {"tag": "a"}}, False),
        ({"Type": "journald", "Config": {}}, False),
    ],
)
def test_only_an_engine_without_log_settings_gets_a_limit(defaults: dict[str, Any], is_limited: bool) -> None:
    assert bool(rotation_for({"HostConfig": {"LogConfig": defaults}})) is is_limited


def test_the_limit_of_podman_is_found_in_its_files(tmp_path: Path) -> None:
    (tmp_path / "containers.conf").write_text("[containers]\n#log_size_max = -1\n")
    assert not sets_log_size([str(tmp_path), str(tmp_path / "missing")])
    (tmp_path / "containers.conf.d").mkdir()
    (tmp_path / "containers.conf.d/logs.conf").write_text("[containers]\nlog_size_max = 50000\n")
    assert sets_log_size([str(tmp_path)])


@pytest.mark.engine
async def test_a_log_is_followed_across_rotations_and_existing_settings_stay(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = bench_on(engine)
    try:
        own = await bench.open().start(bench.request(index=2, log_driver="json-file"))
        assert inspected(engine, own)["HostConfig"]["LogConfig"]["Config"] == {}
        old = await bench.open().start(bench.request(index=3))
        assert inspected(engine, old)["HostConfig"]["LogConfig"]["Config"] == {"max-size": "20m", "max-file": "5"}

        monkeypatch.setitem(log_rotation._OPTIONS, "max-size", "1k")
        runtime = bench.open()
        assert (await runtime.start(bench.request(index=3))).id == old.id
        writer = await runtime.start(bench.request(bench.shell("for n in $(seq 30); do echo $n; usleep 50000; done")))
        async with aclosing(runtime.logs(writer.id, follow=True, tail=None)) as chunks:
            lines = b"".join([chunk.data async for chunk in chunks]).split()
        if engine.ask("GET", "/version")["Version"].startswith("20.10."):  # It repeats the last line of each file.
            lines = [line for line, _ in groupby(lines)]
        assert list(map(int, lines)) == list(range(1, 31))
        assert list((engine.data / "containers" / writer.id).glob("*.log.1"))
    finally:
        await bench.clean()
