"""Records state directories of a release by running its agents: ``python -m tests.gary.state.making VERSION``.

The agents run on this machine, on separate loopback ports, with the process runtime. Others run on Docker engines,
which requires root. Their state directories are archived in the folder named after the release, together with the state
that the release itself loads from them. In place of a version, give a key of ``UNRELEASED`` to record that format.
Give ``simulated`` to record the simulated clusters of the releases before 0.17.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from gary.cli.demo.engines import ProcessEngine
from gary.protocol import operations as ops
from gary.storage.sqlite import FILE_NAME
from gary.system.default_paths import KEY_SOCKET_NAME
from tests.engines.releases import COMMITS, PREVIOUS, check_out, installed
from tests.gary.real_agents import RealAgent
from tests.gary.state.diary import state_dir_with_diary
from tests.gary.state.on_engines import state_dir_from_docker
from tests.gary.state.recorded import CONTEXTS, CURRENT, HERE, UNRELEASED

CHANGES_PER_EPOCH = 40
"""A low limit, so that a document is soon compacted into its second epoch."""
OPERATOR = "7" * 64
LAST_WITH_OLD_AGENTS = "48859ecb025d710637828f49c51682d81bb55481"
"""A commit whose simulator still runs the releases before 0.17."""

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
IDLE_APPLICATION = """
name: shop
services:
  web: {x-gary: {runtime: process}, command: sleep 1000000, deploy: {replicas: 0}}
"""
WORKS, FAILS = "exec sleep 1000000", "exit 3"


class Agent(RealAgent):
    """An agent that runs the release whose source is in ``tree``."""

    def __init__(self, directory: Path, tree: Path, *flags: str) -> None:
        super().__init__(directory, *flags)
        self._tree = tree

    def _command(self, *arguments: str) -> list[str]:
        # -P keeps Python from importing the version in the working directory.
        return [sys.executable, "-P", "-m", "gary", *arguments]

    def environment(self) -> dict[str, str]:
        return super().environment() | {"PYTHONPATH": str(self._tree)}

    def do(self, *arguments: str, given: str | None = None) -> str:
        done = self.gary(*arguments, given=given)
        assert done.returncode == 0, f"gary {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def deploy(self, name: str, greeting: str, work: str = WORKS) -> None:
        file = self.directory / "compose.yaml"
        file.write_text(APPLICATION.format(name=name, greeting=greeting, work=work))
        self.do("deploy", "--detach", str(file))

    def wait_for(self, name: str, state: str = "whole") -> None:
        self.until(lambda: self.client.call(ops.STATUS, app=name)["state"] == state, f"{name} is not {state}")

    def die(self) -> None:
        """Kill the agent without letting it clean up. Its containers keep running."""
        self._end(signal.SIGKILL)


def unpack(commit: str, directory: Path) -> None:
    """Extract the source of ``commit`` into ``directory``, and lower its threshold for document compaction."""
    check_out(commit, directory)
    (module,), setting = directory.glob("gary/core/deployments/**/document_compaction.py"), "CHANGES_PER_EPOCH = "
    lowered, count = re.subn(rf"(?m)^{setting}\d+$", f"{setting}{CHANGES_PER_EPOCH}", module.read_text())
    assert count == 1, f"{module} does not set the threshold"
    module.write_text(lowered)


def run_alone(agent: Agent) -> None:
    """Run ``agent`` as a new single-node cluster with one degraded application."""
    with agent:
        agent.deploy("shop", "good morning", FAILS)
        agent.wait_for("shop", "degraded")


def run_in_cluster(others: list[Agent], agent: Agent) -> None:
    """Run ``agent`` in a cluster through every operation that stores something on its disk, and then kill it."""
    first, second, to_expel = others
    with ExitStack() as running:
        for each in (agent, *others):
            running.enter_context(each)
        token = first.do("invite", "--uses", "9")
        for each in (agent, second):
            each.do("join", "--token-file", "-", given=token)
        agent.die()
        (agent.state_dir / FILE_NAME).unlink()  # Simulate a lost disk: the host returns as a new node.
        running.enter_context(agent)
        agent.do("join", "--token-file", "-", given=token)
        to_expel.do("join", "--token-file", "-", given=agent.do("invite", "--uses", "2", "--expires", "300d"))
        agent.do("invite", "--expires", "300d")
        revoked = json.loads(agent.do("invite", "--json"))["id"]
        agent.do("invite", "--revoke", revoked)
        agent.do("expel", to_expel.directory.name)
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


def archive(directory: Path, target: Path) -> None:
    """Write ``directory`` to ``target.tar.xz``. A btrfs image is nearly all zeros, which become holes."""
    options = ["--xz", "--sparse", "--sort=name", "--numeric-owner", "--mtime=@0"]
    with tempfile.TemporaryDirectory() as copy:
        subprocess.run(["cp", "--archive", "--sparse=always", f"{directory}/.", copy], check=True)
        subprocess.run(["tar", "--create", *options, f"--file={target}.tar.xz", "."], cwd=copy, check=True)


def pack(state_dir: Path, tree: Path, target: Path) -> None:
    """Archive ``state_dir`` as ``target.tar.xz``, and save what the release in ``tree`` loads as ``target.json``."""
    archive(state_dir, target)
    wall_s = int(time.time())
    command = [sys.executable, "-P", str(HERE / "asking.py"), str(state_dir), str(wall_s)]
    output = subprocess.check_output(command, env={"PYTHONPATH": str(tree)}, text=True)
    answers = {"asked at": wall_s, **json.loads(output)}
    target.with_suffix(".json").write_text(json.dumps(answers, indent=1, sort_keys=True) + "\n")


def record_diary(commit: str, target: Path) -> None:
    """Record a host whose application needs the newest format of ``commit``, and that application's backup."""
    writer = installed(commit)
    with state_dir_with_diary(writer) as (state_dir, repository):
        pack(state_dir, writer.directory, target / "diary")
        if repository.exists():
            archive(repository, target / "repository")


