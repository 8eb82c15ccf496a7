"""Restart services by giving a mark a new value, which starts a rolling update. No IO.

A new ``restart_mark`` restarts the containers that exist. A new container label replaces them.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from gary.spec.model import Service, Spec, SpecError

LABEL: Final = "gary.restart"
"""The name of the container label. Compose files cannot set it."""
MARK_SIZE_BYTES: Final = 6


def restarted(spec: Spec, names: Collection[str], mark: str, *, recreates: bool = True) -> Spec:
    """Set a restart mark of the services ``names`` to ``mark``. ``recreates``: their containers are replaced.

    ``mark`` must differ from that of every earlier restart. Raises ``SpecError`` if a newer Gary version has
    written that field.
    """
    field = "labels" if recreates else "restart_mark"
    for service in spec.services:
        if service.name in names and field in dict(service.unread):
            reason = (
                "this value was written by a newer version of Gary; restart the service from a node with that version"
            )
            raise SpecError(f"services.{service.name}.{field}", reason)
    marks = (mark, "") if recreates else ("", mark)
    services = (marked(item, *marks) if item.name in names else item for item in spec.services)
    return replace(spec, services=tuple(services))


def with_restarts_of(old: Spec, new: Spec) -> Spec:
    """Copy the restart marks from the ``old`` spec to ``new``. Dropping one would begin or abandon a restart."""
    marks = {service.name: _marks(service) for service in old.services}
    services = (marked(item, *marks[item.name]) if item.name in marks else item for item in new.services)
    return replace(new, services=tuple(services))


def is_restart(old: Service, new: Service) -> bool:
    """Whether two versions of a service differ only in their restart marks."""
    return old != new and marked(old, "-", "-") == marked(new, "-", "-")


def is_restarted_since(old: Service, new: Service) -> bool:
    """Whether ``new`` asks to restart the containers of ``old``."""
    return new.restart_mark not in ("", old.restart_mark)


def _marks(service: Service) -> tuple[str, str]:
    return dict(service.labels).get(LABEL, ""), service.restart_mark


def marked(service: Service, container_mark: str, service_mark: str) -> Service:
    """Return ``service`` with the marks that are not empty."""
    labels = {**dict(service.labels), LABEL: container_mark} if container_mark else dict(service.labels)
    return replace(service, labels=tuple(sorted(labels.items())), restart_mark=service_mark or service.restart_mark)
