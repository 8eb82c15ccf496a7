"""Tests writable relative bind mounts on hosts that do not share those directories."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.engines.applications import application
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine

WRITTEN_WITHIN_S = 60.0


def test_the_chosen_hosts_data_wins_and_a_file_is_updated_until_the_service_modifies_it(hosts: Cluster) -> None:
    line = "cat /word /seed/first >> /data/rows; trap exit TERM; sleep 1000000 & wait"
    file = application(1, name="shop", command=("sh", "-c", line))
    file["services"]["web"]["volumes"] = ["./data:/data", "./seed:/seed", "./word:/word"]
    with hosts.own_directories() as project:
        deployer, home = hosts.start_agents(2)
        mine, theirs = deployer.machine.outside(project), home.machine.outside(project)
        for path, text in (
            (mine / "compose.yaml", json.dumps(file)),
            (mine / "data" / "rows", "sample "),
            (mine / "seed" / "first", "seed "),
            (theirs / "data" / "rows", "real "),
        ):
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)

        def deploy(word: str, rows: str) -> Any:
            (mine / "word").write_text(word)
            answer = deployer.agent.gary("deploy", str(project / "compose.yaml"))
            hosts.eventually(lambda: (theirs / "data" / "rows").read_text() == rows, WRITTEN_WITHIN_S, rows)
            return answer

        refused = deployer.agent.run("deploy", str(project / "compose.yaml"))
        assert f"{deployer.name}, {home.name} have files at ./data, which may differ" in refused.talk
        file["services"]["web"]["deploy"]["placement"] = {"constraints": [f"node.hostname == {home.name}"]}
        (mine / "compose.yaml").write_text(json.dumps(file))
        assert f"./data already exists on {home.name}" in str(deploy("one ", "real one seed "))
        (mine / "seed" / "first").write_text("later ")
        deploy("two ", "real one seed two seed ")
        (theirs / "word").write_text("written ")
        assert "./word was changed both" in str(deploy("three ", "real one seed two seed "))
        assert (theirs / "word").read_text() == "written "
        assert (mine / "data" / "rows").read_text() == "sample "
