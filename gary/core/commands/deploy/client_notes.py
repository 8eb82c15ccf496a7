"""Builds the notes of ``gary deploy`` about clients from outside the cluster. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.commands.node_names import listed
from gary.core.deployments.updates.choose_settings import reason_to_stop_first
from gary.spec import Mode, Order, Service, Spec
from gary.spec.domains import declared_domains, is_wildcard


def client_notes(old: Spec | None, new: Spec) -> Iterator[str]:
    """Yield a note for each new ingress port and domain, and for each site that is newly down during an update."""
    for service in new.services:
        before = None if old is None else old.service(service.name)
        if set(service.ingress) - set(before.ingress if before else ()):
            yield (
                f"{service.name}: ingress ports hide the client's address, so every client seems to come from a "
                "private network; if the service must know it, use 'mode: host' or x-gary.domain"
            )
        if domains := [
            each for each in declared_domains(service) if not before or each not in declared_domains(before)
        ]:
            yield f"{service.name}: clients get a TLS error at {listed(domains)} until the certificate has been issued"
        if wildcards := list(filter(is_wildcard, domains)):
            yield f"{service.name}: the proxy gets a certificate for {listed(wildcards)} only with 'gary https --dns'"
        is_new = old is None or before is None or not _is_down_in_updates(old, before)
        if is_new and _is_down_in_updates(new, service):
            yield (
                f"{service.name}: each update takes its site down for some seconds; if two of its containers may run "
                "at once, add 'update_config: {order: start-first}' under deploy"
            )


def _is_down_in_updates(spec: Spec, service: Service) -> bool:
    """Whether ``service`` is a site that ``start-first`` would keep up."""
    is_single = service.mode is Mode.REPLICATED and service.replicas == 1
    stops_first = is_single and bool(declared_domains(service)) and service.update.order is not Order.START_FIRST
    return stops_first and not reason_to_stop_first(None, spec, service)
