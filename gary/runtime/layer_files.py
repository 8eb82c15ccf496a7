"""Summarize the files that a container has written outside its mounts, and find databases among them. No IO."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable
from typing import Final

from gary.runtime.base import Database
from gary.runtime.linux.writable_layer import is_temporary
from gary.runtime.other_containers import LayerFiles
from gary.spec.database_signs import databases_among
from gary.spec.host_data import is_within

PATHS_MAX: Final = 8
"""The most paths in a summary."""
_PATH_CHARACTERS_MAX: Final = 200
_ENGINE_PATHS: Final = ("/dev", "/proc", "/sys", "/sbin/docker-init", "/usr/sbin/docker-init")


def layer_files(changed: Collection[str], targets: Iterable[str]) -> LayerFiles:
    """Summarize the paths that ``docker diff`` lists as added or changed. The engine creates the mounts' ``targets``.

    That list includes all parents, and does not tell an empty directory from a file. Temporary files count only
    as the sign of a database.
    """
    mounted, parents = (*targets, *_ENGINE_PATHS), set(map(posixpath.dirname, changed))
    leaves = (path for path in changed if path not in parents)
    outside = sorted(path for path in leaves if not any(is_within(path, target) for target in mounted))
    files = [path for path in outside if not is_temporary(path)]
    databases = (Database(program, _shortened(directory)) for program, directory in databases_among(outside))
    return LayerFiles(len(files), tuple(map(_shortened, _covering(files))), tuple(databases))


def _covering(files: Collection[str]) -> list[str]:
    """Return ``files``, or if they are too many, the deepest directories that are few enough and contain them all."""
    paths, parts = ["/"], [path.split("/") for path in files]
    for depth in range(2, max(map(len, parts), default=0) + 1):
        if len(deeper := sorted({"/".join(each[:depth]) for each in parts})) > PATHS_MAX:
            break
        paths = deeper
    return paths if files else []


def _shortened(path: str) -> str:
    printable = "".join(each if each.isprintable() else "?" for each in path)
    return printable if len(path) <= _PATH_CHARACTERS_MAX else f"{printable[:_PATH_CHARACTERS_MAX]}…"