def record_clusters(release: str, target: Path) -> None:
    """Record a single node, a member of a cluster, and a member with Docker."""
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory) / "tree"
        tree.mkdir()
        unpack(COMMITS[release], tree)
        agents = [Agent(Path(directory) / name, tree) for name in ("alone", "node-1", "node-2", "node-3", "node-4")]
        try:
            run_alone(agents[0])
            pack(agents[0].state_dir, tree, target / "alone")
            run_in_cluster(agents[2:], agents[1])
            pack(agents[1].state_dir, tree, target / "member")
        finally:
            for agent in agents:
                ProcessEngine().destroy("", agent.state_dir)
        with state_dir_from_docker(release) as state_dir:
            pack(state_dir, tree, target / "docker")


def record_laptop(release: str, target: Path) -> None:
    """Record a user's configuration directory, and the state directory of a node that has granted the user's key."""
    with tempfile.TemporaryDirectory() as directory:
        tree, home = Path(directory) / "tree", Path(directory) / "home"
        tree.mkdir()
        unpack(COMMITS[release], tree)
        socket = Path(directory) / "node-1" / "state" / "agent.sock"
        flags = "--socket-path", str(socket), "--key-socket-group", str(os.getegid())
        agent = Agent(Path(directory) / "node-1", tree, *flags)

        def on_laptop(*command: str, **variables: str) -> str:
            environment = {"PYTHONPATH": str(tree), "HOME": str(home), **variables}
            return subprocess.check_output([sys.executable, "-P", *command], env=environment, text=True).strip()

        with agent:
            file = agent.directory / "compose.yaml"
            file.write_text(IDLE_APPLICATION)
            agent.do("deploy", "--detach", str(file))
            credential = on_laptop("-m", "gary", "key", "shop", GARY_SOCKET=str(socket.with_name(KEY_SOCKET_NAME)))
            agent.do("grant", "shop", credential)
            cluster = agent.client.call(ops.VERSION)["cluster"]
        for name, hosts in CONTEXTS.items():
            on_laptop("-m", "gary", "context", "create", name, *hosts)
        on_laptop("-m", "gary", "context", "use", CURRENT)
        # The CLI makes this call after its first login with ssh.
        learn = f"save_contexts(load_contexts().with_cluster({CURRENT!r}, {cluster!r}))"
        on_laptop("-c", f"from gary.cli.connection.contexts import load_contexts, save_contexts; {learn}")
        (target / "laptop").mkdir(exist_ok=True)
        archive(home, target / "laptop" / "home")
        archive(agent.state_dir, target / "laptop" / "node")


def record_simulated_clusters() -> None:
    with tempfile.TemporaryDirectory() as tree:
        check_out(LAST_WITH_OLD_AGENTS, Path(tree))
        command = [sys.executable, str(HERE / "simulating.py"), str(HERE)]
        subprocess.run(command, env={"PYTHONPATH": tree}, check=True)


def record_features(release: str) -> None:
    """Run some of the release's own simulations, and keep their clusters; see ``harvesting``."""
    with tempfile.TemporaryDirectory() as tree:
        check_out(COMMITS[release], Path(tree))
        command = [sys.executable, str(HERE / "harvesting.py"), str(HERE / release / "simulated")]
        subprocess.run(command, cwd=tree, env={"PYTHONPATH": tree}, check=True)


def main(folder: str) -> None:
    """Record the state directories in ``folder``. Raises ``AssertionError`` if an agent misbehaves."""
    if folder == "simulated":
        record_simulated_clusters()
        return
    target = HERE / folder
    target.mkdir(exist_ok=True)
    if folder in UNRELEASED:
        record_diary(UNRELEASED[folder], target)
    else:
        record_diary(COMMITS[folder], target)
        record_clusters(folder, target)
        record_laptop(folder, target)
        if folder == PREVIOUS:
            record_features(folder)


if __name__ == "__main__":
    main(*sys.argv[1:])
