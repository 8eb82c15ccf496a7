"""What users have stored with a release opens whole: it means what it meant to that release."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from simulations.releases.archive import releases
from tests.archives import extract_all
from tests.gary.state.asking import answers

PACKED = sorted(Path(__file__).parent.glob("*/*.tar.xz"))


def differences(said: Any, now: Any, where: str = "") -> Iterator[str]:
    """Where ``now`` says anything else than ``said`` did. It may say more."""
    if isinstance(said, dict) and isinstance(now, dict):
        for key in said:
            yield from differences(said[key], now.get(key, "nothing"), f"{where}/{key}")
    elif isinstance(said, list) and isinstance(now, list) and len(said) == len(now):
        for number, pair in enumerate(zip(said, now, strict=True)):
            yield from differences(*pair, f"{where}/{number}")
    elif said != now:
        yield f"{where} was {said!r} and is {now!r}"


@pytest.mark.parametrize("packed", PACKED, ids=lambda path: f"{path.parent.name} {path.name.partition('.')[0]}")
def test_a_directory_of_a_release_opens_whole(tmp_path: Path, packed: Path) -> None:
    with tarfile.open(packed) as archive:
        extract_all(archive, tmp_path)
    said = json.loads(packed.with_suffix("").with_suffix(".json").read_text())
    now = json.loads(json.dumps(answers(tmp_path, said.pop("asked at"))))
    assert list(differences(said, now)) == []


def test_every_release_has_directories() -> None:
    assert {path.parent.name for path in PACKED} == set(releases())
