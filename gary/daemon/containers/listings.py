"""Correct a list of containers for the operations that finished while the engine was producing it.

A busy engine takes seconds to list its containers. Without this, the agent would start again a container that has just
started, because the older list arrives after that result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from gary.runtime.base import Container


class Listings:
    """The listings that are in progress on one runtime."""

    def __init__(self) -> None:
        self._results: dict[object, dict[str, Container | None]] = {}

    def record(self, id: str, container: Container | None) -> None:
        """Record the result of an operation on the container ``id``. None means that it was removed."""
        for results in self._results.values():
            results[id] = container

    @contextmanager
    def during(self) -> Iterator[Callable[[Sequence[Container]], list[Container]]]:
        """Wrap one listing. Yield a function that applies the results recorded during the block to its containers.

        If a container changes again after its operation, the engine's event causes another listing.
        """
        key = object()
        results = self._results[key] = {}

        def corrected(listed: Sequence[Container]) -> list[Container]:
            by_id = {container.id: container for container in listed} | results
            return [container for container in by_id.values() if container is not None]

        try:
            yield corrected
        finally:
            del self._results[key]
