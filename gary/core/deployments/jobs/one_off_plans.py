"""Decide on which node a one-off container runs, and derive its settings from its service. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.assignment import live_members, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.deployments.volumes.run_volumes import node_with
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.spec import EndpointMode, Healthcheck, Mode, Partition, Service, Spec, Update, has_home, sources
from gary.spec.schedules import UTC_ZONE
from gary.spec.stops import as_started
from gary.spec.ties import optional_ties


class NoPlace(Exception):
    """No node can run the one-off container. The message says why."""


class DataOutOfReach(Exception):
    """Earlier runs have written ``source`` on ``node``, which is down, or lacks the container's other ``needs``."""

    def __init__(self, source: str, node: NodeId, needs: str) -> None:
        self.source, self.node, self.needs = source, node, needs


@dataclass(frozen=True, slots=True)
class Place:
    """Where a one-off container runs: on ``node`` if that is set, and otherwise preferably on one of ``preferred``.

    ``data_slots`` and ``network_owner`` are as in ``OneOffPlan``. ``homeless``: the volumes and directories that it
    writes, and whose home its node must become first.
    """

    node: NodeId = ""
    preferred: tuple[NodeId, ...] = ()
    data_slots: tuple[Slot, ...] = ()
    network_owner: Slot = ""
    homeless: tuple[str, ...] = ()


def place_of(
    state: State, view: ClusterView, service: Service, slot: Slot = "", *, may_start_empty: bool = False
) -> Place:
    """Return where to run a container of ``service``, which need not be deployed. Raises ``NoPlace``.

    ``slot``: the replica whose node and data the user has chosen, if any. ``may_start_empty``: data that only
    runs write may get a new home if it is out of reach.
    """
    own = slot or f"{service.name}/1"
    used = (*sources(service), *sources(service, read_only=True))
    writers = [other for other in state.services.values() if overlaps(sources(other), used)]
    closest = (own, *slots_on_same_host(state, own))
    data = [home for other in writers if has_home(other) and (home := _slot_with_data(state, other, closest))]
    nodes = {each: stored_data(state)[each].node for each in data}
    names = [service.name, *(other.name for other in writers)]
    running = sorted((each for each in state.active_promises if service_of(each) in names), key=slot_order)
    kept = [other for other in writers if other.name in map(service_of, (*data, *running))]
    written = sources(service) if has_home(service) else ()
    of_runs = [item for item in written if not any(overlaps(sources(each), [item]) for each in kept)]
    for claim in state.data.locations.used_by(own, service):
        is_of_runs = overlaps([claim.name], state.data.locations.names(of_runs))
        if claim.node and not state.data.locations.is_written(claim.name) and not is_of_runs:
            nodes[claim.name] = claim.node
    owner = _running_slot(state, view, service.namespace_owner, closest) if service.namespace_owner else ""
    for bound in (owner, slot, *_tied_slots(state, view, service, closest)):
        if promises := live_promises(state, view, bound) if bound and bound not in nodes else ():
            nodes[bound] = promises[0].node
    for source in of_runs:
        if home := node_with(state, source):
            is_in_reach = home in live_members(state, view) and set(nodes.values()) <= {home}
            if not is_in_reach and not may_start_empty:
                raise DataOutOfReach(source, home, " and ".join(nodes) if home in view.alive else "")
            nodes |= {source: home} if is_in_reach else {}
    if len(set(nodes.values())) > 1:
        raise NoPlace(f"it needs {' and '.join(nodes)}, which are on different nodes")
    groups = {group.id: group for each in data if (group := group_with(state, each))}
    if len(groups) > 1 or any(owner and owner not in group.slots for group in groups.values()):
        raise NoPlace(f"it needs {' and '.join(nodes)}, which fail over separately")
    node = next(iter(nodes.values()), "")
    preferred = tuple(promise.node for each in running for promise in live_promises(state, view, each))
    homeless = tuple(source for source in of_runs if source not in nodes)
    return Place(node, preferred, (*data, *_neighbours(state, node, data)), owner, homeless)


def _ranked(slots: Iterable[Slot], closest: tuple[Slot, ...]) -> list[Slot]:
    index = index_of(closest[0])
    return sorted(slots, key=lambda slot: (slot not in closest, index_of(slot) != index, slot_order(slot)))


def _slot_with_data(state: State, writer: Service, closest: tuple[Slot, ...]) -> Slot:
    """Return the replica of ``writer`` whose data to use; empty if the service has no replicas and never had any."""
    homes = _ranked((slot for slot in stored_data(state) if service_of(slot) == writer.name), closest)
    is_chosen = service_of(closest[0]) == writer.name
    if homes and (not is_chosen or homes[0] == closest[0]):
        return homes[0]
    if homes or as_started(writer).replicas:
        # The data that it wrote on some node would be missing when the replica starts on another.
        raise NoPlace(f"{closest[0] if is_chosen else writer.name} has not started yet, so its data has no home node")
    return ""


def _running_slot(state: State, view: ClusterView, name: str, closest: tuple[Slot, ...]) -> Slot:
    running = (slot for slot in state.active_promises if service_of(slot) == name and live_promises(state, view, slot))
    if found := _ranked(running, closest):
        return found[0]
    raise NoPlace(f"it uses the network of {name}, which is not running")


def _tied_slots(state: State, view: ClusterView, service: Service, closest: tuple[Slot, ...]) -> list[Slot]:
    """Return a running replica of each service that the container could reach only on the same host."""
    others = (each for each in state.services.values() if each.name != service.name)
    found = optional_ties(Spec(state.name, (replace(service, ports=()), *others)))
    names = {name for tie in found if service.name in tie.services for name in tie.services} - {service.name}
    running = (slot for slot in state.active_promises if service_of(slot) in names and live_promises(state, view, slot))
    return sorted({service_of(slot): slot for slot in reversed(_ranked(running, closest))}.values())


def _neighbours(state: State, node: NodeId, data: list[Slot]) -> list[Slot]:
    """Return the other replicas on ``node`` that use the same volumes as ``data``. Replicated ones have their own."""
    names = {service_of(slot) for slot in data if group_with(state, slot) is None}
    local = (slot for slot, home in stored_data(state).items() if home.node == node and slot not in data)
    return sorted((slot for slot in local if service_of(slot) in names), key=slot_order)


def as_one_off(service: Service) -> Service:
    """Return ``service`` without what would conflict with its replicas, or would send traffic to the container.

    Its output goes to the client. It is logged only if the service has logging settings, because it may be a dump.
    """
    has_logging = bool(service.log_driver or service.log_options)
    return replace(
        service,
        mode=Mode.REPLICATED,
        replicas=0,
        partition=Partition.HEAL,
        replicate=None,
        stopped=None,
        restart_mark="",
        is_unless_stopped=False,
        share_data=False,
        update=Update(),
        rollback=None,
        depends_on=(),
        schedule="",
        timezone=UTC_ZONE,
        timeout_s=0.0,
        ports=(),
        ingress=(),
        entries=(),
        endpoint_mode=EndpointMode.DNSRR,
        aliases=(),
        addresses=(),
        hostname="",
        domainname="",
        mac_address="",
        labels=(),
        service_labels=(),
        docker_socket="",
        healthcheck=Healthcheck(("NONE",)),
        healthcheck_defaults=(),
        post_start=(),
        pre_stop=(),
        log_driver=service.log_driver if has_logging else "none",
    )
