"""Today's CLI uses the contexts and the operator key that the CLI of a release has stored."""

from __future__ import annotations

import json
import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from gary.cli.connection.ssh.context_check import check_member
from gary.cli.exit_codes import AgentUnreachable
from gary.protocol import operations as ops
from gary.system.default_paths import KEY_SOCKET_NAME
from tests.archives import extract_all
from tests.gary.real_agents import RealAgent
from tests.gary.state.recorded import CONTEXTS, CURRENT, HERE

pytestmark = pytest.mark.long


@pytest.fixture(scope="module", params=sorted(HERE.glob("*/laptop")), ids=lambda path: path.parent.name)
def agent(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """Run the recorded node. Its commands have the recorded home directory."""
    directory = tmp_path_factory.mktemp("laptop")
    socket = directory / "state" / "agent.sock"
    agent = RealAgent(directory, "--socket-path", str(socket), "--key-socket-group", str(os.getegid()))
    for name, target in (("home", directory / "home"), ("node", agent.state_dir)):
        with tarfile.open(request.param / f"{name}.tar.xz") as archive:
            extract_all(archive, target)
    with agent:
        yield agent


def test_the_key_has_the_access_that_it_was_granted(agent: RealAgent, tmp_path: Path) -> None:
    scale = "--socket", str(agent.state_dir / KEY_SOCKET_NAME), "scale", "shop", "web=0"
    done = agent.gary(*scale)
    assert done.returncode == 0, done.stderr
    key = agent.directory / "home" / ".config" / "gary" / "operator.key"
    key.rename(tmp_path / key.name)
    assert "not authorized" in agent.gary(*scale).stderr, "a new key has no access"
    (tmp_path / key.name).replace(key)


def test_commands_go_to_the_hosts_of_a_context(
    agent: RealAgent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = json.loads(agent.gary("context", "ls", "--json").stdout)["contexts"]
    assert {each["name"]: each["current"] for each in listed} == {name: name == CURRENT for name in CONTEXTS}

    (tmp_path / "ssh").write_text(f'#!/bin/sh\n[ "$1" = -G ] && exit\necho "$@" >> {tmp_path}/logins; exit 255\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    agent.gary("--context", CURRENT, "ps")
    first, second = (tmp_path / "logins").read_text().splitlines()
    assert {"2222", "ops@node-1.invalid"} <= set(first.split())
    assert second.endswith(" node-2.invalid")


def test_a_context_knows_its_cluster(agent: RealAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(agent.directory / "home" / ".config"))
    version = agent.client.call(ops.VERSION)
    check_member(CURRENT, "node-1", version, agent.client)
    with pytest.raises(AgentUnreachable, match="is not in the cluster of the context"):
        check_member(CURRENT, "node-1", {**version, "cluster": "another"}, agent.client)
