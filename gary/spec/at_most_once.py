"""Mark a scheduled job whose own ``x-gary.partition`` is ``hold``. None of its runs is repeated. No IO.

A job with data gets ``hold`` by default too, but must not lose a run to a reboot or a backup. So a service label tells
the two apart. Gary 0.17 ignores it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from gary.spec.model import Service

LABEL: Final = ("gary.at-most-once", "true")


def is_at_most_once(service: Service | None) -> bool:
    return service is not None and LABEL in service.service_labels


def as_at_most_once(service: Service) -> Service:
    return replace(service, service_labels=tuple(sorted(dict((*service.service_labels, LABEL)).items())))
