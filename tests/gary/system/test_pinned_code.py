"""Tests that an agent and its child processes keep running their own version after an installer has replaced it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Callable
from importlib.metadata import packages_distributions
from importlib.util import find_spec
from pathlib import Path

import pytest

from gary.cli.connection.client import UnixConnection
from gary.protocol import operations as ops
from tests.gary.real_agents import REPOSITORY, RealAgent
from tests.inboxes import webhook

NEW_VERSION = "raise SystemExit('the new version was loaded')\n"
APPLICATION = """
name: shop
services:
  web: {x-gary: {runtime: process}, command: sleep 1000, stop_grace_period: 0s}
  job: {x-gary: {runtime: process, schedule: "0 3 * * *"}, command: "true", restart: "no"}
"""


def upgrade(directory: Path) -> None:
    """Replace every module as dpkg does: write a new file, and rename it. The old bytecode stays."""
    for file in [*directory.rglob("*.py"), *directory.rglob("*.so")]:
        file.with_name("new").write_text(NEW_VERSION)
        file.with_name("new").replace(file)


def overwrite(directory: Path) -> None:
    for file in directory.rglob("*.py"):
        file.write_text(NEW_VERSION)


@pytest.fixture
def installed(tmp_path: Path) -> Path:
    """A copy of Gary and of all libraries that its package contains."""
    locked = re.findall(r"^([\w-]+)==", (REPOSITORY / "requirements-agent.lock").read_text(), re.MULTILINE)
    libraries = [top for top, names in packages_distributions().items() if names[0].lower().replace("_", "-") in locked]
    (target := tmp_path / "installed").mkdir()
    for name in ("gary", "gossip", "crdt", *libraries):
        if (spec := find_spec(name)) and spec.origin and spec.submodule_search_locations:
            shutil.copytree(Path(spec.origin).parent, target / name)
        elif spec and spec.origin:
            shutil.copy(spec.origin, target)
    return target


@pytest.mark.long
@pytest.mark.parametrize("install", [upgrade, shutil.rmtree])
def test_an_agent_uses_features_for_the_first_time_after_its_files_were_replaced(
    tmp_path_factory: pytest.TempPathFactory, installed: Path, install: Callable[[Path], None]
) -> None:
    agent = RealAgent(tmp_path_factory.mktemp("a"), installed=installed)
    agent.start()
    try:
        for entry in [entry for entry in installed.iterdir() if entry.is_dir()]:
            install(entry)
        children = Path(f"/proc/{agent.pid}/task/{agent.pid}/children")
        agent.until(lambda: not children.read_text(), "the certificate issuer does not exit")
        for words in (("rotate",), ("deploy", "-"), ("history", "shop"), ("logs", "shop")):
            ended = agent.gary(*words, given=APPLICATION)
            assert ended.returncode == 0, ended.stderr + agent.log.read_text()
        connection = UnixConnection(agent.client.socket_path, 10.0)
        connection.request("GET", "/metrics")
        with connection.getresponse() as response:
            assert b"gary_node" in response.read()
        assert "Traceback" not in agent.log.read_text()
    finally:
        agent.lose_host()


@pytest.mark.long
def test_a_command_is_refused_if_its_code_was_overwritten_in_place(
    tmp_path_factory: pytest.TempPathFactory, installed: Path
) -> None:
    with RealAgent(tmp_path_factory.mktemp("a"), installed=installed) as agent:
        overwrite(installed / "gary")
        ended = agent.gary("ps")
        assert ended.returncode != 0
        assert re.search("has changed since the agent started.*restart the agent", " ".join(ended.stderr.split()))
        assert agent.client.call(ops.VERSION)["version"]


def run_pinned(directory: Path, before: str, after: str, limit: str = "") -> subprocess.CompletedProcess[str]:
    """Pin the code in ``directory``, and run ``before`` and ``after`` with an upgrade between them."""
    program = f"""
