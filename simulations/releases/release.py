"""Load a released Gary version, and map its classes to the current ones."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from simulations.releases import names
from simulations.releases.archive import PACKAGES
from simulations.releases.modules import package_of
from simulations.releases.translation import Translation


class Release:
    """A released Gary version, loaded into the simulator.

    ``to_present(value)`` converts the release's data to current classes, and wraps other objects in ``ReleaseProxy``.
    ``to_released(value)`` converts the other way, dropping what the release does not know. ``reads`` is the latest data
    format that the release can read.
    """

    def __init__(self, version: str) -> None:
        self.version = version
        self._package = package_of(version)
        self.reads: int = self.module(names.released(version, ("gary.model.formats", "READS"))[0]).READS
        self.to_present = Translation(self._present, drops_unknown=False, see=lambda it: ReleaseProxy(it, self))
        self.to_released = Translation(self._released, drops_unknown=True)

    def module(self, name: str) -> Any:
        """Import and return the release's version of a module, such as ``gary.spec``."""
        return import_module(f"{self._package}.{name}")

    def own(self, present: Any) -> Any:
        """Return the release's version of a current class or function."""
        module, name = names.released(self.version, (present.__module__, present.__qualname__))
        return getattr(self.module(module), name)

    def _present(self, kind: type) -> type | None:
        package, _, module = kind.__module__.partition(".")
        if package != self._package:
            return kind
        return _class_in(import_module, *names.present(self.version, (module, kind.__qualname__)))

    def _released(self, kind: type) -> type | None:
        module = kind.__module__
        if module.partition(".")[0] not in PACKAGES:
            return kind
        return _class_in(self.module, *names.released(self.version, (module, kind.__qualname__)))


class ReleaseProxy:
    """A proxy for an object of an older release. It translates attributes, method arguments and return values."""

    def __init__(self, it: Any, release: Release) -> None:
        self.it = it
        self.release = release

    def __getattr__(self, name: str) -> Any:
        found, release = getattr(self.it, name), self.release
        if callable(found):
            return lambda *given: release.to_present(found(*map(release.to_released, given)))
        return release.to_present(found)


release_of = cache(Release)
"""Return the ``Release`` for a version number, loading it only once."""


def _class_in(load: Callable[[str], Any], module: str, name: str) -> type | None:
    """Return the class ``name`` from the module that ``load`` imports, or None if either does not exist."""
    try:
        found: type | None = getattr(load(module), name, None)
    except ModuleNotFoundError:
        return None
    return found
