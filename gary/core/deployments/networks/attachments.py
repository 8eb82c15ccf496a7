"""Decide how a container on this node is connected: to private networks, and to another container's namespaces.

The engine fixes this when it creates the container. So the container gets a label with a hash of its attachments, and
is replaced when the label no longer matches.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from gary.core.deployments.containers.reconciler import Containers, promised_container
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_allocation import is_occupied
from gary.core.deployments.networks.address_claims import lacks_subnet
from gary.core.deployments.networks.addresses import Layout, networks_of
from gary.core.deployments.networks.dns_records import short_names
from gary.core.deployments.networks.host_networks import addresses_of, attachments, network_id
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.placement import NO_NETWORKS, is_suitable
from gary.core.deployments.volumes.home_nodes import network_owner
from gary.core.deployments.volumes.layer_data import has_databases_in
from gary.core.io.io_requests import IoFailure
from gary.model.identity import DeploymentId, Slot
from gary.model.reasons import NONE, Reason, ReasonCode, no_subnet, plain, waiting_for
from gary.runtime.base import NO_FILES, Attachment, Container, ContainerState, StartRequest
from gary.spec import DEFAULT_NETWORK, Mode, RestartCondition, RuntimeName, Service, needs_network
from gary.spec.isolation import is_isolated
from gary.spec.sidecars import joining

UNATTACHED: Final = "none"
"""The label of a container that was created on a host without private networks."""


@dataclass(frozen=True, slots=True)
class NetworkAttachments:
    """The networks that a container must be attached to.

    ``owner``: the container whose namespaces it joins, if any. ``missing``: why it cannot be connected yet;
    empty if it can. ``socket``: the identity of the cluster socket that it mounts, if any. ``restarted``: a label
    that counts instead of the container's own (``Promise.wiring``). ``is_unattached``: it runs without its networks,
    because this host has none. ``runs_once``: it is a job, whose run a replacement would repeat.
    """

    attachments: tuple[Attachment, ...] = ()
    owner: Container | None = None
    missing: Reason = NONE
    socket: str = ""
    restarted: str = ""
    is_unattached: bool = False
    runs_once: bool = False

    @property
    def label(self) -> str:
        """A hash of the attachments, stored as a container label. Empty if Gary attaches the container to nothing."""
        if self.owner is not None and self.attachments:
            return f"{replace(self, owner=None).label}-{NetworkAttachments(owner=self.owner).label}"
        parts = sorted(
            f"{attachment.network} {attachment.addresses} {attachment.address} {attachment.is_internal}"
            + (f" IPv6 {attachment.ipv6_subnet}" if attachment.ipv6 else "")
            for attachment in self.attachments
        )
        if self.owner is not None:  # Each run of a container has new namespaces.
            parts.append(f"{self.owner.id} {self.owner.started_at_s}")
        if self.socket:  # A container cannot reach a socket that was created after its start.
            parts.append(self.socket)
        return hashlib.blake2b(",".join(parts).encode(), digest_size=8).hexdigest() if parts else ""

    def outdates(self, container: Container) -> bool:
        """Whether ``container`` was created with different network attachments, so that it must be replaced."""
        if self.runs_once and container.labels.wiring == UNATTACHED and container.state is ContainerState.RUNNING:
            return False
        return container.labels.wiring != "" and self.label not in ("", container.labels.wiring, self.restarted)

    def has_networks_of(self, container: Container) -> bool:
        """Whether a sidecar has its own networks as it should, or has none."""
        return not self.attachments or container.labels.wiring.startswith(replace(self, owner=None).label)

    def applied_to(self, request: StartRequest) -> StartRequest:
        service, labels = (
            request.service,
            replace(request.labels, wiring=UNATTACHED if self.is_unattached and not self.owner else self.label),
        )
        if self.owner is not None:
            service = joining(service, f"container:{self.owner.id}")
        return replace(request, labels=labels, service=service, attachments=self.attachments)


def network_attachments(
    id: DeploymentId, here: MemberNode, state: State, slot: Slot, service: Service, owner: Slot = ""
) -> NetworkAttachments:
    """Return the network attachments for this node's container on ``slot``, or the reason why they are not ready.

    ``owner``: the slot whose namespaces a one-off container joins.
    """
    if objection := _objection(here, service):
        return NetworkAttachments(missing=Reason(objection))
    if service.is_isolated and ((engine := here.engines.main_engine()) is None or engine.ignores_networks):
        return NetworkAttachments(missing=Reason(waiting_for("a container engine with private networks")))
    own = NetworkAttachments() if service.network_of else _own_attachments(id, here, state, slot, service)
    if own.missing or not (owner := owner or network_owner(state, slot, service)):
        return own
    found = [c for c in here.engines.containers(id) if c.labels.slot == owner and c.state is ContainerState.RUNNING]
    found = [each for each in found if not service.is_isolated or _is_isolated(state, each)]
    if (owners := state.promise(here.node, owner)) and owners.old_run:  # That run is about to end.
        found = [each for each in found if NetworkAttachments(owner=each).label != owners.old_run]
    if not found:
        reason = Reason(waiting_for(f"{owner} to run on this host"), ReasonCode.WAITING_FOR_SLOT)
        return NetworkAttachments(missing=reason)
    promise = state.promise(here.node, slot)
    return replace(own, owner=found[0], restarted=promise.wiring if promise else "")


def _own_attachments(
    id: DeploymentId, here: MemberNode, state: State, slot: Slot, service: Service
) -> NetworkAttachments:
    networks = here.networks
    if not networks.are_on:
        is_unattached = bool(networks_of(service)) and here.engines.runtime_for(service) == RuntimeName.DOCKER
        missing = Reason(NO_NETWORKS) if needs_network(service) else NONE
        return NetworkAttachments(missing=missing, is_unattached=is_unattached)
    if reason := _range_conflict(id, here, state, service, may_move=True):
        return NetworkAttachments(missing=Reason(reason))
    shared = networks.shared(state)
    places = attachments(id, state, here.node, slot, service, networks.mtu, shared)
    if len(places) < len(networks_of(service)):
        lack = lack_of_address(id, here, state, slot, service)
        return NetworkAttachments(missing=lack or Reason(waiting_for("an IP address in each of its networks")))
    socket = networks.socket_identity(id, service) if service.docker_socket else ""
    if isinstance(socket, IoFailure):
        return NetworkAttachments(missing=Reason(socket.reason))
    if shared:
        ids = {network_id(item.id, DEFAULT_NETWORK) for item in shared.values()}
        own = tuple(sorted(short_names(state)))
        places = tuple(replace(item, reserved_names=own) if item.network in ids else item for item in places)
    runs_once = service.is_job or bool(service.schedule) or service.restart.condition is RestartCondition.NONE
    return NetworkAttachments(places, socket=socket, runs_once=runs_once)


def _is_isolated(state: State, container: Container) -> bool:
    slot = container.labels.slot
    generation = state.versions.generation_of(slot, {container.labels.fingerprint})
    return generation is not None and is_isolated(state.specs[generation])


def is_attached(container: Container) -> bool:
    """Whether the container was created with private networks, or in another container's network."""
    return container.labels.wiring not in ("", UNATTACHED)


