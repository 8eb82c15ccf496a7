"""Build the simulated cluster for a scenario: its hosts, their zones and racks, and the network links."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import ip_network

from gary.runtime.base import Capacity
from gary.spec.floating_addresses import lan_addresses
from gary.spec.replication_defaults import replicates_by_default
from gossip import PROFILES, VERSIONS, VersionRange
from simulations.cluster import Cluster
from simulations.faults.replication import SetReplication
from simulations.host import Host
from simulations.network import Link
from simulations.scenarios.deployment_specs import specs_of
from simulations.scenarios.model import Hosts, LinkSettings, Scenario, Topology


@dataclass(frozen=True, slots=True)
class Place:
    """The zone and rack of a host."""

    zone: str
    rack: str


def build(scenario: Scenario) -> tuple[Cluster, list[tuple[Host, Hosts]]]:
    """Return the cluster for ``scenario``, and each host paired with its host group. No agent is started yet."""
    places: dict[str, Place] = {}
    cluster = Cluster(
        0,
        scenario.seed,
        swim=PROFILES[scenario.profile],
        changes_per_epoch=scenario.epoch_changes,
        between=_links(scenario.topology, places),
        handshake_s=scenario.topology.handshake_s,
        has_private_networks=has_replication(scenario)
        or scenario.expect.served
        or any(group.networks or group.frontends for group in scenario.deployments),
        subnets=_subnets(scenario),
    )
    cluster.transfer_service.stores.changed_bytes = scenario.disks.changed_bytes
    hosts: list[tuple[Host, Hosts]] = []
    zones = scenario.topology.zones
    in_zone = dict.fromkeys(zones, 0)
    for group in scenario.hosts:
        capacity = Capacity(cpus=group.cpus, memory_bytes=group.memory_bytes, architecture=group.architecture)
        for _ in range(group.count):
            zone = group.zone or zones[len(hosts) % len(zones)]
            rack = f"{zone}-r{in_zone[zone] % scenario.topology.racks}"
            in_zone[zone] += 1
            host = cluster.add(
                capacity,
                {"zone": zone, "rack": rack, **group.labels},
                containers_max=group.containers,
                version=group.version,
                vouches=group.vouch,
            )
            host.lacks_btrfs, host.has_clients = not group.btrfs, group.clients
            host.speaks = VersionRange(VERSIONS.lowest, group.speaks)
            engines, disks = scenario.engines, scenario.disks
            host.timing.pull_s, host.timing.start_s, host.timing.stop_s = (
                engines.pull_s,
                engines.start_s,
                engines.stop_s,
            )
            host.timing.write_s, host.timing.stalls, host.timing.stall_s = disks.write_s, disks.stalls, disks.stall_s
            places[host.address] = Place(zone, rack)
            hosts.append((host, group))
    return cluster, hosts


def has_replication(scenario: Scenario) -> bool:
    """Whether a service is replicated, or may be later."""
    composed = (service for group in scenario.deployments if group.compose for service in group.compose.services)
    return (
        any(group.replicate for group in scenario.deployments)
        or any(service.replicate or replicates_by_default(service) for service in composed)
        or any(isinstance(planned.fault, SetReplication) for planned in scenario.faults)
    )


def _subnets(scenario: Scenario) -> tuple[str, ...]:
    """Return a subnet around each address that an application announces on the LAN."""
    services = (service for group in scenario.deployments for spec in specs_of(group) for service in spec.services)
    addresses = (address for service in services for address in lan_addresses(service))
    return tuple(sorted({str(ip_network((each, 64 if ":" in each else 24), strict=False)) for each in addresses}))


def _links(topology: Topology, places: dict[str, Place]) -> Callable[[str, str], Link]:
    uplink = topology.uplink_bytes_per_s
    in_rack, in_zone, far = (_link(way, uplink) for way in (topology.in_rack, topology.in_zone, topology.far))
    special = {frozenset(between.zones): _link(between.way, uplink) for between in topology.between}

    def between(source: str, target: str) -> Link:
        here, there = places.get(source), places.get(target)
        if here is None or there is None:
            return far
        if here.zone != there.zone:
            return special.get(frozenset((here.zone, there.zone)), far)
        return in_rack if here.rack == there.rack else in_zone

    return between


def _link(way: LinkSettings, uplink_bytes_per_s: float) -> Link:
    return Link(
        delay_s=way.delay_s,
        tails=way.tails,
        tail_s=way.tail_s,
        loss=way.loss,
        stalls=way.stalls,
        bytes_per_s=uplink_bytes_per_s,
    )
