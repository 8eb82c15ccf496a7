"""Build the specs of a scenario's deployments."""

from __future__ import annotations

import zlib
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import starmap

from gary.spec import Mount, MountType, Partition, Port, Service, Spec
from simulations.content.placeholders import filled, with_files
from simulations.faults.replication import with_replication
from simulations.scenarios.model import Deployments

ADDRESS_KINDS = ("lan", "claim")


def specs_of(group: Deployments) -> list[Spec]:
    """Return the spec of each deployment in ``group``."""
    names = [group.title] if group.count == 1 else [f"{group.title}-{number}" for number in range(1, group.count + 1)]
    spec = group.compose or _generated(group)
    spec = with_replication(spec, group.replicate) if group.replicate else spec
    return [_with_address(_with_frontend(replace(spec, name=name), group), group) for name in names]


def _with_frontend(spec: Spec, group: Deployments) -> Spec:
    if not group.frontends:
        return spec
    front = Service("front", image=group.image, replicas=group.frontends, ingress=(_port(spec),))
    return replace(spec, services=(replace(front, networks=spec.services[0].networks), *spec.services))


def _with_address(spec: Spec, group: Deployments) -> Spec:
    if not group.address:
        return spec
    address = str(IPv4Address("198.18.0.1") + 4 * (zlib.crc32(spec.name.encode()) % 2**15))
    claim = Service("claim", image=group.image, replicas=0) if group.address == "claim" else None

    def changed(number: int, service: Service) -> Service:
        if service.name not in (("front",) if group.frontends else ("web", "reader")):
            return service
        ports = () if service.ingress else (_port(spec, number),)
        return replace(service, ports=ports, floating_addresses=(address,), address_claim=claim.name if claim else "")

    return replace(spec, services=(*starmap(changed, enumerate(spec.services)), *filter(None, [claim])))


def _port(spec: Spec, offset: int = 0) -> Port:
    """Return a port that depends on the deployment's name, because deployments cannot share one."""
    return Port(80, host=1024 + zlib.crc32(spec.name.encode()) % 30_000 + offset)


def _generated(group: Deployments) -> Spec:
    anonymous = (Mount(MountType.VOLUME, "", "/data"),) if group.anonymous_volume else ()
    plain = Service("web", image=group.image, replicas=group.replicas, mounts=anonymous)
    services = _with_data(group) if group.volume else (plain,)
    if group.files:
        services = tuple(map(with_files, services))
    return filled(Spec(group.title, _connected(services, group)))


def _with_data(group: Deployments) -> tuple[Service, ...]:
    """Return a service that writes to the group's volume and, if it has ``readers``, one that mounts it read-only."""
    mount = Mount(MountType.BIND if group.volume.startswith("/") else MountType.VOLUME, group.volume, "/data")
    if group.volume.startswith("./"):
        beside = group.volume.removeprefix("./")
        mount = Mount(MountType.BIND, f"/srv/{group.title}/{beside}", "/data", beside=beside)
    writer = Service("web", image=group.image, replicas=group.replicas, mounts=(mount,), partition=Partition.HOLD)
    reads = (replace(mount, read_only=True),)
    return writer, *([Service("reader", image=group.image, replicas=group.readers, mounts=reads)] * bool(group.readers))


def _connected(services: tuple[Service, ...], group: Deployments) -> tuple[Service, ...]:
    """Attach ``services`` to all of the deployment's networks, and add one extra service to each network."""
    networks = tuple(f"net-{number}" for number in range(1, group.networks + 1))
    single = (Service(f"only-{network}", image=group.image, networks=(network,)) for network in networks)
    return *(replace(service, networks=networks) for service in services), *single
