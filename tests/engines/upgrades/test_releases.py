"""Tests that a past release is installed only once, and never partially."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.engines.releases import ReleaseError, former_python, once


def test_a_directory_that_is_requested_concurrently_is_filled_once(tmp_path: Path) -> None:
    filled = []
    second = threading.Barrier(2)

    def fill() -> None:
        filled.append("")
        with pytest.raises(threading.BrokenBarrierError):
            second.wait(timeout=0.2)  # a concurrent fill would pass the barrier

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda _: once(tmp_path / "release", fill), range(2)))

    assert len(filled) == 1


def test_a_partially_filled_directory_is_filled_again(tmp_path: Path) -> None:
    directory = tmp_path / "release"

    def fail() -> None:
        (directory / "half").touch()
        raise InterruptedError

    with pytest.raises(InterruptedError):
        once(directory, fail)
    once(directory, (directory / "whole").touch)

    assert not (directory / "half").exists()
    assert (directory / "whole").exists()


def test_a_python_that_past_releases_do_not_support_is_skipped(tmp_path: Path) -> None:
    missing, unfit, fit = (tmp_path / name for name in ("missing", "unfit", "fit"))
    unfit.symlink_to("/bin/false")
    fit.symlink_to("/bin/true")

    assert former_python([str(missing), str(unfit), str(fit)]) == str(fit)
    with pytest.raises(ReleaseError, match=r"put python3\.11 or python3\.12"):
        former_python([str(missing), str(unfit)])
