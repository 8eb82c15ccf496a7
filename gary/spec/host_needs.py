"""What a service needs of one particular host: an address, a device, a path, a volume, or its other programs."""

from __future__ import annotations

from enum import StrEnum
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from gary.spec.floating_addresses import ip_of
from gary.spec.host_data import host_path_of, is_system_path, source_of
from gary.spec.limits import CREATE_HOST_PATH
from gary.spec.model import Mode, Port, RuntimeName, Service
from gary.spec.stops import as_started
from gary.spec.ties import name_of_host

DOCKER_BRIDGE: Final = "172.17.0.1"
"""Like a loopback address, it leads to another port on each host."""
NEEDS_MAX: Final = 256
"""The most needs that a host is asked about at once."""


class NeedKind(StrEnum):
    ADDRESS = "address"
    DEVICE = "device"
    PATH = "path"
    PATH_FILES = "path_files"
    """Files in a path that the service does not fill itself. It is needed only while some host has any there."""
    VOLUME = "volume"
    BACKUPS = "backups"
    """The directory of a backup repository."""


class Need(NamedTuple):
    """Something that Gary neither creates nor copies, and that only some hosts may have."""

    kind: NeedKind
    name: str

    def __str__(self) -> str:
        if self.kind is NeedKind.PATH_FILES:
            return f"files in {self.name}"
        return f"the {self.kind} {'in ' * (self.kind is NeedKind.BACKUPS)}{self.name}"

    @property
    def refusal(self) -> str:
        return f"the host does not have {self}"


def _address_of(port: Port) -> str:
    """Return the canonical address of ``port``; empty for one that every host has."""
    ip = ip_of(port.host_ip.strip("[]").partition("%")[0])
    ip = (isinstance(ip, IPv6Address) and ip.ipv4_mapped) or ip
    return "" if ip is None or ip.is_unspecified or ip.is_loopback or ip.is_multicast else str(ip)


def address_needs(service: Service) -> set[Need]:
    return {Need(NeedKind.ADDRESS, address) for address in map(_address_of, service.ports) if address}


def host_needs(service: Service) -> set[Need]:
    """Return all that must be on the host before a container of ``service`` is created, including its data."""
    needs = address_needs(service)
    needs.update(Need(NeedKind.DEVICE, each.source) for each in service.devices if each.source.startswith("/dev/"))
    for mount in service.mounts:
        is_provided = mount.beside or mount.payload or CREATE_HOST_PATH in mount.flags
        if mount.is_external:
            needs.add(Need(NeedKind.VOLUME, mount.external_name))
        elif not is_provided and mount.target not in service.exclude_data and (path := host_path_of(mount)):
            needs.add(Need(NeedKind.PATH, path))
            is_given = mount.read_only or source_of(mount) in service.same_everywhere
            if is_given and mount.target not in service.include_data and not is_system_path(mount):
                needs.add(Need(NeedKind.PATH_FILES, path))
    return needs


def _is_server(service: Service) -> bool:
    return service.mode is Mode.REPLICATED and not (service.is_job or service.schedule)


def _is_local(port: Port) -> bool:
    return port.host_ip == DOCKER_BRIDGE or ((ip := ip_of(port.host_ip.strip("[]"))) is not None and ip.is_loopback)


def loopback_ports(service: Service) -> list[str]:
    """Return the ports, such as ``127.0.0.1:8080``, of a server that only programs on its own host can use.

    No such program can be set up for a port that the engine chooses.
    """
    if not _is_server(service) or service.ingress or not all(map(_is_local, service.ports)):
        return []
    hosts = ((f"[{port.host_ip}]" if ":" in port.host_ip else port.host_ip, port) for port in service.fixed_ports)
    return [f"{host}:{port.host}{'' if port.protocol == 'tcp' else f'/{port.protocol}'}" for host, port in hosts]


def uses_its_host(service: Service) -> bool:
    """Whether the service is a single server that has a name for its host, and so may use a program there."""
    return name_of_host(service) != "" and _can_stay(service)


def reaches_loopback(service: Service) -> bool:
    """Whether the service is a single server on the host's network, where it may use the loopback ports of others."""
    return service.network_mode == "host" and service.runtime is RuntimeName.DOCKER and _can_stay(service)


def _can_stay(service: Service) -> bool:
    """A service that has to follow an address cannot also stay with a program on its host."""
    if not service.colocate:
        return False
    follows = service.floating_addresses or any(need.name != DOCKER_BRIDGE for need in address_needs(service))
    return _is_server(started := as_started(service)) and started.replicas <= 1 and not follows
