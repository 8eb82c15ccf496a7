"""What a reverse proxy needs to know about a container besides its address, and its form in a document."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from gary.spec import Service
from gary.spec.routing_labels import Labels, routing_labels

PORTS_MAX: Final = 64
"""Only a container's lowest ports are passed on. A proxy takes the lowest one unless a label names a port."""
_PORT: Final = re.compile(r"([1-9][0-9]{0,4})/(tcp|udp|sctp)")


@dataclass(frozen=True, slots=True)
class Routing:
    """A container's exposed ``ports`` and routing ``labels``, and those under its service's ``deploy.labels``.

    ``is_outdated``: the deployed version of the service has other container labels.
    """

    ports: tuple[str, ...] = ()
    labels: Labels = ()
    service_labels: Labels = ()
    is_outdated: bool = False


def routing_of(running: Service, wanted: Service | None, exposed: tuple[str, ...]) -> Routing:
    """Return the routing of a container of ``running``, whose service is now deployed as ``wanted``."""
    wanted = wanted or running
    labels = routing_labels(wanted, running.labels)
    ingress = (f"{port.container}/{port.protocol}" for port in running.ingress)
    is_outdated = labels != routing_labels(wanted, wanted.labels)
    return Routing(
        valid_ports([*exposed, *ingress]), labels, routing_labels(wanted, wanted.service_labels), is_outdated
    )


def valid_ports(ports: object) -> tuple[str, ...]:
    """Return the lowest valid entries of a list of ports such as ``80/tcp``, sorted and without duplicates."""
    found = (_PORT.fullmatch(str(port)) for port in (ports if isinstance(ports, list | tuple) else ()))
    numbered = sorted({(int(match[1]), match[0]) for match in found if match and int(match[1]) < 2**16})
    return tuple(port for _, port in numbered[:PORTS_MAX])


def encode_routing(routing: Routing) -> list[object]:
    return [list(routing.ports), dict(routing.labels), dict(routing.service_labels), routing.is_outdated]


def decode_routing(fields: object) -> Routing | None:
    """Return None for invalid ``fields``. Older nodes ignore them, so they must not make their entry unreadable."""
    match fields:
        case [list(ports), dict(labels), dict(service_labels), bool(is_outdated), *_]:
            return Routing(valid_ports(ports), _labels(labels), _labels(service_labels), is_outdated)
    return None


def _labels(found: dict[object, object]) -> Labels:
    return tuple(
        sorted((key, value) for key, value in found.items() if isinstance(key, str) and isinstance(value, str))
    )
