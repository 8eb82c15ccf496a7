"""Fills the caches in ``build/`` that CI's tests on real hosts use, so that no cluster waits for a download."""

from simulations.releases.archive import releases
from tests.chaos.application import images
from tests.engines.dockers import unpacked
from tests.engines.mariadb import mariadb_layer
from tests.engines.releases import released
from tests.engines.test_upgrading import UPGRADED_IN_CI
from tests.installing.debian import HOST_SUITE, cached_system, released_package


def main() -> None:
    released_package(releases()[-1], cached_system(HOST_SUITE))
    released(UPGRADED_IN_CI)
    unpacked()
    mariadb_layer()
    images()


if __name__ == "__main__":
    main()
