"""Map the modules and classes of released Gary versions to their current names.

To rename something that agents and the driver exchange, add it to the ``Moves`` of the newest release. This covers
older releases too, because the moves of all later releases also apply to them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from simulations.releases.archive import releases

Place = tuple[str, str]
"""The location of a class or function: its module and its name."""


@dataclass(frozen=True)
class Moves:
    """The modules and classes that were renamed between a release and the next version, from old name to new.

    A key of ``modules`` also covers its submodules. The longest matching key is used.
    """

    modules: Mapping[str, str] = field(default_factory=dict)
    classes: Mapping[Place, Place] = field(default_factory=dict)

    def forward(self, place: Place) -> Place:
        return _moved(place, self.modules, self.classes)

    def back(self, place: Place) -> Place:
        modules = {new: old for old, new in self.modules.items()}
        return _moved(place, modules, {new: old for old, new in self.classes.items()})


_MOVES_AFTER: Final[Mapping[str, Moves]] = {"0.17.0": Moves()}


def released(version: str, place: Place) -> Place:
    """Return the module and name that a current class or function had in the release ``version``."""
    for moves in reversed(_moves_since(version)):
        place = moves.back(place)
    return place


def present(version: str, place: Place) -> Place:
    """Return the current module and name of a class from the release ``version``."""
    for moves in _moves_since(version):
        place = moves.forward(place)
    return place


def _moves_since(version: str) -> list[Moves]:
    versions = releases()
    return [_MOVES_AFTER.get(later, Moves()) for later in versions[versions.index(version) :]]


def _moved(place: Place, modules: Mapping[str, str], classes: Mapping[Place, Place]) -> Place:
    if place in classes:
        return classes[place]
    module, name = place
    fitting = [key for key in modules if module == key or module.startswith(f"{key}.")]
    if not fitting:
        return place
    key = max(fitting, key=len)
    return modules[key] + module.removeprefix(key), name
