"""Makes state directories of a release, with its own agents: ``python -m tests.gary.state.making 0.2.0``.

The agents run on this machine, each with ports of its own on loopback, and keep plain processes. Two more run on Docker
engines, which takes root. What they leave on their disks is packed into the folder with the release's name, beside what
that release itself reads there.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from gary.cli.demo.engines import ProcessEngine
from gary.storage.sqlite import FILE_NAME
from simulations.releases.archive import read
from tests.gary.real_agents import REPOSITORY, RealAgent
from tests.gary.state.on_engines import lived_on_engines

HERE = Path(__file__).parent
CHANGES_PER_EPOCH = 40
"""So that a document comes to its second epoch soon."""
OPERATOR = "7" * 64

APPLICATION = """
name: {name}
services:
  web:
    x-gary: {{runtime: process}}
    command: sh -c 'echo "{greeting}"; exec sleep 1000000'
    deploy: {{replicas: 3}}
    healthcheck: {{test: "true", interval: 1s}}
  worker:
    x-gary: {{runtime: process}}
    command: sh -c '{work}'
"""
WORKS, FAILS = "exec sleep 1000000", "exit 3"


class Agent(RealAgent):
    """One of the release whose ``tree`` it is."""

    def __init__(self, directory: Path, tree: Path) -> None:
        super().__init__(directory)
        self._tree = tree

    def _command(self, *words: str) -> list[str]:
        # -P: the working directory has another version.
        return [sys.executable, "-P", "-m", "gary", *words]

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self._tree)}

    def do(self, *words: str, given: str | None = None) -> str:
        done = self.gary(*words, given=given)
        assert done.returncode == 0, f"gary {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def deploy(self, name: str, greeting: str, work: str = WORKS) -> None:
        file = self.directory / "compose.yaml"
        file.write_text(APPLICATION.format(name=name, greeting=greeting, work=work))
        self.do("deploy", "--detach", str(file))

    def wait_for(self, name: str, state: str = "whole") -> None:
        self.until(lambda: self.client.call("status", app=name)["state"] == state, f"{name} is not {state}")

    def die(self) -> None:
        """Without a chance to tidy up; its containers run on."""
        self._end(signal.SIGKILL)


def unpack(commit: str, directory: Path) -> None:
    """The tree of ``commit``, whose documents come to their second epoch soon."""
    archive = subprocess.run(["git", "archive", commit], cwd=REPOSITORY, capture_output=True, check=True)
    subprocess.run(["tar", "--extract"], cwd=directory, input=archive.stdout, check=True)
    lower = f"from gary.core.deployments import epochs\nepochs.CHANGES_PER_EPOCH = {CHANGES_PER_EPOCH}\n"
    (directory / "sitecustomize.py").write_text(lower)


def live_alone(agent: Agent) -> None:
    """In a cluster of one, as it was founded."""
    with agent:
        agent.deploy("shop", "good morning", FAILS)
        agent.wait_for("shop", "degraded")


def live_among(others: list[Agent], agent: Agent) -> None:
    """As one of several, until all has happened that leaves something on the disk of ``agent``, and it dies."""
    first, second, stranger = others
    with ExitStack() as running:
        for each in (agent, *others):
            running.enter_context(each)
        token = first.do("invite", "--uses", "9")
        for each in (agent, second):
            each.do("join", "--token-file", "-", given=token)
        agent.die()
        (agent.state_dir / FILE_NAME).unlink()  # The host's disk is lost, and it becomes another node.
        running.enter_context(agent)
        agent.do("join", "--token-file", "-", given=token)
        stranger.do("join", "--token-file", "-", given=agent.do("invite", "--uses", "2", "--expires", "300d"))
        agent.do("invite", "--expires", "300d")
        revoked = json.loads(agent.do("invite", "--json"))["id"]
        agent.do("invite", "--revoke", revoked)
        agent.do("expel", stranger.directory.name)
        agent.do("grant", "--cluster", OPERATOR)
        agent.do("rotate", "--overlap", "300d")

        agent.deploy("forum", "good morning")
        agent.wait_for("forum")
        agent.do("remove", "forum")
        agent.deploy("blog", "good morning")
        agent.wait_for("blog")
        agent.do("grant", "blog", second.do("key", "blog"))
        agent.deploy("blog", "good evening", FAILS)
        agent.deploy("shop", "good morning")
        for replicas in (1, 3) * 6:
            agent.do("scale", "shop", f"web={replicas}")
        agent.wait_for("blog", "degraded")
        agent.die()


def pack(state_dir: Path, tree: Path, target: Path) -> None:
    """A state directory as ``target.tar.xz``, and what the release in ``tree`` says of that as ``target.json``."""

    def of_nobody(file: tarfile.TarInfo) -> tarfile.TarInfo | None:
        file.uid = file.gid = file.mtime = 0
        file.uname = file.gname = ""
        return file if file.isfile() or file.isdir() else None

    with tarfile.open(target.with_suffix(".tar.xz"), "w:xz") as archive:
        archive.add(state_dir, ".", filter=of_nobody)
    wall_s = int(time.time())
    asked = [sys.executable, "-P", str(HERE / "asking.py"), str(state_dir), str(wall_s)]
    said = subprocess.run(asked, env={"PYTHONPATH": str(tree)}, capture_output=True, text=True, check=True)
    answers = {"asked at": wall_s, **json.loads(said.stdout)}
    target.with_suffix(".json").write_text(json.dumps(answers, indent=1, sort_keys=True) + "\n")


def main(release: str) -> None:
    """Raises ``AssertionError`` where an agent does not do what it should."""
    target = HERE / release
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory) / "tree"
        tree.mkdir()
        unpack(read(release)[0], tree)
        agents = [Agent(Path(directory) / name, tree) for name in ("alone", "node-1", "node-2", "node-3", "node-4")]
        try:
            live_alone(agents[0])
            pack(agents[0].state_dir, tree, target / "alone")
            live_among(agents[2:], agents[1])
            pack(agents[1].state_dir, tree, target / "member")
        finally:
            for agent in agents:
                ProcessEngine().destroy("", agent.state_dir)
        with lived_on_engines(release) as state_dir:
            pack(state_dir, tree, target / "docker")


if __name__ == "__main__":
    main(*sys.argv[1:])
