"""Restart services by changing one container label, which every Gary version handles as a normal update. No IO."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from gary.spec.model import Service, Spec, SpecError

LABEL: Final = "gary.restart"
"""The label that marks a restart. Compose files cannot set it."""


def restarted(spec: Spec, names: Collection[str], mark: str) -> Spec:
    """Set the restart label of the services ``names`` to ``mark``, so that their containers are replaced.

    ``mark`` must differ from that of every earlier restart. Raises ``SpecError`` if a service's labels were written by
    a newer Gary version.
    """
    for service in spec.services:
        if service.name in names and "labels" in dict(service.unread):
            reason = (
                "these labels were written by a newer version of Gary; restart the service from a node with that "
                "version"
            )
            raise SpecError(f"services.{service.name}.labels", reason)
    return replace(spec, services=tuple(_marked(item, mark) if item.name in names else item for item in spec.services))


def with_restarts_of(old: Spec, new: Spec) -> Spec:
    """Copy the restart labels from the ``old`` spec to ``new``. Dropping one would restart the service again."""
    marks = {service.name: mark for service in old.services if (mark := dict(service.labels).get(LABEL))}
    services = (_marked(item, marks[item.name]) if item.name in marks else item for item in new.services)
    return replace(new, services=tuple(services))


def is_restart(old: Service, new: Service) -> bool:
    """Whether two versions of a service differ only in their restart label."""
    return old != new and _marked(old, "") == _marked(new, "")


def _marked(service: Service, mark: str) -> Service:
    return replace(service, labels=tuple(sorted({**dict(service.labels), LABEL: mark}.items())))
