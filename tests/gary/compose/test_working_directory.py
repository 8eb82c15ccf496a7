"""Mounts whose source begins with ``$PWD``."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.compose import load
from gary.spec import Mount


def mounted(directory: Path, volume: str, environment: dict[str, str]) -> Mount:
    file = directory / "compose.yaml"
    file.write_text(f"name: shop\nservices:\n  web:\n    image: x\n    volumes:\n      - {volume}\n")
    return load(file, environment).services[0].mounts[0]


@pytest.mark.parametrize("variable", ["$PWD", "${PWD}", "${PWD:-.}", "${PWD?}"])
@pytest.mark.parametrize("volume", ["@/a.conf:/a:ro", "@/data:/a", "@:/a", "{type: bind, source: '@/a', target: /a}"])
def test_a_pwd_path_in_the_project_directory_is_treated_as_relative(tmp_path: Path, variable: str, volume: str) -> None:
    relative = mounted(tmp_path, volume.replace("@", "."), {})
    assert mounted(tmp_path, volume.replace("@", variable), {"PWD": str(tmp_path)}) == relative


@pytest.mark.parametrize(
    ("source", "pwd"), [("$PWD/a", ""), ("$PWD/a", "@-other"), ("$PWD/../a", "@"), ("$PWD_2/a", "@"), ("@/a", "@")]
)
def test_other_absolute_paths_remain_host_paths(tmp_path: Path, source: str, pwd: str) -> None:
    environment = {"PWD": pwd.replace("@", str(tmp_path)), "PWD_2": str(tmp_path)}
    assert not mounted(tmp_path, source.replace("@", str(tmp_path)) + ":/a:ro", environment).beside
