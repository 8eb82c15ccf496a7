"""A former version is installed once, however many tests want it, and never half."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.engines.releases import ReleaseError, former_python, once


def test_a_directory_that_several_want_at_once_is_filled_once(tmp_path: Path) -> None:
    filled = []
    second = threading.Barrier(2)

    def fill() -> None:
        filled.append("")
        with pytest.raises(threading.BrokenBarrierError):
            second.wait(timeout=0.2)  # for another one who fills it, too

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda _: once(tmp_path / "release", fill), range(2)))

    assert len(filled) == 1


def test_a_directory_that_was_left_half_filled_is_filled_anew(tmp_path: Path) -> None:
    directory = tmp_path / "release"

    def fail() -> None:
        (directory / "half").touch()
        raise InterruptedError

    with pytest.raises(InterruptedError):
        once(directory, fail)
    once(directory, (directory / "whole").touch)

    assert not (directory / "half").exists()
    assert (directory / "whole").exists()


def test_a_python_that_former_versions_do_not_run_on_is_passed_over(tmp_path: Path) -> None:
    missing, unfit, fit = (tmp_path / name for name in ("missing", "unfit", "fit"))
    unfit.symlink_to("/bin/false")
    fit.symlink_to("/bin/true")

    assert former_python([str(missing), str(unfit), str(fit)]) == str(fit)
    with pytest.raises(ReleaseError, match=r"put python3\.11 or python3\.12"):
        former_python([str(missing), str(unfit)])
