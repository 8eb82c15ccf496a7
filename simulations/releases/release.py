"""One released version: its modules, and what its classes are to the present ones."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from gary import formats
from gary.core.io_requests import IoRequest, RequestIo
from simulations.releases import names
from simulations.releases.archive import PACKAGES, in_order
from simulations.releases.modules import package_of
from simulations.releases.translation import Translation


class Release:
    """``to_present(value)``: what the released version has made, in classes of the present one; objects that are no
    data are ``Seen``. ``to_released(value)``: the other way round, without what the released version does not know.
    ``reads``: the latest format that it reads.
    """

    def __init__(self, version: str) -> None:
        self.version = version
        self.reads = format_of(version)
        self._package = package_of(version)
        self.to_present = _Effects(self._present, leaves_out=False, see=lambda it: Seen(it, self))
        self.to_released = Translation(self._released, leaves_out=True)

    def module(self, name: str) -> Any:
        """Its ``gary.agent``, for instance."""
        return import_module(f"{self._package}.{name}")

    def own(self, present: Any) -> Any:
        """The release's own version of a present class or function."""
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


class _Effects(Translation):
    """What was an effect for each kind of question is ``RequestIo`` now."""

    def __call__(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._effect(item) for item in value]
        return super().__call__(value)

    def _effect(self, value: Any) -> Any:
        if type(value).__name__ == "Consult":
            return RequestIo(value.number, super().__call__(value.request))
        turned = super().__call__(value)
        return RequestIo(value.number, turned) if isinstance(turned, IoRequest) else turned


class Seen:
    """``it``, of ``release``, as the present version sees it: what its attributes are, and what its methods take and
    give, is translated.
    """

    def __init__(self, it: Any, release: Release) -> None:
        self.it = it
        self.release = release

    def __getattr__(self, name: str) -> Any:
        found, release = getattr(self.it, name), self.release
        if callable(found):
            return lambda *given: release.to_present(found(*map(release.to_released, given)))
        return release.to_present(found)


release_of = cache(Release)
"""The one with that version's number; made once."""


def format_of(version: str) -> int:
    """The latest format that the release ``version`` reads; for an empty one, that of the present version."""
    if not version:
        return formats.READS
    return max(format for format, since in formats.INTRODUCED_IN.items() if in_order(since) <= in_order(version))


def _class_in(load: Callable[[str], Any], module: str, name: str) -> type | None:
    """The class of that name that ``load`` finds, if any."""
    try:
        found: type | None = getattr(load(module), name, None)
    except ModuleNotFoundError:
        return None
    return found
