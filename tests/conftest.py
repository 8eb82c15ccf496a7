"""The Hypothesis profile of all tests: few examples, no deadline (a machine may be busy), failures can be replayed.

`make test` tries a third of them, `make check` all.

And an operator's key for them, so that no test makes or uses that of whoever runs them.
"""

import gc
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from gary.cli.key_file import VARIABLE
from tests.examples import EXAMPLES

settings.register_profile("gary", max_examples=EXAMPLES, deadline=None, print_blob=True)
settings.register_profile("fast", settings.get_profile("gary"), max_examples=EXAMPLES // 3)
settings.load_profile("gary")


def pytest_collection_finish() -> None:
    """What was imported stays; garbage is not looked for in it again and again."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def operator_key() -> Iterator[Path]:
    """Where the operator's key of this run lies; commands of the tests and their children look there."""
    with tempfile.TemporaryDirectory() as directory:
        os.environ[VARIABLE] = str(Path(directory) / "operator.key")
        yield Path(directory) / "operator.key"
        del os.environ[VARIABLE]


@pytest.fixture(scope="session", autouse=True)
def no_docker_of_the_user() -> Iterator[None]:
    """Commands of the tests find neither the engine nor the logins of whoever runs them."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DOCKER_HOST", f"unix://{directory}/docker.sock")
        patch.setenv("DOCKER_CONFIG", directory)
        patch.delenv("DOCKER_CONTEXT", raising=False)
        patch.delenv("BUILDX_BUILDER", raising=False)
        yield
