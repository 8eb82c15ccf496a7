"""The example extensions of every release run unchanged against this version, and pass its contracts."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import IO

import pytest

from gary.cli.demo.cluster import free_ports
from gary.network.testing import NetworkContract
from gary.runtime.base import Container
from gary.runtime.testing import Bench, ImageContract, ProgramContract, RuntimeContract
from gary.spec import Service
from gossip.testing import TransportContract
from gossip.transport import Transport, TransportConfig
from tests.gary.network import test_contract as networks
from tests.releases import recorded
from tests.releases.recorded import releases

REPOSITORY = recorded.HERE.parents[1]
GRPC = "docs/extending/grpc/"
TIMEOUT_S = 300.0


def grpc_example(version: str) -> dict[str, str]:
    sources = recorded.examples(version)
    return {path.removeprefix(GRPC): text for path, text in sources.items() if path.startswith(GRPC)}


def is_current_example(version: str) -> bool:
    """Whether the release's gRPC example equals the current one, which the tests in docs/extending/grpc already run."""
    code = {name: text for name, text in grpc_example(version).items() if name.endswith(".py")}
    return code == {file.name: file.read_text(encoding="utf-8") for file in (REPOSITORY / GRPC).glob("*.py")}


@pytest.mark.long
@pytest.mark.parametrize(
    "version",
    [pytest.param(release, marks=pytest.mark.soak if is_current_example(release) else ()) for release in releases()],
)
def test_the_grpc_transport_of_a_release_passes_its_own_tests(version: str, tmp_path: Path) -> None:
    for name, text in grpc_example(version).items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(REPOSITORY)])}
    command = [sys.executable, "-m", "pytest", "--quiet"]
    result = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


@contextmanager
def running_program(*command: str) -> Iterator[IO[str]]:
    """Run a Python program and yield its output stream. The program is killed at the end of the block."""
    with subprocess.Popen([sys.executable, *command], stdout=subprocess.PIPE, text=True) as process:
        deadline = threading.Timer(TIMEOUT_S, process.kill)
        deadline.start()
        try:
            assert process.stdout is not None
            yield process.stdout
        finally:
            deadline.cancel()
            process.kill()


@pytest.mark.long
@pytest.mark.parametrize("version", releases())
def test_members_from_the_gossip_page_of_a_release_find_each_other(version: str, tmp_path: Path) -> None:
    page = recorded.examples(version)["docs/extending/gossip.md"]
    [text] = re.findall(r"<!-- file: members.py -->\n```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    program = tmp_path / "members.py"
    program.write_text(text, encoding="utf-8")
    one, other = (f"127.0.0.1:{port}" for port in free_ports(2))
    with running_program(str(program), one) as first:
        assert first.readline() == f"{one} listens\n"
        with running_program(str(program), other, one):
            assert first.readline() == f"{other} alive\n"


class RuntimeOfARelease:
    @pytest.fixture
    async def bench(self, memory: ModuleType) -> AsyncIterator[Bench]:
        engine, times = memory.MemoryEngine(), itertools.count(1000.0, 0.001)
        engine.lose_image("gary.invalid/no-such-image:1")

        async def crash(container: Container) -> None:
            engine.crash(container.id, next(times))

        bench = Bench(lambda: memory.MemoryRuntime(engine, times.__next__), Service(name="web", image="web:1"), crash)
        yield bench
        await bench.clean()


@pytest.mark.long
class TestRuntime(RuntimeOfARelease, RuntimeContract, ImageContract):
    @pytest.fixture(params=releases())
    def memory(self, request: pytest.FixtureRequest) -> ModuleType:
        return recorded.extension(request.param, "gary/runtime/memory.py")


class TestRuntimeThatSeesPrograms(RuntimeOfARelease, ProgramContract):
    @pytest.fixture(params=releases())
    def memory(self, request: pytest.FixtureRequest) -> ModuleType:
        return recorded.extension(request.param, "gary/runtime/memory.py")


@pytest.mark.long
class TestTransport(TransportContract):
    @pytest.fixture(autouse=True, params=releases())
    def _network(self, request: pytest.FixtureRequest) -> None:
        self.network = recorded.extension(request.param, "gossip/memory.py").MemoryNetwork()

    def create(self, config: TransportConfig) -> Transport:
        transport: Transport = self.network.transport(config)
        return transport


class TestNetwork(NetworkContract):
    @pytest.fixture(params=releases())
    def bench(self, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> networks.MemoryBench:
        memory = recorded.extension(request.param, "gary/network/memory.py")
        monkeypatch.setattr(networks, "MemoryNetwork", memory.MemoryNetwork)
        monkeypatch.setattr(networks, "MemoryWire", memory.MemoryWire)
        return networks.MemoryBench()
