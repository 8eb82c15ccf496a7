"""Checks that this version loads the same state from a recorded state directory as its writer did."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gary.model import formats
from tests.archives import extract_all
from tests.engines.releases import COMMITS
from tests.gary.state.asking import answers
from tests.gary.state.recorded import FOLDERS, HERE, UNRELEASED, recorded_answers

PACKED = sorted(path.with_suffix(".tar.xz") for path in HERE.glob("*/*.json"))
RESTATED = (
    "/monitor_s was 0.001 and is 0.0",
    " was 'the container ended with code 3' and is 'the container exited with code 3'",
)
"""The same meaning in format 9."""
CORRECTED = {
    # No engine answers the agent, so its replicated data is not served.
    HERE / "0.14.0" / "diary.tar.xz": ["/ps/deployments/0/state was 'converging' and is 'degraded'"],
    # A single host cannot have copies, so that is no problem.
    HERE / "0.16.0" / "diary.tar.xz": [
        "/ps/deployments/0/other_problems was [{'cause': '0 of 2 copies: no other node is up', "
        "'code': 'replication_incomplete', 'fix': 'fix that, or add a node', 'node': None, 'node_name': None, "
        "'title': 'diary/db/1 is not fully replicated'}] and is []"
    ],
    # A node that is down had the start of its ID as its name, although its name was stored.
    HERE / "0.2.0" / "docker.tar.xz": ["/invitations/invitations/0/admitted/0 was 'd47b55df' and is 'h2'"],
    HERE / "0.14.0" / "docker.tar.xz": ["/invitations/invitations/0/admitted/0 was 'b1d1ce65' and is 'h2'"],
    HERE / "0.15.0" / "docker.tar.xz": [
        "/invitations/invitations/0/admitted/0 was '90c78851' and is 'h2'",
        "/ps/deployments/2/problems/0/node_name was '90c78851' and is 'h2'",
    ],
    HERE / "0.15.0" / "member.tar.xz": [
        "/ps/deployments/0/problems/0/node_name was 'e9edb742' and is 'node-2'",
        "/ps/deployments/0/problems/1/node_name was '638460fd' and is 'node-3'",
        "/ps/deployments/1/problems/0/node_name was '638460fd' and is 'node-3'",
        "/ps/deployments/1/problems/1/node_name was 'e9edb742' and is 'node-2'",
    ],
}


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


def load(packed: Path, directory: Path) -> Any:
    """Return the state that this version loads from the archive, at the time of its recording."""
    with tarfile.open(packed) as archive:
        extract_all(archive, directory)
    wall_s = recorded_answers(packed)["asked at"]
    return {"asked at": wall_s, **json.loads(json.dumps(answers(directory, wall_s)))}


@pytest.mark.parametrize("packed", PACKED, ids=lambda path: f"{path.parent.name} {path.name.partition('.')[0]}")
def test_a_recorded_state_directory_loads_completely(tmp_path: Path, packed: Path) -> None:
    recorded = recorded_answers(packed)
    recorded.pop("settled", None)
    recorded["needed"] = formats.READS
    for document in recorded["documents"].values():
        document.update(format=formats.READS, epoch=document["epoch"] + 1)
    found = [line for line in differences(recorded, load(packed, tmp_path)) if not line.endswith(RESTATED)]
    assert found == CORRECTED.get(packed, [])


def test_every_release_has_directories() -> None:
    assert {path.parent.name for path in PACKED} == {*COMMITS, *UNRELEASED}


@pytest.mark.parametrize("format", range(formats.FIRST, formats.READS))
def test_every_format_has_a_directory_with_a_document_in_that_format(format: int) -> None:
    states = (recorded_answers(packed) for packed in PACKED if packed.parent.name == FOLDERS.get(format))
    found = (  # Gary 0.1 had no format numbers.
        (state.get("needed", 1), document.get("format", 1))
        for state in states
        for document in state["documents"].values()
    )
    assert (format, format) in found, "record one; see docs/internals/formats.md"
