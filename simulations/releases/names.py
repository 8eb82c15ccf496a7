"""Where a released version has the modules and classes that have another place or name now.

To rename something that agents and the driver exchange, add it to the ``Moves`` of the newest release. Older releases
follow, because the moves of all later releases apply to them as well.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from simulations.releases.archive import releases

Place = tuple[str, str]
"""A module, and a name in it."""


@dataclass(frozen=True)
class Moves:
    """What moved between a release and the next version, from the old place to the new one.

    A key of ``modules`` also covers the modules below it. The longest key that fits is used.
    """

    modules: Mapping[str, str] = field(default_factory=dict)
    classes: Mapping[Place, Place] = field(default_factory=dict)

    def forward(self, place: Place) -> Place:
        return _moved(place, self.modules, self.classes)

    def back(self, place: Place) -> Place:
        modules = {new: old for old, new in self.modules.items()}
        return _moved(place, modules, {new: old for old, new in self.classes.items()})


_MOVES_AFTER: Final = {
    "0.1.0": Moves(
        modules={
            "gary": "gary.core",
            **{f"gary.{stayed}": f"gary.{stayed}" for stayed in ("errors", "identity", "runtime", "spec")},
            "gary.deployments.view": "gary.core.deployments.cluster_view",
            "gary.deployments.volunteering": "gary.core.deployments.placement",
            "gary.trust.notary": "gary.core.notary",
            "gary.storage": "gary.storage.base",
        },
        classes={
            ("gary.deployments.view", "View"): ("gary.core.deployments.cluster_view", "ClusterView"),
            ("gary.deployments.state", "Membership"): ("gary.core.deployments.state", "DocumentMember"),
            ("gary.doctor", "DiskFacts"): ("gary.core.questions", "DiskFacts"),
            ("gary.effects", "Dial"): ("gary.core.questions", "Dial"),
            ("gary.effects", "Inspect"): ("gary.core.questions", "InspectDisk"),
            ("gary.effects", "Knock"): ("gary.core.questions", "Knock"),
            ("gary.effects", "Renew"): ("gary.core.questions", "ShowCredentials"),
        },
    ),
}


def released(version: str, place: Place) -> Place:
    """The place that a present class or function had in ``version``."""
    for moves in reversed(_moves_since(version)):
        place = moves.back(place)
    return place


def present(version: str, place: Place) -> Place:
    """The place that a class of ``version`` has now."""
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
