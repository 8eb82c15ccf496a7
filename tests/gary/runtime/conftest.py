"""Provides one real Docker engine that the tests in this directory share, and Podman on the same machine.

The soak's platforms repeat the tests on Debian 12's Docker, and have those on Podman.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.engines.dockers import DEFAULT, INSTALLED, PLATFORM, variant
from tests.engines.engines import Engine, single_engine
from tests.engines.other_engines import Podman
from tests.engines.requirement import require_engines, require_programs


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run a test on Podman only once. It takes the machine from ``engine``, but does not depend on its version."""

    def is_repeated(item: pytest.Item) -> bool:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        return parameters.get("either") == "podman" and parameters["engine"] != DEFAULT

    items[:] = [item for item in items if not is_repeated(item)]


@pytest.fixture(scope="package", params=[*map(variant, dict.fromkeys((DEFAULT, INSTALLED)))])
def engine(request: pytest.FixtureRequest) -> Iterator[Engine]:
    require_engines()
    with single_engine(request.param) as engine:
        yield engine
        engine.stop()


@pytest.fixture(scope="module")
def podman(engine: Engine) -> Iterator[Engine]:
    require_programs("podman")
    podman = Podman(engine.machine, engine.socket.parent / "podman", "")
    podman.start()
    yield podman
    podman.stop()


@pytest.fixture(params=["docker", pytest.param("podman", marks=PLATFORM)])
def either(request: pytest.FixtureRequest, engine: Engine) -> Engine:
    return request.getfixturevalue("podman") if request.param == "podman" else engine
