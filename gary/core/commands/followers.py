"""Which services a restart takes along: those that have ``restart: true`` in ``depends_on``."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from gary.spec import Service, Spec, fingerprint
from gary.spec.restarts import LABEL


def with_followers(spec: Spec, names: Collection[str]) -> set[str]:
    """``names``, the services that follow these, those that follow them, and so on."""
    found: set[str] = set()
    new = set(names)
    while new:
        found |= new
        followed = {fingerprint(_as_in_its_file(service)) for service in spec.services if service.name in new}
        new = {service.name for service in spec.services if followed.intersection(service.replaced_with)} - found
    return found


def _as_in_its_file(service: Service) -> Service:
    return replace(service, labels=tuple(label for label in service.labels if label[0] != LABEL))
