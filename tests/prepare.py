"""Fills the caches in ``build/`` that CI's tests on real hosts use, so that no cluster waits for a download."""

from tests.engines.dockers import unpacked
from tests.engines.releases import PREVIOUS
from tests.installing.debian import HOST_SUITE, cached_system, released_package


def main() -> None:
    released_package(PREVIOUS, cached_system(HOST_SUITE))
    unpacked()


if __name__ == "__main__":
    main()
