"""Tests that Docker Compose finds the data of a replicated application after ``gary export-data``."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines.by_name import marks, refusal
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.requirement import docker_compose, require_btrfs

pytestmark = pytest.mark.engine

TIMEOUT_S = 60.0
NAMES = ("shop_data", "explicit", "outside")
TARGETS = ("/named", "/other", "/external", "/relative", "/bare")
READ = f"for each in {' '.join(TARGETS)}; do echo $(cat $each/marks) $(stat -c %u:%g:%a $each $each/marks); done"


class Project:
    """The Compose project ``shop`` on ``host``, whose service ``db`` has each kind of mount."""

    def __init__(self, host: Host, directory: Path) -> None:
        self.host, self.directory = host, directory
        volumes = ["data:/named", "other:/other", "outside:/external", "./files:/relative", "/bare"]
        db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": volumes}
        declared = {"data": {}, "other": {"name": "explicit"}, "outside": {"external": True}}
        file = {"name": "shop", "x-gary": {"replicate": True}, "services": {"db": db}, "volumes": declared}
        host.machine.outside(directory).mkdir()
        self.files = [self.write("compose.json", file)]
        host.docker("volume", "create", "outside")

    def write(self, name: str, file: Any) -> str:
        self.host.machine.outside(self.directory / name).write_text(json.dumps(file))
        return str(self.directory / name)

    def compose(self, *arguments: str) -> str:
        """Return all that Compose prints."""
        command = [docker_compose(), *(f"--file={file}" for file in self.files), *arguments]
        environment = [f"{name}={value}" for name, value in self.host.agent.docker_environment.items()]
        return self.host.machine.run(["env", *environment, "sh", "-c", '"$@" 2>&1', "sh", *command])

    def deploy(self) -> None:
        self.host.agent.gary("deploy", self.files[0])

    def run(self, script: str) -> str:
        (container,) = (each for each in self.host.engine.containers() if "gary.hold" not in each.labels)
        return self.host.docker("exec", container.id, "sh", "-c", script)

    def mark(self, word: str) -> None:
        self.run(f"for each in {' '.join(TARGETS)}; do echo {word} >> $each/marks; done")


def test_compose_continues_with_the_exported_data_and_gary_with_what_compose_wrote(hosts: Cluster) -> None:
    require_btrfs()
    (host,) = hosts.start_agents(1)
    with hosts.own_directories() as parent:
        project = Project(host, parent / "shop")
        project.deploy()
        project.mark("gary")
        project.run(f"for each in {' '.join(TARGETS)}; do chown -R 70:71 $each; chmod -R 750 $each; done")
        host.engine.prune_volumes()
        assert [marks(host, name) for name in NAMES] == ["gary"] * len(NAMES)
        assert "export-data shop" in host.agent.run("remove", "shop").talk

        hosts.eventually(lambda: marks(host) is None, TIMEOUT_S, "the name is an error")
        host.engine.prune_volumes()
        assert "export-data" in refusal(lambda: host.docker("volume", "rm", "shop_data"))
        assert "file name too long" in refusal(lambda: project.compose("up", "--detach"))

        exported = host.agent.run("export-data", "shop")
        assert exported.exit_code == 0, exported.talk
        assert f"put the Compose file into {project.directory}" in exported.output
        assert [marks(host, name) for name in NAMES] == ["gary"] * len(NAMES)
        project.compose("down")
        hosts.eventually(lambda: not host.engine.containers(running=False), TIMEOUT_S, "no hold is left")

        mounts = exported.output[exported.output.index("  services:") :].partition("\n\n")[0]
        project.files.append(project.write("mounts.json", yaml.safe_load(mounts)))
        assert "warn" not in project.compose("up", "--detach").lower()
        assert project.run(READ).splitlines() == ["gary 70:71:750 70:71:750"] * len(TARGETS)
        project.mark("compose")
        assert host.agent.run("export-data", "shop").output == exported.output
        project.compose("down")

        project.deploy()
        assert "unable to remove" in refusal(lambda: project.compose("down", "--volumes"))
        assert marks(host) == "gary compose"
        assert project.run(READ).splitlines() == ["gary compose 70:71:750 70:71:750"] * len(TARGETS)
