"""What a cluster socket lists. The core computes it, and the socket's server process receives it."""

from __future__ import annotations

import re
from typing import NamedTuple

CONTROL_NAME = "control.sock"
"""The socket to which agents connect, beside the one that containers mount."""
COUNTERS = ("connections_refused", "requests_refused")

Pairs = tuple[tuple[str, str], ...]

_STICKY = re.compile(r"traefik\.http\.services\.[^.]+\.loadbalancer\.sticky\b", re.IGNORECASE)


def is_sticky(service_labels: Pairs) -> bool:
    """Whether these ``deploy.labels`` ask Traefik to keep each client on one replica."""
    return any(_STICKY.match(name) for name, _ in service_labels)


class ListedNetwork(NamedTuple):
    """A network of the proxy. ``name`` is what Docker would call it, and ``alias`` its key in the Compose file."""

    name: str
    alias: str
    subnet: str


class ListedContainer(NamedTuple):
    """A container. ``replica``: its slot's index. ``addresses``: by network name."""

    application: str
    service: str
    replica: str
    node: str
    addresses: Pairs
    ports: tuple[str, ...]
    labels: Pairs


class ListedService(NamedTuple):
    """A service with its ``deploy.labels``, and its virtual IP addresses by network name, if it has any."""

    application: str
    service: str
    addresses: Pairs
    labels: Pairs


class Listing(NamedTuple):
    """All that one socket shows. ``own``: the IDs and names that the engine has for the proxy's local containers.

    ``containers`` are healthy. As in Docker, a client gets the ``exited`` ones only if it asks for all.
    """

    networks: tuple[ListedNetwork, ...]
    containers: tuple[ListedContainer, ...]
    services: tuple[ListedService, ...]
    own: tuple[str, ...]
    exited: tuple[ListedContainer, ...] = ()
