"""Carry pinned images over between deploys, so that only a changed image replaces containers and their dependents. No
IO.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from gary.model.image_pins import UNPINNED, Pin
from gary.spec.fingerprints import edition, fingerprint
from gary.spec.model import Service, Spec
from gary.spec.restarts import LABEL

_AT: Final = "@"
"""Separates a service name from its edition in ``replaced_with``. Fingerprints never contain this character."""


def is_same_image(first: Pin, second: Pin) -> bool | None:
    """Whether two pins refer to the same image, by digest or by their common platforms. None if they cannot be
    compared.
    """
    if first.digest and first.digest == second.digest:
        return True
    ids = {variant.platform: variant.id for variant in first.variants if variant.id}
    matches = [
        ids[variant.platform] == variant.id for variant in second.variants if variant.id and variant.platform in ids
    ]
    if matches:
        return all(matches)
    return False if first.digest and second.digest else None


def former_pin(old: Spec | None, service: Service) -> Pin | None:
    """Return the service's pinned image in the ``old`` spec, if its image name, platform and runtime are unchanged."""
    before = None if old is None else old.service(service.name)
    return before.pin if before is not None and has_same_image_name(before, service) else None


def has_same_image_name(first: Service, second: Service) -> bool:
    """Whether two versions of a service ask for the same image name, platform and runtime."""
    return (first.image, first.platform, first.runtime) == (second.image, second.platform, second.runtime)


def with_pins_of(earlier: Sequence[Spec], new: Spec) -> Spec:
    """Return ``new`` with the image pins carried over from the ``earlier`` specs, of which the first is the current
    one.

    A service without a pin keeps its existing pin. Pinning a service for the first time does not replace its
    containers, unless the pin comes with an edition.
    """
    services = [_with_carried_pin(earlier, service) for service in new.services]
    followed: dict[str, list[str]] = {service.name: _without_editions(service.replaced_with) for service in services}
    depended_on = {item.service for service in services if service.replaced_with for item in service.depends_on}
    for service in services:
        if service.name in depended_on and edition(service) != UNPINNED:
            for name in with_restart_dependents(new, [service.name]) - {service.name}:
                followed[name].append(f"{service.name}{_AT}{edition(service)}")
    return replace(new, services=tuple(replace(item, replaced_with=tuple(followed[item.name])) for item in services))


def with_restart_dependents(spec: Spec, names: Collection[str]) -> set[str]:
    """Return ``names`` and all services that depend on them with ``restart: true``, directly or transitively."""
    found: set[str] = set()
    new = set(names)
    while new:
        found |= new
        followed = {fingerprint(without_pins_and_restarts(service)) for service in spec.services if service.name in new}
        new = {service.name for service in spec.services if followed.intersection(service.replaced_with)} - found
    return found


def _with_carried_pin(earlier: Sequence[Spec], service: Service) -> Service:
    old = earlier[0] if earlier else None
    pin = service.pin or former_pin(old, service)
    if pin is None:
        return service
    before = None if old is None else old.service(service.name)
    if before is not None and before.pin is None and has_same_image_name(before, service):
        new_edition = service.edition or UNPINNED
    else:
        versions = filter(None, (spec.service(service.name) for spec in earlier))
        new_edition = next(
            (edition(version) for version in versions if version.pin and is_same_image(version.pin, pin)), ""
        )
    return replace(service, pin=pin, edition="" if new_edition == pin.identity else new_edition)


def without_pins_and_restarts(service: Service) -> Service:
    """Return the service as its Compose file defines it, without image pins and restart marks.

    Services that depend on it with ``restart: true`` refer to it by the fingerprint of this form.
    """
    labels = tuple(label for label in service.labels if label[0] != LABEL)
    followed = tuple(_without_editions(service.replaced_with))
    return replace(service, labels=labels, restart_mark="", pin=None, edition="", replaced_with=followed)


def _without_editions(replaced_with: Sequence[str]) -> list[str]:
    return [entry for entry in replaced_with if _AT not in entry]
