"""A journey between replication and Docker Compose: ``gary export-data``, the choice of data, and renaming."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.engines import compose_projects
from tests.engines.by_name import marks, refusal
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.requirement import docker_compose, require_btrfs

pytestmark = [pytest.mark.engine, pytest.mark.usefixtures("each_compose")]
each_compose = compose_projects.each_compose

NODES = 1
TIMEOUT_S = 60.0
NAMES = ("shop_data", "explicit", "outside")
TARGETS = ("/named", "/other", "/external", "/relative", "/bare")
READ = f"for each in {' '.join(TARGETS)}; do echo $(cat $each/marks) $(stat -c %u:%g:%a $each $each/marks); done"
VOLUMES = ("data:/named", "./files:/relative", "/bare")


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


class Shop:
    def __init__(self, host: Host, directory: Path, volumes: tuple[str, ...] = VOLUMES) -> None:
        self.name = directory.name
        self.host, self.file, self.volumes = host, directory / "compose.json", volumes
        self.each = f"for each in {' '.join(volume.rpartition(':')[2] for volume in volumes)}; do"
        host.machine.outside(directory).mkdir()
        self.write(replicate=True)

    def write(self, *, replicate: bool, **data: str) -> None:
        db = {"image": IMAGE, "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "volumes": self.volumes}
        file = {
            "name": self.name,
            "x-gary": {"replicate": replicate},
            "services": {"db": db},
            "volumes": {"data": data},
        }
        self.host.machine.outside(self.file).write_text(json.dumps(file))

    def compose(self, *arguments: str) -> None:
        environment = [f"{name}={value}" for name, value in self.host.agent.docker_environment.items()]
        self.host.machine.run(["env", *environment, docker_compose(), f"--file={self.file}", *arguments])

    def deploy(self, *arguments: str, exit_code: int = 0) -> str:
        ended = self.host.agent.run("deploy", str(self.file), *arguments)
        assert ended.exit_code == exit_code, ended.talk
        return ended.talk

    def mark(self, word: str) -> list[str]:
        """Add a mark to each mount, and return all marks of each."""
        (container,) = (each for each in self.host.engine.containers() if "gary.hold" not in each.labels)
        script = f"{self.each} echo {word} >> $each/marks; echo $(cat $each/marks); done"
        return self.host.docker("exec", container.id, "sh", "-c", script).splitlines()

    def try_gary_and_then_compose(self) -> None:
        self.deploy()
        self.mark("trial")
        self.host.agent.gary("remove", self.name)
        assert re.search(rf"{self.name}@\w+ +{self.name}/db/1 +newest", self.host.agent.run("volumes").output)
        link = self.host.docker("volume", "inspect", "--format={{.Mountpoint}}", f"{self.name}_data").strip()
        self.host.machine.run(["rm", link])
        self.host.docker("volume", "rm", f"{self.name}_data")
        self.compose("up", "--detach")
        self.mark("compose")

    def kept(self, said: str) -> list[str]:
        """Return the marks in the data that a deploy has set aside."""
        names = re.findall(r"keeps unused data as (\S+)", said)
        mounts = [f"-v{name}:/kept/{index}" for index, name in enumerate(names)]
        return self.host.docker("run", "--rm", "--network=none", *mounts, IMAGE, "sh", "-c", "cat /kept/*/*").split()


def test_compose_continues_with_the_exported_data_and_gary_with_what_compose_wrote(
    hosts: Cluster, nodes: list[Host]
) -> None:
    require_btrfs()
    (host,) = nodes
    with hosts.own_directories() as parent:
        project = Project(host, parent / "shop")
        project.deploy()
        project.mark("gary")
        project.run(f"for each in {' '.join(TARGETS)}; do chown -R 70:71 $each; chmod -R 750 $each; done")
        host.engine.prune_volumes()
        assert [marks(host, name) for name in NAMES] == ["gary"] * len(NAMES)
        assert "export-data shop" in host.agent.run("remove", "shop").talk

        hosts.eventually(lambda: marks(host) is None, TIMEOUT_S, "the name is an error")
        hosts.eventually(lambda: "/groups " not in host.machine.run(["cat", "/proc/mounts"]), 10, "it is unmounted")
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


def test_a_take_over_after_a_trial_needs_a_choice_and_keeps_both(hosts: Cluster, nodes: list[Host]) -> None:
    require_btrfs()
    (host,) = nodes
    with hosts.own_directories() as parent:
        shop = Shop(host, parent / "trial")
        shop.try_gary_and_then_compose()
        said = shop.deploy("--take-over", exit_code=5)
        assert len(re.findall(r"\(\d+ KiB, last written \d+ s ago\)", said)) == 6
        said = shop.deploy("--take-over", "--use-data", host.name)
        assert shop.mark("gary") == ["compose gary"] * 3
        assert shop.kept(said) == ["trial"] * 2

        assert "does not use a directory" not in host.agent.run("status", "trial").output
        host.agent.gary("stop", "trial")
        host.docker("run", "--rm", "--network=none", f"-v{shop.file.parent}/files:/to", IMAGE, "touch", "/to/restored")
        host.agent.gary("start", "trial")
        hosts.eventually(lambda: "data_ignored" in str(host.agent.gary("status", "trial")), TIMEOUT_S, "a warning")


@pytest.mark.soak
def test_the_chosen_trial_follows_its_application_to_another_name_and_back(hosts: Cluster) -> None:
    require_btrfs()
    (host,) = hosts.start_agents(1)
    with hosts.own_directories() as parent:
        shop = Shop(host, parent / "shop", VOLUMES[:2])
        shop.try_gary_and_then_compose()
        shop.compose("down")
        shop.deploy(exit_code=5)
        assert shop.kept(shop.deploy("--use-data", f"{host.name}:shop")) == ["compose"] * 2
        assert "another application still runs" in shop.deploy("--name=new", exit_code=5)
        host.agent.gary("remove", "shop")
        assert "set 'name: shop_data'" in shop.deploy("--name=new", "--dry-run")

        shop.write(replicate=True, name="shop_data")
        shop.deploy("--name=new")
        assert shop.mark("new") == ["trial new"] * 2
        host.agent.gary("remove", "new")
        shop.write(replicate=False)
        shop.deploy()
        assert shop.mark("back") == ["trial new back"] * 2
        host.agent.gary("stop", "shop")
        assert "the data of replica shop/db/1" in host.agent.run("volumes", "--remove", "shop_data").talk
        host.agent.gary("remove", "shop")
        assert re.search(r"shop_data +\S+ +newest", host.agent.run("volumes").output)


@pytest.mark.soak
def test_the_anonymous_volume_of_a_removed_application_is_found_for_compose(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    with hosts.own_directories() as parent:
        shop = Shop(host, parent / "shop", VOLUMES[2:])
        shop.write(replicate=False)
        shop.compose("up", "--detach")
        shop.mark("compose")
        (volume,) = re.findall(r"/bare stays on (\w+)", shop.deploy("--take-over"))
        host.agent.gary("remove", "shop")
        assert f'name: "{volume}"' in host.agent.run("export-data", "shop").output
        shop.deploy("--take-over")
        assert shop.mark("again") == ["compose again"]

        host.agent.gary("remove", "shop")
        shop.compose("up", "--detach", "--renew-anon-volumes")
        shop.mark("renewed")
        assert "from an earlier deploy" in shop.deploy("--take-over", exit_code=5)
        shop.deploy("--take-over", "--use-data", host.name)
        assert shop.mark("gary") == ["renewed gary"]


@pytest.mark.soak
def test_what_a_move_has_left_needs_a_choice_only_after_compose_has_written_to_it(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    with hosts.own_directories() as parent:
        shop = Shop(first, parent / "shop", VOLUMES[:2])
        shop.write(replicate=False)
        shop.compose("up", "--detach")
        shop.deploy("--take-over")
        shop.mark("gary")
        first.agent.gary("move", "shop/db", "--to", second.name)
        second.docker("run", "--rm", "--network=none", "-vshop_data:/named", IMAGE, "touch", "/named/later")
        first.agent.gary("remove", "shop")
        assert "--use-data" not in shop.deploy("--dry-run")

        shop.compose("up", "--detach")
        shop.mark("compose")
        shop.compose("down")
        assert f"[{second.name}] from an earlier deploy" in shop.deploy(exit_code=5)
        shop.deploy("--use-data", first.name)
        assert shop.mark("chosen") == ["gary compose chosen"] * 2
