"""Tests of reading ``config.json`` and ``.dockerignore`` with Windows encodings and line endings."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from gary.cli.exit_codes import BadInput
from gary.cli.images.build_contexts import check
from gary.cli.images.registry_credentials import read_credentials
from gary.compose import Source, read


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16-le", "utf-16-be"])
def test_registry_credentials_are_found_in_any_encoding(
    encoding: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = '\ufeff{"auths": {"r.example": {"username": "me"}}}\r\n'
    (tmp_path / "config.json").write_bytes(text.encode(encoding))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    assert list(read_credentials(["r.example/app"])) == ["r.example/app"]


def test_a_dockerignore_that_docker_cannot_read_stops_the_build(tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    builds = read([Source(tmp_path / "compose.yaml", "services: {a: {build: .}}")], {}.get, name="app").builds
    (tmp_path / ".dockerignore").write_bytes(codecs.BOM_UTF8 + b".env\r\n.git\r\n")
    check(builds)
    for data in (".env\r\n".encode("utf-16"), b".env\r.git\r"):
        (tmp_path / ".dockerignore").write_bytes(data)
        with pytest.raises(BadInput) as raised:
            check(builds)
        assert "would not apply its patterns" in raised.value.problems[0]
