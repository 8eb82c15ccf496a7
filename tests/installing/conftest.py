from pathlib import Path

import pytest

from tests.engines.requirement import require_debian
from tests.gary.network.guest import DEBIAN_12, DEBIAN_13
from tests.installing.debian import cached_system


@pytest.fixture(scope="session")
def debian_12() -> Path:
    """The disk of a new server."""
    require_debian()
    return cached_system(DEBIAN_12)


@pytest.fixture(scope="session")
def debian_13() -> Path:
    require_debian()
    return cached_system(DEBIAN_13)