def slots_to_reconnect(id: DeploymentId, here: MemberNode, state: State, containers: Containers) -> set[Slot]:
    """Return this node's sidecars that still run in a namespace of a container that has been restarted."""
    return {
        promise.slot
        for promise in (state.promises_of(here.node) if state.network_owners else ())
        if (service := state.versions.promised(promise)) and service.namespace_owner
        if (container := promised_container(state, containers, promise)) and container.state is ContainerState.RUNNING
        if network_attachments(id, here, state, promise.slot, service).outdates(container)
    }


def reason_to_decline(id: DeploymentId, here: MemberNode, state: State, service: Service, *, is_bound: bool) -> Reason:
    """Return why this host cannot run or connect a container of ``service``; empty if it can.

    ``is_bound``: the slot must run on this host. A network whose range conflicts with this host is then no obstacle,
    because it gets a new range (see ``renumbering``). The same applies if no other node suits the service.
    """
    if objection := _objection(here, service):
        return Reason(objection)
    if not here.networks.are_on:
        return Reason(NO_NETWORKS) if needs_network(service) else NONE
    for network, document, name in _documents(here, state, service):
        if document.network.allocation.is_full_for(here.node, name):
            return no_subnet(network)
    reason = _range_conflict(id, here, state, service, may_move=is_bound)
    return plain(
        _range_conflict(id, here, state, service, may_move=True)
        if reason and _fits_here_alone(here, service)
        else reason
    )


