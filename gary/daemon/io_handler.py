"""Execute the core's IO requests (``gary.core.io``) for joins, certificates, networks, fences and volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gary.core.io.fence_requests import ChangeFences, FenceRequest, FreezeContainer, PrepareLease
from gary.core.io.io_requests import (
    AddressRequest,
    AnswerNames,
    ApplyNetwork,
    Dial,
    FindRouteLimits,
    InspectDisk,
    InstallCredentials,
    IoFailure,
    IoRequest,
    ListRoutes,
    ListVolumes,
    MeasureLogs,
    MeasureUsage,
    NotificationRequest,
    ProbePort,
    ProbeTunnel,
    ProjectRequest,
    RemoveVolume,
    SendJoinRequest,
    TakenPorts,
    VolumesSeen,
    WatchPaths,
)
from gary.daemon.certificate_issuer import CertificateIssuer, IssuerFailed
from gary.daemon.host_diagnostics import dial, inspect_disk, try_port
from gary.daemon.join_transport import JoinConnectionFailed, send_join_request
from gary.daemon.peer_addresses import Endpoints
from gary.daemon.route_mtus import route_limit, with_route_limits
from gary.daemon.usage import measure_usage
from gary.network.base import HostNetwork, NetworkFailed, NetworkSettings, ProbingNetwork, Wanted
from gary.runtime.base import ContainerRuntime, FreezingRuntime, LogFileRuntime, NetworkRuntime, Volume, VolumeRuntime
from gary.runtime.errors import RuntimeFailure
from gossip import GossipError, Transport, TransportFactory

if TYPE_CHECKING:
    from gary.daemon.fence import Fences
    from gary.daemon.notifications import Notifications

CLEANUP_WAIT_S = 0.5
"""How long a change to the networks waits for the engines to remove unused ones."""


class IoHandler:
    """Dispatches IO requests to the transport, certificate issuer, host network and container runtimes.

    ``make_transport`` creates the temporary transport over which this node sends a join request.
    """

    def __init__(
        self,
        state_dir: Path,
        issuer: CertificateIssuer,
        make_transport: TransportFactory,
        transport: Transport,
        runtimes: Mapping[str, ContainerRuntime],
        network: HostNetwork | None,
        network_mtu: int = NetworkSettings(b"").mtu,
    ) -> None:
        self._state_dir = state_dir
        self._issuer = issuer
        self._make_transport = make_transport
        self._transport = transport
        self._runtimes = runtimes
        self._network = network
        self._network_mtu = network_mtu
        self._endpoints = Endpoints()
        self._fences: Fences | None = None
        self._notifications: Notifications | None = None
        self._cleaned_for: Wanted | None = None
        """The last applied network configuration, unless the engines still have networks to remove for it."""
        self._cleanup: asyncio.Task[list[str]] | None = None

    async def answer(self, request: IoRequest[Any]) -> object:
        """Execute an IO request, and return its result or an ``IoFailure`` for ``Agent.answered``."""
        try:
            match request:
                case SendJoinRequest():
                    return await send_join_request(self._make_transport, request)
                case InstallCredentials(credentials):
                    await self._transport.renew(credentials)
                    return None
                case Dial(address):
                    return await dial(address, self._transport.ports)
                case ProbePort(address, port):
                    return await try_port(address, port)
                case InspectDisk():
                    return await asyncio.to_thread(inspect_disk, self._state_dir)
                case ListVolumes(with_sizes):
                    return await self._volumes(with_sizes=with_sizes)
                case MeasureUsage(containers):
                    return await measure_usage(self._runtimes, containers)
                case MeasureLogs(containers):
                    return await self._unrotated_logs(containers)
                case RemoveVolume(runtime, name):
                    await self._remove_volume(runtime, name)
                    return None
                case ApplyNetwork(wanted):
                    return await self._apply_network(wanted)
                case AnswerNames(networks):
                    assert self._network is not None
                    await self._network.answer_names(networks)
                    return None
                case ProbeTunnel(wanted):
                    assert self._network is not None
                    return await self._network.carried(replace(wanted, peers=self._endpoints.of(wanted.peers)))
                case FindRouteLimits(peers):
                    limits = {
                        peer.key: route_limit(peer.endpoint, self._network_mtu) for peer in self._endpoints.of(peers)
                    }
                    return {key: limit for key, limit in limits.items() if limit < self._network_mtu}
                case WatchPaths(known):
                    return await self._network.watch_paths(known) if isinstance(self._network, ProbingNetwork) else None
                case ListRoutes():
                    assert self._network is not None
                    return await self._network.taken()
                case ChangeFences(requests):
                    return await self._fences_for(requests).answer(requests)
                case FreezeContainer(name, id, is_frozen):
                    freezer = self._runtimes[name]
                    return isinstance(freezer, FreezingRuntime) and await freezer.set_frozen(id, is_frozen=is_frozen)
                case AddressRequest():
                    from gary.daemon import floating_addresses

                    return await floating_addresses.answer(request)
                case ProjectRequest():
                    from gary.daemon import projects

                    return await projects.answer(request, self._runtimes.values())
                case NotificationRequest():
                    from gary.daemon.notifications import Notifications

                    self._notifications = self._notifications or Notifications(self._state_dir, self._runtimes)
                    return await self._notifications.answer(request)
                case _:
                    return await self._issuer.ask(request)
        except (IssuerFailed, JoinConnectionFailed, GossipError, NetworkFailed, RuntimeFailure) as error:
            return IoFailure(str(error))

    def close(self) -> None:
        if self._fences is not None:
            self._fences.close()

    def _fences_for(self, requests: Sequence[FenceRequest]) -> Fences:
        if self._network is None and any(isinstance(request, PrepareLease) for request in requests):
            raise NetworkFailed("cannot fence containers: this host has no private networks; run 'gary doctor'")
        if self._fences is None:
            from gary.daemon.fence import Fences

            self._fences = Fences(self._state_dir)
        return self._fences

    async def _volumes(self, *, with_sizes: bool) -> VolumesSeen:
        found: dict[str, Sequence[Volume]] = {}
        failures: dict[str, str] = {}
        for name, runtime in self._runtimes.items():
            if isinstance(runtime, VolumeRuntime):
                try:
                    found[name] = await runtime.volumes(with_sizes=with_sizes)
                except RuntimeFailure as error:
                    failures[name] = str(error)
        return VolumesSeen(found, failures)

    async def _unrotated_logs(self, containers: Mapping[str, Sequence[str]]) -> dict[str, int | None]:
        sizes: dict[str, int | None] = {}
        for name, ids in containers.items():
            if isinstance(runtime := self._runtimes[name], LogFileRuntime):
                sizes |= await runtime.unrotated_logs(ids)
        return sizes

    async def _remove_volume(self, runtime: str, name: str) -> None:
        volume_runtime = self._runtimes[runtime]
        assert isinstance(volume_runtime, VolumeRuntime)
        await volume_runtime.remove_volume(name)

    async def _apply_network(self, wanted: Wanted) -> TakenPorts | None:
        assert self._network is not None
        await self._endpoints.refresh(wanted.peers)
        failures = []
        taken: tuple[tuple[str, int], ...] = ()
        try:
            peers = with_route_limits(self._endpoints.of(wanted.peers), self._network_mtu)
            await self._network.apply(replace(wanted, peers=peers))
        except NetworkFailed as error:
            failures.append(str(error))
            taken = error.taken_ports
        failures += await self._remove_unused_networks(wanted)
        if taken:
            return TakenPorts(taken, "; ".join(failures))
        if failures:
            raise NetworkFailed("; ".join(failures))
        if self._fences is not None and not wanted.networks:
            await self._fences.remove_unused()
        return None

    async def _remove_unused_networks(self, wanted: Wanted) -> list[str]:
        """Remove the engines' networks that ``wanted`` lacks, and return the error messages.

        A change that drops no network skips this, because new containers would wait for a busy engine. A repeated
        configuration is a repair, which does not skip it. A hung engine must not delay changes to the load balancing,
        so a slow cleanup continues in the background, and the next repair repeats it.
        """
        before, self._cleaned_for = self._cleaned_for, wanted
        ids = [network.id for network in wanted.networks]
        if before is not None and before != wanted and {network.id for network in before.networks} <= set(ids):
            return []
        if not ids:
            return await self._keep_networks(ids)
        if self._cleanup is None or self._cleanup.done():
            self._cleanup = asyncio.create_task(self._keep_networks(ids))
            await asyncio.wait([self._cleanup], timeout=CLEANUP_WAIT_S)
        else:
            self._cleaned_for = None
        return self._cleanup.result() if self._cleanup.done() else []

    async def _keep_networks(self, ids: Sequence[str]) -> list[str]:
        failures = []
        for runtime in self._runtimes.values():
            if isinstance(runtime, NetworkRuntime):
                try:
                    await runtime.keep_networks(ids)
                except RuntimeFailure as error:
                    self._cleaned_for = None
                    failures.append(str(error))
        return failures
