"""Decide which cluster sockets this host serves, and what each lists.

A socket serves the local containers of one service that have the same networks. It gets no listing while this node's
knowledge of those networks may be incomplete. Its server then keeps the last one, or lets its clients wait.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import address_keys
from gary.core.deployments.networks.addresses import networks_of
from gary.core.events import EventLog
from gary.core.host.engines import Engines
from gary.core.io.io_requests import IoFailure, IoRequests, ServeSockets
from gary.core.networks.network_cache import NetworkCache, NetworkPart
from gary.model.identity import DeploymentId, NodeId, service_of
from gary.model.reasons import waiting_for
from gary.spec import DEFAULT_NETWORK, Service

if TYPE_CHECKING:
    from gary.network.cluster_socket.base import Listing

CHECK_S = 2.0
"""How often the servers are checked while nothing changes."""
LABELS_WAIT_S = 5.0
"""How long a socket's first listing waits for the other hosts' labels."""


def socket_key(deployment: DeploymentId, service: Service) -> str:
    return hashlib.blake2b(repr((deployment, service.name, networks_of(service))).encode(), digest_size=8).hexdigest()


@dataclass(slots=True)
class _Socket:
    """``inputs``: what ``listing`` was computed from. ``identity``: see ``ServeSockets``."""

    deployment: DeploymentId
    identity: str | IoFailure | None = None
    listing: Listing | None = None
    inputs: object = None
    waiting_since: float | None = None


class ClusterSockets:
    """The cluster sockets of the ``deployments``, which is a live view. ``evaluate`` schedules one to be reconciled."""

    def __init__(
        self,
        node: NodeId,
        clock: Clock,
        questions: IoRequests,
        events: EventLog,
        engines: Engines,
        deployments: Mapping[DeploymentId, Deployment],
        cache: NetworkCache,
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self._node = node
        self._clock = clock
        self._questions = questions
        self._events = events
        self._engines = engines
        self._deployments = deployments
        self._cache = cache
        self._evaluate = evaluate
        self._sockets: dict[str, _Socket] = {}
        self._sent: ServeSockets | None = None
        """The last request. The first one also removes the sockets that an earlier agent has left."""
        self._is_busy = False
        self._next_check = DelayedCall(clock, CHECK_S, self._check)

    def identity(self, deployment: DeploymentId, service: Service) -> str | IoFailure:
        """Return the identity of the service's socket, or why it cannot be mounted yet."""
        found = self._sockets.get(socket_key(deployment, service), _Socket(deployment)).identity
        return found or IoFailure(waiting_for("its cluster socket"))

    def consider(self) -> None:
        """Bring the sockets up to date. The host's networks must have been configured since the agent started."""
        parts, before, self._sockets = self._cache.parts(), self._sockets, {}
        for id, part in parts.items():
            for service in _proxies(part.state, self._node) if part.state.network.has_proxy else ():
                key = socket_key(id, service)
                self._sockets[key] = before.get(key) or self._sockets.get(key) or _Socket(id)
                self._update_listing(self._sockets[key], service, parts)
        request = ServeSockets({key: socket.listing for key, socket in self._sockets.items()})
        if request != self._sent and not self._is_busy:
            self._is_busy, self._sent = True, request
            self._questions.ask(request, self._served)
        if self._sockets:
            self._next_check.schedule()

    def _check(self) -> None:
        self._sent = None
        self.consider()

    def _update_listing(self, socket: _Socket, service: Service, parts: Mapping[DeploymentId, NetworkPart]) -> None:
        from gary.core.deployments.networks.proxy_listing import ProxyNetwork, awaits_labels, listing_of

        part, networks = parts[socket.deployment], []
        for key in networks_of(service):
            id, name = (part.shares[key].network, DEFAULT_NETWORK) if key in part.shares else (socket.deployment, key)
            if name not in parts[id].state.network.allocation.ranges or not self._deployments[id].sync.is_synced:
                return
            networks.append(ProxyNetwork(key, name, parts[id].state, parts[id].view))
        containers = (
            c for c in self._engines.containers(socket.deployment) if service_of(c.labels.slot) == service.name
        )
        own = tuple(sorted(name for container in containers for name in (container.id, container.name)))
        if socket.listing is None and any(map(awaits_labels, networks)):
            socket.waiting_since = self._clock.now if socket.waiting_since is None else socket.waiting_since
            if self._clock.now < socket.waiting_since + LABELS_WAIT_S:
                return
        inputs = own, [parts[part.shares[key].network] if key in part.shares else part for key in networks_of(service)]
        if inputs != socket.inputs:
            socket.inputs, socket.listing = inputs, listing_of(networks, own)

    def _served(self, identities: Mapping[str, str | IoFailure]) -> None:
        self._is_busy = False
        for key, identity in identities.items():
            socket = self._sockets.get(key)
            if socket is not None and socket.identity != identity:
                if isinstance(identity, IoFailure):
                    self._events.tell("network", identity.reason)
                socket.identity = identity
                self._evaluate(socket.deployment)
        if any(socket.identity is None for socket in self._sockets.values()):
            self._sent = None  # A socket was dropped and is needed again, so it has lost its identity.
        self.consider()


def _proxies(state: State, node: NodeId) -> Iterator[Service]:
    """Yield each version of a service with a cluster socket that ``node`` runs, keeps or is about to start."""
    kept = (each for each in state.promises if each.old_run and each.node == node)
    for promise in dict.fromkeys((*state.promises_of(node), *kept)):
        versions = (
            state.versions.promised(promise),
            state.service(promise.slot),
            *address_keys(state, node, promise.slot).values(),
        )
        yield from (service for service in versions if service is not None and service.docker_socket)
