from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.namespaces import workspace
from tests.engines.requirement import require_debian
from tests.installing.debian import HOST_SUITE, create_system


@pytest.fixture(scope="session", params=[HOST_SUITE, pytest.param("trixie", marks=pytest.mark.soak)])
def system(request: pytest.FixtureRequest) -> Iterator[Path]:
    """The disk of a new Debian server, to which the package has been copied."""
    require_debian()
    with workspace() as directory:
        create_system(directory / "system", request.param)
        yield directory / "system"
