"""The cache and error handling of the compiled simulator, tested with a fake compiler."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from simulations.compilation import CompilationFailed, compiled


def fake_compiler(monkeypatch: pytest.MonkeyPatch, *, makes: Path | None = None, code: int = 0) -> None:
    """Install a fake compiler that exits with ``code``. It creates the directory ``makes``, as a concurrent build
    would.
    """

    def run(arguments: Sequence[str], **settings: Any) -> subprocess.CompletedProcess[str]:
        if makes is not None:
            makes.mkdir()
            (makes / "theirs").touch()
        return subprocess.CompletedProcess(arguments, code, "line\n" * 9 + "the reason\n", "")

    monkeypatch.setattr(subprocess, "run", run)


def test_a_build_is_cached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_compiler(monkeypatch)
    build = compiled(tmp_path)
    assert (build / "gossip/membership/swim.py").is_file()
    monkeypatch.delattr(subprocess, "run")
    assert compiled(tmp_path) == build
    assert list(tmp_path.iterdir()) == [build]


@pytest.mark.long
def test_concurrent_builds_share_one_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_compiler(monkeypatch)
    build = compiled(tmp_path / "first")
    cache = tmp_path / "second"
    fake_compiler(monkeypatch, makes=cache / build.name)
    assert [file.name for file in compiled(cache).iterdir()] == ["theirs"]
    assert [file.name for file in cache.iterdir()] == [build.name]


@pytest.mark.long
def test_a_failed_build_reports_the_reason_and_leaves_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_compiler(monkeypatch, code=1)
    with pytest.raises(CompilationFailed, match=r"the reason\nInstall a C compiler"):
        compiled(tmp_path)
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "file").touch()
    with pytest.raises(CompilationFailed, match="cannot compile the simulator in"):
        compiled(tmp_path / "file")