import asyncio, importlib, os, pkgutil, resource, sys
{limit}
from gary.system.pinned_code import PinnedCode
PinnedCode.pin()
from gary.system.child_processes import start_module
{textwrap.dedent(before)}
print(flush=True)
input()
{textwrap.dedent(after)}
"""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(directory), str(REPOSITORY)])}
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-P", "-c", program], env=environment, text=True, **pipes) as process:
        assert process.stdout.readline() == "\n", process.stderr.read()
        upgrade(directory)
        (directory / "added.py").write_text(NEW_VERSION)
        output, errors = process.communicate("\n", timeout=120)
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)


@pytest.mark.long
def test_all_code_of_the_agent_and_its_child_processes_loads_after_an_upgrade(installed: Path) -> None:
    of_the_client = ("gary.cli", "gary.compose", "gary.packaging", "gary.cli.demo.samples")
    names = [".".join(file.relative_to(installed).with_suffix("").parts) for file in installed.glob("gary/*/**/*.py")]
    names = [name for name in names if not name.startswith(of_the_client) and not name.endswith(("__", "testing"))]
    names.remove(
        "gary.daemon.notifications.sender_process"
    )  # Its libraries are pinned once there is a receiver; see the next test.
    assert "gary.core.replication.group" in names
    (installed / "names.json").write_text(json.dumps(names))
    ended = run_pinned(
        installed,
        "from gary.daemon import launch; launch.load(); import gossip.nng, gary.runtime.docker.runtime, json",
        f"""
        for name in json.load(open({str(installed / "names.json")!r})):
            importlib.import_module(name)
        async def main():
            worker = await start_module("gary.transfer.worker", stdin=asyncio.subprocess.DEVNULL)
            sys.exit(await worker.wait())
        asyncio.run(main())
        """,
    )
    assert ended.returncode == 0, ended.stderr


@pytest.mark.long
def test_an_agent_with_a_receiver_still_sends_messages_after_an_upgrade(installed: Path) -> None:
    with webhook() as hook:
        ended = run_pinned(
            installed,
            """
            from gary.core.notifications.io_requests import Message, SendMessage
            from gary.daemon import launch
            from gary.daemon.notifications.delivery import Notifications
            launch.load()
            sender = Notifications(None, {})
            """,
            f"""
            message = SendMessage("json://127.0.0.1:{hook.port}/", Message("node-1 is down", "Run: gary nodes", True))
            sys.exit(asyncio.run(sender.send(message)))
            """,
        )
    assert hook.find("node-1 is down"), ended.stderr


@pytest.fixture
def extension(tmp_path: Path) -> Path:
    (tmp_path / "extension").mkdir()
    (tmp_path / "extension/__init__.py").touch()
    (tmp_path / "extension/late.py").write_text("print('the old version')")
    return tmp_path


def test_the_package_of_an_extension_is_pinned_when_it_is_first_imported(extension: Path) -> None:
    assert run_pinned(extension, "import extension", "import extension.late").stdout == "the old version\n"


@pytest.mark.long
@pytest.mark.parametrize("module", ["extension", "added"])
def test_a_package_that_was_installed_before_its_first_import_is_refused(extension: Path, module: str) -> None:
    errors = run_pinned(extension, "import time; time.sleep(0.05)", f"import {module}").stderr
    assert re.search(f"ImportError: .*{module}.* has changed since the agent started.*restart the agent", errors)


@pytest.mark.long
def test_a_replaced_module_is_refused_if_no_file_descriptor_was_free_for_it(extension: Path) -> None:
    limit = "resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))"
    assert "restart the agent" in run_pinned(extension, "import extension", "import extension.late", limit).stderr


def test_pinning_leaves_the_usual_limit_of_open_files_and_all_descriptors_below_it(extension: Path) -> None:
    limit = "resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 4096))"
    after = "import extension.late; print(os.dup(0), os.dup(0), *resource.getrlimit(resource.RLIMIT_NOFILE))"
    assert run_pinned(extension, "import extension", after, limit).stdout == "the old version\n3 4 1024 4096\n"


def test_files_that_are_set_aside_leave_the_table_of_the_agent_and_still_load(extension: Path) -> None:
    before = "import extension; PinnedCode.current().set_aside()"
    after = "import extension.late; print(len(os.listdir('/proc/self/fd')))"
    assert run_pinned(extension, before, after).stdout == "the old version\n4\n"


def test_annotations_of_functions_are_dropped_in_gary_and_kept_in_an_extension(extension: Path) -> None:
    (extension / "extension/typed.py").write_text("def size(name: str) -> int: ...")
    after = """
    from gary.protocol import reading
    from gary.protocol.replies.deploy import DeployReply
    from gary.system.child_processes import ServerSupervisor
    print(*(len(each.__annotations__) for each in (start_module, ServerSupervisor.send, ServerSupervisor.counts.fget)))
    print(*extension.typed.size.__annotations__, "created" in reading.get_type_hints(DeployReply))
    """
    assert run_pinned(extension, "import extension.typed", after).stdout == "0 0 0\nname return True\n"
