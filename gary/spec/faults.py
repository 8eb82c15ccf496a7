"""Find the conflicts in a spec whose services come from different files. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from gary.spec.domains import declared_domains
from gary.spec.floating_addresses import address_faults
from gary.spec.model import Fault, Service, Spec
from gary.spec.networks import network_faults
from gary.spec.replica_data import divided_data_faults
from gary.spec.replication_faults import replication_faults
from gary.spec.schedule_faults import schedule_faults
from gary.spec.tie_faults import tie_faults


def all_faults(spec: Spec, with_data: Container[str]) -> Iterator[Fault]:
    """Yield what the parser would refuse in a file with these services. ``with_data``: see ``divided_data_faults``."""
    for find in (network_faults, replication_faults, schedule_faults, address_faults, tie_faults):
        yield from find(spec)
    yield from divided_data_faults(spec, None, with_data)


def route_clashes(own: Iterable[Service], others: Iterable[Service]) -> Iterator[tuple[str, str]]:
    """Yield each domain or ingress port that one of ``own`` shares with one of ``others``, and the name of that."""
    domains, ingress, published = set[str](), set[tuple[int | None, str]](), set[tuple[int | None, str]]()
    for service in own:
        domains.update(declared_domains(service))
        ingress.update((port.host, port.protocol) for port in service.ingress)
        published.update((port.host, port.protocol) for port in (*service.ingress, *service.ports))
    for other in others:
        for domain in sorted(domains.intersection(declared_domains(other))):
            yield f"{other.name} has the domain {domain}", other.name
        for ports, taken in ((other.ingress, published), (other.ports, ingress)):
            for port in (each for each in ports if (each.host, each.protocol) in taken):
                yield f"{other.name} has the port {port.host}/{port.protocol}", other.name
