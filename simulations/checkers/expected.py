"""Compute the slots that a spec asks for, from the spec and the simulated hosts.

These functions repeat rules that the product also implements. That is their purpose: a checker that called the
product's own function would agree with every bug in it.
"""

from __future__ import annotations

from collections.abc import Sequence

from gary.model.identity import Slot
from gary.spec import Constraint, Mode, MountType, Service, Spec
from simulations.host import Host


def expected_slots(spec: Spec, hosts: Sequence[Host]) -> list[Slot]:
    """Return the slots that should run. A global service has one on each of ``hosts`` that meets its constraints."""
    slots = replica_slots(spec)
    for service in spec.services:
        if service.mode is Mode.GLOBAL:
            suitable = (host for host in hosts if all(_meets(host, each) for each in service.constraints))
            slots += [f"{service.name}/{host.node}" for host in suitable]
    return slots


def replica_slots(spec: Spec) -> list[Slot]:
    """Return the slots of the replicated services, such as ``web/1`` and ``web/2``."""
    replicated = (service for service in spec.services if service.mode is not Mode.GLOBAL)
    return [f"{service.name}/{index + 1}" for service in replicated for index in range(service.replicas)]


def is_expected(spec: Spec | None, slot: Slot) -> bool:
    """Whether ``spec`` asks for ``slot`` on some host."""
    name, _, index = slot.partition("/")
    service = None if spec is None else spec.service(name)
    if service is None:
        return False
    return service.mode is Mode.GLOBAL or (index.isdecimal() and int(index) <= service.replicas)


def colocated_slots(spec: Spec, slot: Slot) -> list[Slot]:
    """Return the other slots that must run on the host of ``slot``, because their services share data or a network.

    The replicas of these services are dealt in turn to as many hosts as the smallest service has replicas, or to one
    host with ``share_data``.
    """
    name, _, index = slot.partition("/")
    services = [service for service in spec.services if service.mode is not Mode.GLOBAL]
    group = [service for service in services if service.name == name]
    for member in group:  # The list grows until no other service is connected to it.
        group += [other for other in services if other not in group and _are_connected(member, other)]
    group = [service for service in group if service.replicas]
    if not group:
        return []
    hosts = 1 if any(service.share_data for service in group) else min(service.replicas for service in group)
    numbered = ((service.name, number) for service in group for number in range(1, service.replicas + 1))
    slots = (f"{other}/{number}" for other, number in numbered if (number - int(index)) % hosts == 0)
    return [other for other in slots if other != slot]


def writes_volume(service: Service | None) -> bool:
    """Whether the service writes to a named volume or to a directory of its host."""
    return service is not None and bool(_sources(service, is_written=True))


def version_of(service: Service) -> tuple[object, ...]:
    """Return the parts of a service that simulated operators change in an update."""
    return service.image, *(file.payload for file in service.files if not file.external)


def _are_connected(first: Service, second: Service) -> bool:
    return any(
        one.namespace_owner == other.name or not _sources(one, is_written=True).isdisjoint(_sources(other))
        for one, other in ((first, second), (second, first))
    )


def _sources(service: Service, *, is_written: bool = False) -> set[str]:
    mounts = (mount for mount in service.mounts if mount.type is not MountType.TMPFS)
    return {mount.external_name or mount.source for mount in mounts if not (is_written and mount.read_only)} - {""}


def _meets(host: Host, constraint: Constraint) -> bool:
    """Whether a virtual host meets a placement constraint. Virtual engines have no labels."""
    system, _, architecture = host.platform.partition("/")
    values = {f"node.labels.{name}": [value] for name, value in host.labels.items()} | {
        "node.id": [host.node],
        "node.hostname": [host.name],
        "node.platform.os": [system],
        "node.platform.arch": [architecture, host.engine.architecture],
    }
    return (constraint.value in values.get(constraint.attribute, [""])) is constraint.equal
