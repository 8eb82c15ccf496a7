"""Hypothesis profiles and fixtures for all tests.

The profiles use few examples, set no deadline because the machine may be busy, and print how to replay a failure. `make
test` tries a third of the examples, with a fixed seed. `make soak` tries all, with a new one.

The fixtures keep tests away from the operator key and the Docker configuration of the user who runs them.
"""

import gc
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from gary.cli import OBJECTS_PER_COLLECTION
from gary.cli.access.key_file import VARIABLE
from tests.examples import EXAMPLES
from tests.gate import pytest_itemcollected  # noqa: F401 (a hook)
from tests.private_mounts import make_mounts_private

SLOWEST = ("test_emulated_host", "test_programs", "test_short_run", "test_failover", "test_upgrading")
"""The engine tests that start first, so that no worker is left idle at the end."""

settings.register_profile("gary", max_examples=EXAMPLES, deadline=None, print_blob=True)
settings.register_profile("fast", settings.get_profile("gary"), max_examples=EXAMPLES // 3, derandomize=True)
settings.load_profile("gary")


def pytest_configure() -> None:
    """Let the tests' commands be interrupted, and let that leave no mounts behind."""
    make_mounts_private()
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:  # They would inherit that from a background job.
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart() -> None:
    """Collect garbage as rarely as the CLI does. With Python's default, it takes about 8% of the tests' time."""
    gc.set_threshold(OBJECTS_PER_COLLECTION)


@pytest.hookimpl(tryfirst=True)  # Before xdist reads the groups.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """With ``--dist loadgroup``, run the engine tests of a file in order on one worker, which has their hosts."""
    for item in items:
        if item.get_closest_marker("engine") and not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    items.sort(key=lambda item: not (item.get_closest_marker("engine") and item.path.stem in SLOWEST))


def pytest_collection_finish() -> None:
    """Exclude the imported modules from garbage collection, so that they are not scanned repeatedly."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def operator_key() -> Iterator[Path]:
    """Yield the path of a temporary operator key, which the tests' commands and their child processes use."""
    with tempfile.TemporaryDirectory() as directory:
        os.environ[VARIABLE] = str(Path(directory) / "operator.key")
        yield Path(directory) / "operator.key"
        del os.environ[VARIABLE]


@pytest.fixture(scope="session", autouse=True)
def no_remote_host() -> Iterator[None]:
    """Keep the tests' commands away from the clusters in the developer's variables and contexts."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.delenv("GARY_HOST", raising=False)
        patch.delenv("GARY_CONTEXT", raising=False)
        patch.setenv("XDG_CONFIG_HOME", directory)
        yield


@pytest.fixture(scope="session", autouse=True)
def isolated_docker_config() -> Iterator[None]:
    """Hide the user's Docker engine and registry credentials from the tests' commands."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DOCKER_HOST", f"unix://{directory}/docker.sock")
        patch.setenv("DOCKER_CONFIG", directory)
        patch.delenv("DOCKER_CONTEXT", raising=False)
        patch.delenv("BUILDX_BUILDER", raising=False)
        yield
