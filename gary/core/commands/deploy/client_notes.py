"""Builds the notes of ``gary deploy`` about clients from outside the cluster. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.updates.choose_settings import reason_to_stop_first
from gary.spec import Mode, Order, Spec, fingerprint
from gary.spec.domains import declared_domains


def client_notes(old: Spec | None, new: Spec) -> Iterator[str]:
    """Yield a note for each new ingress port, and for each new or updated site that is down during an update."""
    for service in new.services:
        before = None if old is None else old.service(service.name)
        if set(service.ingress) - set(before.ingress if before else ()):
            yield (
                f"{service.name}: ingress ports hide the client's address, so every client seems to come from a "
                "private network; if the service must know it, use 'mode: host' or x-gary.domain"
            )
        is_single = service.mode is Mode.REPLICATED and service.replicas == 1
        if not is_single or not declared_domains(service) or service.update.order is Order.START_FIRST:
            continue
        is_changed = before is None or before.replicas != 1 or fingerprint(before) != fingerprint(service)
        if is_changed and not reason_to_stop_first(None, new, service):
            yield (
                f"{service.name}: each update takes its site down for some seconds; if two of its containers may run "
                "at once, add 'update_config: {order: start-first}' under deploy"
            )
