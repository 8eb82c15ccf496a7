"""Tests for users' own Compose files in ``gary simulate``."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from simulations.commands import run
from simulations.scenarios.library import Source
from simulations.scenarios.reader import ScenarioError
from tests.engines.canaries import canary, found
from tests.engines.planted import PLACES, plant

SCENARIO = """for = "15s"
hosts = [{ count = 2 }, { count = 1, architecture = "aarch64" }]
deployments = [{ compose = "compose.yaml" }]
"""


@pytest.mark.long
def test_no_project_secret_is_in_a_result_trace_or_page(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    canaries = {where: canary(where) for where in PLACES}
    project, trace, page = tmp_path / "shop", tmp_path / "run.trace", tmp_path / "run.html"
    project.mkdir()
    web = {
        "build": {"context": ".", "args": {"TOKEN": "${TOKEN:?}"}},
        "command": "serve --password $TOKEN",
        "env_file": ".env",
        "labels": {"auth": "$TOKEN"},
        "healthcheck": {"test": "ping $TOKEN"},
        "deploy": {"replicas": 3},
    }
    plant({"services": {"web": web, "db": {"image": "postgres", "volumes": ["./data:/data"]}}}, project, canaries)
    (project / "mine.toml").write_text(SCENARIO)

    assert run(["run", str(project / "mine.toml"), "--json", "--record", str(trace), "--report", str(page)]) == 0
    printed = "".join(result := capsys.readouterr())
    shutil.rmtree(project)
    assert run(["replay", str(trace)]) == 0

    assert json.loads(result.out)["samples"][-1]["kept"] == 4
    assert json.loads(result.out)["counters"]["uploads"] == 5, "an image for two platforms, and three paths"
    printed += "".join(capsys.readouterr())
    assert found(canaries, printed.encode() + trace.read_bytes() + page.read_bytes()) == []


@pytest.mark.parametrize("outline", ["", "[]", "{}", '{"spec": 1, "built": []}'])
def test_a_trace_with_a_damaged_compose_file_is_refused(outline: str) -> None:
    with pytest.raises(ScenarioError, match="is invalid; record the run again"):
        Source("mine.toml", SCENARIO, {"compose.yaml": outline}).read()
