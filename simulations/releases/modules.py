"""Import the packages of a released Gary version alongside the current ones.

They get their own namespace: ``gary.spec`` of 0.17.0 becomes ``released_0_17_0.gary.spec``. Its imports, including
those inside functions, also resolve to 0.17.0. Third-party packages are shared.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from functools import cache
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Final

from simulations.releases import archive

_OWN_IMPORT: Final = re.compile(rf"^( *)(from|import) ((?:{'|'.join(archive.PACKAGES)})\b[\w.]*)", re.MULTILINE)
"""Matches the import of a release's own module. Rewriting the syntax tree instead is three times as slow."""


@cache
def package_of(version: str) -> str:
    """Make the release ``version`` importable, and return the name of the package that contains its modules."""
    modules = _Modules(f"released_{version.replace('.', '_')}", archive.read(version)[1])
    sys.meta_path.append(modules)
    return modules.package


class _Modules(MetaPathFinder, InspectLoader):
    """An import hook that loads the modules in ``sources`` as submodules of ``package``."""

    def __init__(self, package: str, sources: archive.Sources) -> None:
        self.package = package
        self._sources = sources

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        is_there = fullname == self.package or self._path(fullname) is not None
        return ModuleSpec(fullname, self, is_package=self.is_package(fullname)) if is_there else None

    def is_package(self, fullname: str) -> bool:
        return fullname == self.package or str(self._path(fullname)).endswith("/__init__.py")

    def get_source(self, fullname: str) -> str:
        path = self._path(fullname)
        return "" if path is None else self._sources[path]

    def get_code(self, fullname: str) -> CodeType:
        source = _OWN_IMPORT.sub(self._redirect, self.get_source(fullname))
        return compile(source, f"{self.package}/{self._path(fullname)}", "exec", dont_inherit=True)

    def _path(self, fullname: str) -> str | None:
        package, _, name = fullname.partition(".")
        return archive.path_of(name, self._sources) if package == self.package else None

    def _redirect(self, statement: re.Match[str]) -> str:
        indent, keyword, module = statement.groups()
        if keyword == "import":
            raise ImportError(f"cannot redirect 'import {module}' to the release: only 'from' imports are supported")
        return f"{indent}from {self.package}.{module}"
