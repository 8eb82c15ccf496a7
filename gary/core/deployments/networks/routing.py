"""What a reverse proxy needs to know about a container besides its address, and its form in a document."""

from __future__ import annotations

import re
from collections.abc import Iterable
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

    ``is_outdated``: the deployed version of the service has other container labels. ``sidecars``: the name and the
    routing labels of each deployed service that shares the container's network.
    """

    ports: tuple[str, ...] = ()
    labels: Labels = ()
    service_labels: Labels = ()
    is_outdated: bool = False
    sidecars: tuple[tuple[str, Labels], ...] = ()


def routing_of(
    running: Service, wanted: Service | None, exposed: tuple[str, ...], others: Iterable[Service] = ()
) -> Routing:
    """Return the routing of a container of ``running``, whose service is deployed as ``wanted``, among ``others``."""
    wanted = wanted or running
    labels = routing_labels(wanted, running.labels)
    ingress = (f"{port.container}/{port.protocol}" for port in running.ingress)
    is_outdated = labels != routing_labels(wanted, wanted.labels)
    sidecars = (
        (each.name, routing_labels(each, each.labels))
        for each in others
        if each.network_of == running.name and each.replicas
    )
    ports, service_labels = valid_ports([*exposed, *ingress]), routing_labels(wanted, wanted.service_labels)
    return Routing(ports, labels, service_labels, is_outdated, tuple(sorted(each for each in sidecars if each[1])))


def valid_ports(ports: object) -> tuple[str, ...]:
    """Return the lowest valid entries of a list of ports such as ``80/tcp``, sorted and without duplicates."""
    found = (_PORT.fullmatch(str(port)) for port in (ports if isinstance(ports, list | tuple) else ()))
    numbered = sorted({(int(match[1]), match[0]) for match in found if match and int(match[1]) < 2**16})
    return tuple(port for _, port in numbered[:PORTS_MAX])


def encode_routing(routing: Routing) -> list[object]:
    sidecars = [{name: dict(labels) for name, labels in routing.sidecars}] if routing.sidecars else []
    return [list(routing.ports), dict(routing.labels), dict(routing.service_labels), routing.is_outdated, *sidecars]


def decode_routing(fields: object) -> Routing | None:
    """Return None for absent or invalid ``fields``. The container then keeps its address and its names."""
    match fields:
        case [list(ports), dict(labels), dict(service_labels), bool(is_outdated), *later]:
            return Routing(valid_ports(ports), _labels(labels), _labels(service_labels), is_outdated, _sidecars(later))
    return None


def _sidecars(fields: list[object]) -> tuple[tuple[str, Labels], ...]:
    found = fields[0].items() if fields and isinstance(fields[0], dict) else ()
    return tuple(sorted((name, _labels(own)) for name, own in found if isinstance(name, str) and isinstance(own, dict)))


def _labels(found: dict[object, object]) -> Labels:
    return tuple(
        sorted((key, value) for key, value in found.items() if isinstance(key, str) and isinstance(value, str))
    )
