"""Execute the core's requests about this host's private networks and fences."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from gary.core.io.fence_requests import ChangeFences, FenceRequest, PrepareLease
from gary.core.io.io_requests import (
    AnswerNames,
    ApplyNetwork,
    FindClients,
    FindRouteLimits,
    ListRoutes,
    ProbeTunnel,
    ReconnectContainer,
    TakenPorts,
    WatchPaths,
)
from gary.daemon.io_failures import fails_with
from gary.daemon.networks.peer_addresses import Endpoints
from gary.daemon.networks.route_mtus import route_limit, with_route_limits
from gary.network.base import (
    Client,
    HostNetwork,
    NetworkFailed,
    NetworkSettings,
    PrivateNetwork,
    ProbingNetwork,
    Taken,
    TrackingNetwork,
    Wanted,
)
from gary.runtime.base import Attachment, ContainerRuntime, NetworkPreparer, NetworkRuntime
from gary.runtime.errors import RuntimeFailure

if TYPE_CHECKING:
    from gary.daemon.replication.fence import Fences
    from gary.runtime.linux.dockerd_settings import LocalDockerd

CLEANUP_WAIT_S = 0.5
"""How long a change to the networks waits for the engines to remove unused ones."""
PREPARED_MAX = 4
"""More new networks at once are created as their containers start, so that the first one does not wait for all."""

_log = logging.getLogger("gary")
_handler = fails_with(NetworkFailed, RuntimeFailure)


@runtime_checkable
class _Reconnecting(Protocol):
    async def reconnect(self, container_id: str, attachments: Sequence[Attachment], mac_address: str) -> None: ...


@runtime_checkable
class _WithDockerd(Protocol):
    dockerd: LocalDockerd


class HostNetworks:
    """``network`` is None on a host without private networks. No network may contain one of ``peer_addresses()``."""

    def __init__(
        self,
        state_dir: Path,
        runtimes: Mapping[str, ContainerRuntime],
        network: HostNetwork | None,
        network_mtu: int = NetworkSettings(b"").mtu,
        peer_addresses: Callable[[], Iterable[IPv4Network]] = tuple,
    ) -> None:
        self._state_dir = state_dir
        self._runtimes = runtimes
        self._network = network
        self._network_mtu = network_mtu
        self._peer_addresses = peer_addresses
        self._routes: Sequence[Taken] | None = None
        self._endpoints = Endpoints()
        self._fences: Fences | None = None
        self._cleaned_for: Wanted | None = None
        """The last applied network configuration, unless the engines still have networks to remove for it."""
        self._cleanup: asyncio.Task[list[str]] | None = None
        self._preparers = [runtime for runtime in runtimes.values() if isinstance(runtime, NetworkPreparer)]
        self._dockerds = [runtime.dockerd for runtime in runtimes.values() if isinstance(runtime, _WithDockerd)]
        self._in_use: set[tuple[str, str]] = set()
        """The ID and IP range of each network that had containers in the last configuration."""
        self._preparing: set[asyncio.Task[None]] = set()

    @_handler
    async def apply(self, request: ApplyNetwork) -> TakenPorts | None:
        assert self._network is not None
        wanted = request.wanted
        self._prepare_new_networks(wanted)
        await self._endpoints.refresh(wanted.peers)
        failures = []
        taken: tuple[tuple[str, int], ...] = ()
        try:
            peers = with_route_limits(self._endpoints.of(wanted.peers), self._network_mtu)
            await self._network.apply(replace(wanted, peers=peers, networks=await self._with_defaults(wanted.networks)))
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

    @_handler
    async def answer_names(self, request: AnswerNames) -> None:
        assert self._network is not None
        await self._network.answer_names(await self._with_defaults(request.networks))

    @_handler
    async def reconnect(self, request: ReconnectContainer) -> None:
        for runtime in self._runtimes.values():
            if isinstance(runtime, _Reconnecting):
                await runtime.reconnect(request.container_id, request.attachments, request.mac_address)

    @_handler
    async def probe_tunnel(self, request: ProbeTunnel) -> Mapping[bytes, int]:
        assert self._network is not None
        return await self._network.carried(replace(request.wanted, peers=self._endpoints.of(request.wanted.peers)))

    @_handler
    async def find_route_limits(self, request: FindRouteLimits) -> Mapping[bytes, int]:
        limits = {peer.key: route_limit(peer.endpoint, self._network_mtu) for peer in self._endpoints.of(request.peers)}
        return {key: limit for key, limit in limits.items() if limit < self._network_mtu}

    @_handler
    async def watch_paths(self, request: WatchPaths) -> Mapping[str, int] | None:
        return await self._network.watch_paths(request.known) if isinstance(self._network, ProbingNetwork) else None

    @_handler
    async def find_clients(self, request: FindClients) -> bool:
        network: object = self._network
        return not isinstance(network, TrackingNetwork) or await network.has_clients(request.networks)

    @_handler
    async def list_routes(self, request: ListRoutes) -> Sequence[Taken]:
        assert self._network is not None
        self._routes = await self._network.taken()
        return self._routes

    @_handler
    async def change_fences(self, request: ChangeFences) -> tuple[str, ...]:
        return await self._fences_for(request.requests).answer(request.requests)

    def close(self) -> None:
        for task in self._preparing:
            task.cancel()
        if self._fences is not None:
            self._fences.close()

    async def _with_defaults(self, networks: Sequence[PrivateNetwork]) -> tuple[PrivateNetwork, ...]:
        """Apply the engine's settings. Containers without DNS servers get its own, which their own network queries."""
        if not (networks and self._dockerds):
            return tuple(networks)
        settings = await self._dockerds[0].settings()

        def with_servers(client: Client) -> Client:
            return client if client.resolvers else replace(client, resolvers=settings.dns, may_have_ipv6=True)

        if settings.dns:
            networks = [replace(each, clients=tuple(map(with_servers, each.clients))) for each in networks]
        if settings.enables_ipv6:
            networks = [replace(each, ipv6=each.ipv6 is not False) for each in networks]
        return tuple(networks)

    def _fences_for(self, requests: Sequence[FenceRequest]) -> Fences:
        if self._network is None and any(isinstance(request, PrepareLease) for request in requests):
            raise NetworkFailed("cannot fence containers: this host has no private networks; run 'gary doctor'")
        if self._fences is None:
            from gary.daemon.replication.fence import Fences

            self._fences = Fences(self._state_dir)
        return self._fences

    def _prepare_new_networks(self, wanted: Wanted) -> None:
        """Let the engines create networks while the router is set up. A first container waits for both."""
        in_use = {(each.id, each.addresses): each for each in wanted.networks if each.clients and each.subnets}
        new = [network for key, network in in_use.items() if key not in self._in_use and not network.ipv6]
        self._in_use = set(in_use)
        for network in filter(self._is_range_free, new) if len(new) <= PREPARED_MAX else ():
            task = asyncio.create_task(self._prepare(network))
            self._preparing.add(task)
            task.add_done_callback(self._preparing.discard)

    def _is_range_free(self, network: PrivateNetwork) -> bool:
        """Whether a bridge would hide no route and no peer. In a range that is not free, only the core can decide."""
        if self._routes is None:
            return False
        occupied = (*(route.addresses for route in self._routes), *self._peer_addresses())
        return not any(map(IPv4Network(network.addresses).overlaps, occupied))

    async def _prepare(self, network: PrivateNetwork) -> None:
        subnet, address = network.subnets[0], network.clients[0].address
        first = Attachment(network.id, network.addresses, subnet, address, "", self._network_mtu, network.is_internal)
        try:
            for runtime in self._preparers:
                await runtime.prepare_network(replace(first, ipv6=network.ipv6))
        except RuntimeFailure as error:
            _log.debug("cannot create network %s yet; retrying when its container starts: %s", network.id, error)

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
