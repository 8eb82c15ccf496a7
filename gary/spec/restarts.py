"""Restart services by giving a label a new value, which starts a rolling update. No IO.

A service label restarts the containers that exist. Gary 0.17 ignores it. A container label changes the fingerprint, so
every version replaces the containers.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from gary.spec.model import Service, Spec, SpecError

LABEL: Final = "gary.restart"
"""The name of both labels. Compose files cannot set it."""
MARK_SIZE_BYTES: Final = 6


def restarted(spec: Spec, names: Collection[str], mark: str, *, recreates: bool = True) -> Spec:
    """Set a restart label of the services ``names`` to ``mark``. ``recreates``: their containers are replaced.

    ``mark`` must differ from that of every earlier restart. Raises ``SpecError`` if a service's labels were written by
    a newer Gary version.
    """
    field = "labels" if recreates else "service_labels"
    for service in spec.services:
        if service.name in names and field in dict(service.unread):
            reason = (
                "these labels were written by a newer version of Gary; restart the service from a node with that "
                "version"
            )
            raise SpecError(f"services.{service.name}.{field}", reason)
    marks = (mark, "") if recreates else ("", mark)
    services = (_marked(item, *marks) if item.name in names else item for item in spec.services)
    return replace(spec, services=tuple(services))


def with_restarts_of(old: Spec, new: Spec) -> Spec:
    """Copy the restart labels from the ``old`` spec to ``new``. Dropping one would begin or abandon a restart."""
    marks = {service.name: _marks(service) for service in old.services}
    services = (_marked(item, *marks[item.name]) if item.name in marks else item for item in new.services)
    return replace(new, services=tuple(services))


def is_restart(old: Service, new: Service) -> bool:
    """Whether two versions of a service differ only in their restart labels."""
    return old != new and _marked(old, "-", "-") == _marked(new, "-", "-")


def is_restarted_since(old: Service, new: Service) -> bool:
    """Whether ``new`` asks to restart the containers of ``old``. A deploy by Gary 0.17 only drops the label."""
    return _marks(new)[1] not in ("", _marks(old)[1])


def keeps_containers(version: str) -> bool:
    """Whether this version of Gary keeps containers through a restart and a stop."""
    found = re.match(r"([0-9]{1,9})\.([0-9]{1,9})\b", version)
    return found is None or (int(found[1]), int(found[2])) >= (0, 18)


def _marks(service: Service) -> tuple[str, str]:
    return dict(service.labels).get(LABEL, ""), dict(service.service_labels).get(LABEL, "")


def _marked(service: Service, container_mark: str, service_mark: str) -> Service:
    """Return ``service`` with the marks that are not empty."""

    def with_mark(labels: tuple[tuple[str, str], ...], mark: str) -> tuple[tuple[str, str], ...]:
        return tuple(sorted({**dict(labels), LABEL: mark}.items())) if mark else labels

    labels = with_mark(service.labels, container_mark)
    return replace(service, labels=labels, service_labels=with_mark(service.service_labels, service_mark))
