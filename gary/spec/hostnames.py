"""Decide which services get a default hostname, and carry the hostnames of slots to the agent in a deploy request.

A take-over and a restore bring data that was written under a certain hostname. The names travel in a service label,
which the agent removes before it stores the spec.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from gary.spec.limits import HOST_NAME
from gary.spec.model import RuntimeName, Service, Spec, SpecError

LABEL: Final = "gary.hostnames"
HOSTNAME_LENGTH_MAX: Final = 64
"""The Linux limit."""
_INDEX_LENGTH_MAX: Final = 64


def has_default_hostname(service: Service) -> bool:
    """Whether Gary chooses the hostname of the service's containers, rather than the file, the host or an owner."""
    is_shared = service.uts_mode or service.network_of or service.network_mode == "host"
    return not (service.hostname or is_shared or service.runtime is RuntimeName.PROCESS)


def is_hostname(value: object) -> bool:
    return isinstance(value, str) and len(value) <= HOSTNAME_LENGTH_MAX and HOST_NAME.fullmatch(value) is not None


def with_hostnames(spec: Spec, hostnames: Mapping[str, str]) -> Spec:
    """Return ``spec`` as a request that gives these hostnames to slots, such as ``db/1``, that have no container."""
    entries: dict[str, list[str]] = {}
    for slot, hostname in sorted(hostnames.items()):
        name, _, index = slot.partition("/")
        entries.setdefault(name, []).append(f"{index}={hostname}")

    def labelled(service: Service) -> Service:
        if service.name not in entries or not has_default_hostname(service):
            return service
        labels = dict(service.service_labels) | {LABEL: " ".join(entries[service.name])}
        return replace(service, service_labels=tuple(sorted(labels.items())))

    return replace(spec, services=tuple(map(labelled, spec.services)))


def stated_hostnames(spec: Spec) -> dict[str, str]:
    """Return the hostnames that ``with_hostnames`` has added, by slot. Raises ``SpecError``."""
    found = {}
    for service in spec.services:
        for entry in dict(service.service_labels).get(LABEL, "").split():
            index, _, hostname = entry.partition("=")
            if not (index.isascii() and index.isalnum() and len(index) <= _INDEX_LENGTH_MAX and is_hostname(hostname)):
                path = f"services.{service.name}.service_labels.{LABEL}"
                raise SpecError(path, "must be entries of the form REPLICA=HOSTNAME, separated by spaces")
            found[f"{service.name}/{index}"] = hostname
    return found


def without_hostnames(spec: Spec) -> Spec:
    services = (
        replace(service, service_labels=tuple(label for label in service.service_labels if label[0] != LABEL))
        for service in spec.services
    )
    return replace(spec, services=tuple(services))