def lack_of_address(id: DeploymentId, here: MemberNode, state: State, slot: Slot, service: Service) -> Reason:
    """Return a reason if the container gets no IP address because a network is full."""
    documents = _documents(here, state, service)
    full = [network for network, document, name in documents if lacks_subnet(document, name, here.node)]
    given = addresses_of(id, state, here.node, slot, service, here.networks.shared(state)) if full else {}
    return next((no_subnet(network) for network in full if network not in given), NONE)


def _documents(here: MemberNode, state: State, service: Service) -> Iterator[tuple[str, State, str]]:
    """Yield each known network of ``service``, the state with its addresses, and its name in that state."""
    shared = here.networks.shared(state)
    for network in networks_of(service) if here.networks.are_on else ():
        document, name = (shared[network].state, DEFAULT_NETWORK) if network in shared else (state, network)
        if name in document.network.own:
            yield network, document, name


def _objection(here: MemberNode, service: Service) -> str:
    if (service.files or service.docker_socket) and here.engines.runtime_for(service) == RuntimeName.DOCKER:
        engine = here.engines.main_engine()
        if engine is not None and engine.is_remote:
            return NO_FILES
    return here.advertising.objection(service)


def _fits_here_alone(here: MemberNode, service: Service) -> bool:
    rooms = (here.cluster.advertised(node) for node in here.cluster.alive if node != here.node)
    return service.mode is Mode.GLOBAL or all(
        room and not is_suitable(service, room, is_running_there=False) for room in rooms
    )


def _range_conflict(id: DeploymentId, here: MemberNode, state: State, service: Service, *, may_move: bool) -> str:
    """Return a message if the IP range of one of the service's networks conflicts with this host; otherwise "".

    With ``may_move``, only ranges that cannot be replaced count; see ``is_movable``.
    """
    shared = here.networks.shared(state)
    for network in networks_of(service):
        if network in shared:
            document, range = shared[network].id, shared[network].state.network.allocation.ranges.get(DEFAULT_NETWORK)
        elif may_move and not has_databases_in(state, network):
            document, range = id, state.network.allocation.layouts.get(network, Layout()).chosen
        else:
            document, range = id, state.network.allocation.ranges.get(network)
        if range is not None and is_occupied(range, here.networks.occupied(document)):
            return f"the network's address range {range} is already in use on this host"
    return ""


def record_shared_endpoints(id: DeploymentId, here: MemberNode, state: State, draft: Draft) -> None:
    """For a shared network or an external secret, record which containers or applications on this node use it."""
    shared = here.networks if state.is_network else here.secrets
    present = {endpoint.slot: endpoint for endpoint in shared.guests(id)}
    recorded = {endpoint.slot: endpoint for endpoint in state.guests if endpoint.node == here.node}
    for slot, endpoint in present.items():
        if endpoint != recorded.get(slot):
            draft.connect(endpoint)
    for slot in recorded.keys() - present.keys():
        draft.disconnect(slot)
