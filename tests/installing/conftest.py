from pathlib import Path

import pytest

from tests.engines.requirement import require_debian
from tests.installing.debian import HOST_SUITE, cached_system


@pytest.fixture(scope="session", params=[HOST_SUITE, pytest.param("trixie", marks=pytest.mark.soak)])
def system(request: pytest.FixtureRequest) -> Path:
    """The disk of a new Debian server, to which the package has been copied."""
    require_debian()
    return cached_system(request.param)
