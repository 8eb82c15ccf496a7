"""Which containers a new pin replaces: those of another image, and those that follow them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from gary.spec.codec import edition, fingerprint
from gary.spec.model import Service, Spec
from gary.spec.pins import UNPINNED, Pin
from gary.spec.restarts import LABEL

_AT: Final = "@"
"""In ``replaced_with`` it stands between a service and its edition. No fingerprint has it."""


def is_same_image(one: Pin, other: Pin) -> bool | None:
    """Judged by the platforms that both have. None: they tell nothing that can be compared."""
    if one.digest and one.digest == other.digest:
        return True
    ids = {variant.platform: variant.id for variant in one.variants if variant.id}
    alike = [
        ids[variant.platform] == variant.id for variant in other.variants if variant.id and variant.platform in ids
    ]
    if alike:
        return all(alike)
    return False if one.digest and other.digest else None


def former_pin(old: Spec | None, service: Service) -> Pin | None:
    """What the service's image means in ``old``, if the service asks for the same there."""
    before = None if old is None else old.service(service.name)
    if before is None or _asked_for(before) != _asked_for(service):
        return None
    return before.pin


def with_pins_of(earlier: Sequence[Spec], new: Spec) -> Spec:
    """``new`` as it has to be written after the generations ``earlier``, of which the one in effect is the first.

    A service that comes without a pin keeps the one that it has. A first pin replaces nothing, unless it comes with an
    edition.
    """
    services = [_carried_on(earlier, service) for service in new.services]
    followed: dict[str, list[str]] = {service.name: _of_its_file(service.replaced_with) for service in services}
    depended_on = {one.service for service in services if service.replaced_with for one in service.depends_on}
    for service in services:
        if service.name in depended_on and edition(service) != UNPINNED:
            for name in with_followers(new, [service.name]) - {service.name}:
                followed[name].append(f"{service.name}{_AT}{edition(service)}")
    return replace(new, services=tuple(replace(one, replaced_with=tuple(followed[one.name])) for one in services))


def with_followers(spec: Spec, names: Collection[str]) -> set[str]:
    """``names``, the services that have ``restart: true`` for them in ``depends_on``, their followers, and so on."""
    found: set[str] = set()
    new = set(names)
    while new:
        found |= new
        followed = {fingerprint(as_in_its_file(service)) for service in spec.services if service.name in new}
        new = {service.name for service in spec.services if followed.intersection(service.replaced_with)} - found
    return found


def _carried_on(earlier: Sequence[Spec], service: Service) -> Service:
    old = earlier[0] if earlier else None
    pin = service.pin or former_pin(old, service)
    if pin is None:
        return service
    before = None if old is None else old.service(service.name)
    if before is not None and before.pin is None and _asked_for(before) == _asked_for(service):
        word = service.edition or UNPINNED
    else:
        versions = filter(None, (spec.service(service.name) for spec in earlier))
        word = next((edition(one) for one in versions if one.pin and is_same_image(one.pin, pin)), "")
    return replace(service, pin=pin, edition="" if word == pin.identity else word)


def _asked_for(service: Service) -> tuple[str, ...]:
    return service.image, service.platform, service.runtime


def as_in_its_file(service: Service) -> Service:
    """Without pins and restarts: its followers know it by the fingerprint of this."""
    labels = tuple(label for label in service.labels if label[0] != LABEL)
    followed = tuple(_of_its_file(service.replaced_with))
    return replace(service, labels=labels, pin=None, edition="", replaced_with=followed)


def _of_its_file(replaced_with: Sequence[str]) -> list[str]:
    return [entry for entry in replaced_with if _AT not in entry]
