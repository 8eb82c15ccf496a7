"""Decide which services get a default hostname, and carry the hostnames of slots to the agent in a deploy request.

A take-over and a restore bring data that was written under a certain hostname.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from gary.spec.limits import HOST_NAME
from gary.spec.model import RuntimeName, Service, Spec

HOSTNAME_LENGTH_MAX: Final = 64
"""The Linux limit."""


def has_default_hostname(service: Service) -> bool:
    """Whether Gary chooses the hostname of the service's containers, rather than the file, the host or an owner."""
    is_shared = service.uts_mode or service.network_of or service.network_mode == "host"
    return not (service.hostname or is_shared or service.runtime is RuntimeName.PROCESS)


def is_hostname(value: object) -> bool:
    return isinstance(value, str) and len(value) <= HOSTNAME_LENGTH_MAX and HOST_NAME.fullmatch(value) is not None


def with_hostnames(spec: Spec, hostnames: Mapping[str, str]) -> Spec:
    """Return ``spec`` as a request that gives these hostnames to slots, such as ``db/1``, that have no container."""
    entries: dict[str, list[tuple[str, str]]] = {}
    for slot, hostname in sorted(hostnames.items()):
        name, _, index = slot.partition("/")
        entries.setdefault(name, []).append((index, hostname))
    services = (
        replace(each, hostnames=tuple(entries[each.name]))
        if each.name in entries and has_default_hostname(each)
        else each
        for each in spec.services
    )
    return replace(spec, services=tuple(services))


def stated_hostnames(spec: Spec) -> dict[str, str]:
    """Return the hostnames that ``with_hostnames`` has added, by slot."""
    return {f"{service.name}/{index}": name for service in spec.services for index, name in service.hostnames}


def without_hostnames(spec: Spec) -> Spec:
    return replace(spec, services=tuple(replace(service, hostnames=()) for service in spec.services))
