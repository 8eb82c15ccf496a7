"""Send requests through the hosts' applied network configuration, and limit how long they may fail.

A request enters at an ingress port. The replica that gets it looks up each other service in its networks, and calls
it. Every choice of the load balancers is followed, so one bad replica among many is a failure.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network
from typing import Any, Final

from gary.model.host_faults import HostFault
from gary.network.memory import MemoryNetwork, MemoryWire
from gary.runtime.base import ContainerState, StartRequest
from gary.spec import Partition, Service
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host

NETWORK_LIMIT_S: Final = 10.0
OTHER_LIMIT_S: Final = 30.0
TAKEOVER_LIMIT_S: Final = 60.0
ASK_AGAIN_S: Final = 5.0
SIZE_BYTES: Final = 64 * 1024

_Target = tuple[str, str]
"""The ID of a network, and the name of a service in it."""


@dataclass(frozen=True, slots=True)
class _Failure:
    """``notice_s``: for how long the application may still be called whole. ``limit_s``: for how long it may fail."""

    cause: str
    notice_s: float
    limit_s: float


@dataclass(frozen=True, slots=True, eq=False)
class _Replica:
    host: Host
    network: MemoryNetwork
    id: str
    request: StartRequest
    is_paused: bool
    waits_for_operator: bool


@dataclass(slots=True)
class _Outage:
    """``excused_until_s``: the last time at which nothing could have helped. ``asked``: pending ``ps`` commands."""

    began_s: float
    excused_until_s: float
    limit_s: float = 0.0
    notice_s: float = 0.0
    asked_s: float = -math.inf
    asked: list[tuple[Host, int]] = field(default_factory=list)
    is_reported: bool = False


class _Traffic:
    """What happens to requests at one moment. ``known``: the last request that started each service."""

    def __init__(self, cluster: Cluster, wire: MemoryWire, known: dict[_Target, StartRequest]) -> None:
        self._now, self._wire, self._known = cluster.clock.now, wire, known
        self._stores = cluster.transfer_service.stores
        self._replicas: dict[_Target, dict[str, _Replica]] = {}
        self._calls: dict[_Replica, list[_Failure]] = {}
        for host in cluster.hosts:
            for container in (c for c in host.engine.present(self._now) if c.state is ContainerState.RUNNING):
                request, waits = host.data.requests[container.id], host.is_paused_by_operator(container)
                if host.private_network is None or request.service.is_job or request.service.schedule:
                    continue
                for attachment in request.attachments:
                    target = attachment.network, request.service.name
                    known[target] = request
                    replica = _Replica(host, host.private_network, container.id, request, container.is_paused, waits)
                    self._replicas.setdefault(target, {})[attachment.address] = replica

    def inputs(self) -> object:
        """Return all that the outcomes depend on. Comparing it costs much less than following the routes again."""
        hosts = list(self._wire.hosts.values())
        replicas = [(each.host, each.id, self._defect(each)) for of in self._replicas.values() for each in of.values()]
        links = [self._wire.size_bytes_max(one, other) for one in hosts for other in hosts if one is not other]
        return replicas, [(host, host.applied) for host in hosts], links

    def enter(self, entry: MemoryNetwork) -> Iterator[tuple[str, int, list[_Failure]]]:
        """Yield the application and the number of each ingress port of a host, with the ways in which requests fail."""
        for network in entry.applied.networks:
            for port in network.ingress:
                for target, request in self._known.items():
                    if target[0] == network.id and any(each.host == port.host_port for each in request.service.ingress):
                        router = str(IPv4Network(network.subnets[0])[1])
                        failures = self._send(entry, router, target, port.replicas)
                        yield request.application, port.host_port, list(failures)

    def is_cut_off(self, host: MemoryNetwork) -> bool:
        return not any(self._has_link(host, other) for other in self._wire.hosts.values() if other is not host)

    def _send(
        self, origin: MemoryNetwork, source: str, target: _Target, addresses: Sequence[str]
    ) -> Iterator[_Failure]:
        for address in addresses or ("no address",):
            replica = self._replicas.get(target, {}).get(address)
            if replica is None:
                yield self._failure(origin, target, f"has no container at {address}", OTHER_LIMIT_S)
            elif not origin.delivers(source, address, SIZE_BYTES):
                yield self._failure(origin, target, f"on {replica.host.name} gets no packets", NETWORK_LIMIT_S)
            elif defect := self._defect(replica):
                yield self._failure(origin, target, f"on {replica.host.name} {defect}", OTHER_LIMIT_S)
            elif replica.request.service.ingress:
                if replica not in self._calls:
                    self._calls[replica] = list(self._call_others(replica))
                yield from self._calls[replica]

    def _call_others(self, caller: _Replica) -> Iterator[_Failure]:
        for own in caller.request.attachments:
            network = caller.network.network_of(own.address)
            virtual = {each.address: each.replicas for each in network.virtual} if network else {}
            for target, request in self._known.items():
                if target[0] == own.network and not request.service.ingress:
                    resolved = caller.network.names(own.address, target[1])
                    addresses = [end for address in resolved for end in virtual.get(address, (address,))]
                    yield from self._send(caller.network, own.address, target, addresses)

    def _defect(self, replica: _Replica) -> str:
        host, service = replica.host, replica.request.service
        if host.fenced_from_s(replica.id) <= self._now:
            return "is fenced"
        if replica.is_paused:
            return "is paused"
        if service.ingress and (host.engine_hangs or host.engine_down_since is not None):
            return "cannot resolve names"  # The engine forwards the lookups of its containers.
        if replica.request.replicated and host in (*self._stores.failing, *self._stores.hanging):
            return "cannot write to its replicated data"
        return "cannot write" if _writes(service) and host.findings.get(HostFault.DATA_UNWRITABLE) else ""

    def _failure(self, origin: MemoryNetwork, target: _Target, cause: str, notice_s: float) -> _Failure:
        service, replicas = self._known[target].service, self._replicas.get(target, {}).values()
        if any(not self._defect(each) and self._could_reach(origin, each.network) for each in replicas):
            limit_s = notice_s
        elif any(each.waits_for_operator for each in replicas):
            limit_s = math.inf
        else:
            limit_s = math.inf if _writes(service) and service.partition is Partition.HOLD else TAKEOVER_LIMIT_S
        return _Failure(f"{service.name} {cause}", notice_s, limit_s)

    def _could_reach(self, one: MemoryNetwork, other: MemoryNetwork) -> bool:
        return any(self._has_link(one, via) and self._has_link(via, other) for via in self._wire.hosts.values())

    def _has_link(self, one: MemoryNetwork, other: MemoryNetwork) -> bool:
        return one is other or min(self._wire.size_bytes_max(one, other), self._wire.size_bytes_max(other, one)) > 0


def _writes(service: Service) -> bool:
    return any(not mount.read_only for mount in service.mounts)


class Requests(Checker):
    """The limits hold for one fault at a time, so a scenario must ask for this check."""

    name = "requests"
    about = "requests succeed again within 10, 30 or 60 s of a fault, and no node says 'whole' while they fail"

    def __init__(self) -> None:
        super().__init__()
        self._known: dict[_Target, StartRequest] = {}
        self._inputs: object = None
        self._outcomes: dict[MemoryNetwork, list[tuple[str, int, list[_Failure]]]] = {}
        self._outages: dict[tuple[Host, int], _Outage] = {}

    def look(self, cluster: Cluster) -> None:
        if cluster.wire is None:
            return
        traffic, now = _Traffic(cluster, cluster.wire, self._known), cluster.clock.now
        if (inputs := traffic.inputs()) != self._inputs:
            self._inputs, self._outcomes = inputs, {}
        before, self._outages = self._outages, {}
        for host in cluster.live():
            if (entry := host.private_network) is None:
                continue
            if entry not in self._outcomes:
                self._outcomes[entry] = list(traffic.enter(entry))
            for app, port, failures in self._outcomes[entry]:
                cluster.counters["requests_failed" if failures else "requests_served"] += 1
                if not failures:
                    continue
                outage = self._outages[host, port] = before.get((host, port)) or _Outage(now, now)
                failure = min(failures, key=lambda failure: failure.limit_s)
                outage.notice_s = max(outage.notice_s, failure.notice_s)
                if failure.limit_s == math.inf or traffic.is_cut_off(entry):
                    outage.excused_until_s = now
                else:
                    outage.limit_s = max(outage.limit_s, failure.limit_s)
                if not outage.is_reported and (violation := _violation(cluster, host, app, outage)):
                    outage.is_reported = True
                    failing = f"requests to {app} at {host.name} have failed for {now - outage.began_s:.0f} s"
                    self.found(cluster, f"{failing}, {violation}: {failure.cause}")


def _violation(cluster: Cluster, entry: Host, app: str, outage: _Outage) -> str:
    now = cluster.clock.now
    if now > outage.excused_until_s + outage.limit_s:
        return f"more than the limit of {outage.limit_s:g} s"
    for host, number in outage.asked:
        rows = (
            row for reply in host.replies.get(number, ()) for row in dict[str, Any](reply.item).get("deployments", ())
        )
        if any((row["name"], row["state"]) == (app, "whole") for row in rows):
            return f"but {host.name} says that it is whole"
    if now > max(outage.began_s + outage.notice_s, outage.asked_s + ASK_AGAIN_S):
        # A node that has no contact with the entry cannot tell it from a host that is off.
        near = (host for host in cluster.live() if not cluster.network.connect_error(host.address, entry.address))
        outage.asked_s, outage.asked = now, [(host, cluster.post(host, "ps", {})) for host in near]
    return ""
