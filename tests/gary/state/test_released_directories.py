"""Checks that this version loads the same state from a release's state directory as that release did."""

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


def differences(recorded: Any, now: Any, where: str = "") -> Iterator[str]:
    """Yield each place where ``now`` differs from ``recorded``. Additional keys in ``now`` are allowed."""
    if isinstance(recorded, dict) and isinstance(now, dict):
        for key in recorded:
            yield from differences(recorded[key], now.get(key, "nothing"), f"{where}/{key}")
    elif isinstance(recorded, list) and isinstance(now, list) and len(recorded) == len(now):
        for number, pair in enumerate(zip(recorded, now, strict=True)):
            yield from differences(*pair, f"{where}/{number}")
    elif recorded != now:
        yield f"{where} was {recorded!r} and is {now!r}"


@pytest.mark.parametrize("packed", PACKED, ids=lambda path: f"{path.parent.name} {path.name.partition('.')[0]}")
def test_a_state_directory_of_a_release_loads_completely(tmp_path: Path, packed: Path) -> None:
    with tarfile.open(packed) as archive:
        extract_all(archive, tmp_path)
    recorded = json.loads(packed.with_suffix("").with_suffix(".json").read_text())
    now = json.loads(json.dumps(answers(tmp_path, recorded.pop("asked at"))))
    assert list(differences(recorded, now)) == []


def test_every_release_has_directories() -> None:
    assert {path.parent.name for path in PACKED} == set(releases())
