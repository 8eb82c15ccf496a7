"""Provides one real Docker engine that the tests in this directory share, and Podman on the same machine."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.engines.engines import Engine, single_engine
from tests.engines.other_engines import Podman
from tests.engines.requirement import require_engines, require_programs


@pytest.fixture(scope="package")
def engine() -> Iterator[Engine]:
    require_engines()
    with single_engine() as engine:
        yield engine
        engine.stop()


@pytest.fixture(scope="module")
def podman(engine: Engine) -> Iterator[Engine]:
    require_programs("podman")
    podman = Podman(engine.machine, engine.socket.parent / "podman", "")
    podman.start()
    yield podman
    podman.stop()


@pytest.fixture(params=["engine", "podman"])
def either(request: pytest.FixtureRequest) -> Engine:
    found: Engine = request.getfixturevalue(request.param)
    return found
