"""Find the paths inside or around a path, without comparing it with every other one."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator


class PathIndex:
    """A set of normalized paths and volume names. Its answers are those of ``host_data.is_within``."""

    def __init__(self, paths: Iterable[str]) -> None:
        self._paths = set(paths)
        self._sorted = sorted(self._paths)

    def __contains__(self, path: str) -> bool:
        return path in self._paths

    def __iter__(self) -> Iterator[str]:
        return iter(self._sorted)

    def inside(self, path: str) -> list[str]:
        """Return the paths that are ``path`` or inside it, sorted."""
        top = path.rstrip("/")
        below = self._sorted[bisect_left(self._sorted, f"{top}/") : bisect_left(self._sorted, f"{top}0")]  # "/" < "0"
        return [path, *below] if path in self._paths and path not in below[:1] else below

    def around(self, path: str) -> list[str]:
        """Return the paths that are ``path`` or have it inside, the innermost first."""
        return [outer for outer in dict.fromkeys(_ancestors(path)) if outer in self._paths]

    def near(self, path: str) -> set[str]:
        """Return the paths that are inside or around ``path``."""
        return {*self.around(path), *self.inside(path)}

    def overlaps(self, path: str) -> bool:
        return bool(self.around(path) or self.inside(path))


def _ancestors(path: str) -> Iterator[str]:
    yield path
    while "/" in path:
        path = path.rpartition("/")[0]
        yield from (f"{path}/", path)
