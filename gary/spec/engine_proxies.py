"""Record which services a reverse proxy finds through the engine of its own host, so that they stay on that host.

A service label lists them, which older agents store and ignore. A spec without it ties nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from gary.spec.model import Service

LABEL: Final = "gary.local-sites"


def local_sites(service: Service) -> tuple[str, ...]:
    """Return the names of the sites, and of a socket proxy, that must run on the host of the proxy ``service``."""
    return tuple(dict(service.service_labels).get(LABEL, "").split())


def with_local_sites(service: Service, names: Iterable[str]) -> Service:
    if not (listed := " ".join(sorted(set(names)))):
        return service
    return replace(service, service_labels=tuple(sorted({**dict(service.service_labels), LABEL: listed}.items())))
