"""Tell the rest of Gary where a deployment's data is. No IO.

Only this package reads and writes the ``claims``. Other code asks this module, ``home_nodes`` or, about one volume,
``State.data.locations``. It writes through ``home_records``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Protocol

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import HomeRecord, adoption, claims_of
from gary.core.deployments.volumes.home_nodes import home_of, may_have_written, slots_on_same_host
from gary.core.deployments.volumes.layer_data import kept_databases
from gary.model.identity import NodeId, Slot, service_of
from gary.spec.caches import has_only_anonymous_data


class StoredData(Protocol):
    """The volumes and paths that ``slot`` has written on ``node``. ``host`` is the name that the node had then."""

    @property
    def slot(self) -> Slot: ...
    @property
    def node(self) -> NodeId: ...
    @property
    def host(self) -> str: ...
    @property
    def sources(self) -> tuple[str, ...]: ...


def where(state: State, slot: Slot) -> tuple[NodeId, ...]:
    """Return the nodes that have any kind of data of ``slot``, the one that the slot follows first.

    That is its home node, then the nodes with volumes that it mounts, and then the node with its unnamed data.
    """
    running = (promise.node for promise in state.active_promises.get(slot, ()) if promise.has_unnamed_data)
    nodes = (home_of(state, slot), *sorted(volume_nodes(state, slot)), state.stopped_on.get(slot, ""), *running)
    return tuple(dict.fromkeys(filter(None, nodes)))


def data_nodes(state: State, slots: Iterable[Slot]) -> dict[Slot, NodeId]:
    """Return the node that each of ``slots`` follows because of its data, for those that have any."""
    return {slot: nodes[0] for slot in slots if (nodes := where(state, slot))}


def tied_to_data(state: State, slot: Slot) -> list[Slot]:
    """Return the slots whose data keeps ``slot`` on a node through a tie; empty if it has data itself."""
    together = (slot, *slots_on_same_host(state, slot))
    with_data = [each for each in together if state.data.has_data(each) or where(state, each)]
    return [] if slot in with_data else with_data


def volume_nodes(state: State, slot: Slot) -> frozenset[NodeId]:
    """Return the nodes with the named volumes and paths that ``slot`` mounts. With several, it can start on none."""
    return state.data.locations.nodes_of(slot) if has_any_data(state) else frozenset()


def has_any_data(state: State) -> bool:
    """Whether any volume of the deployment has a claim."""
    return bool(state.volume_claims)


def stored_data(state: State) -> Mapping[Slot, StoredData]:
    """Return the valid data of each slot, even if the slot has been scaled down or no longer mounts it."""
    return state.data.home_by_slot


def data_on(state: State, node: NodeId) -> Mapping[Slot, StoredData]:
    """Return each slot's data on ``node``, even if a copy from the other side of a partition takes precedence."""
    return state.data.data_at(node)


def data_names(state: State, slot: Slot, sources: Iterable[str]) -> list[str]:
    """Return the ``sources`` of a slot's data as users see them, with the anonymous volumes that bind it."""
    return [*sources, *(["anonymous volumes"] if slot in state.data.bound_by_adoption else [])]


def newest_data(state: State) -> dict[NodeId, list[str]]:
    """Return the volumes and paths whose newest data each node has, as users see them."""
    running = ((p.slot, p.node) for own in state.active_promises.values() for p in own if p.has_anonymous_data)
    places = {(claim.node, claim.name) for claim in state.data.locations.newest() if claim.node}
    stopped = (
        each
        for each in state.stopped_on.items()
        if (own := state.promise(each[1], each[0])) and (own.has_anonymous_data or not own.has_data_outside_volumes)
    )
    places |= {(node, f"the anonymous volumes of {slot}") for slot, node in (*running, *stopped)}
    found: dict[NodeId, list[str]] = {}
    for node, name in sorted(places):
        found.setdefault(node, []).append(name)
    return found


def all_copies(state: State) -> tuple[StoredData, ...]:
    """Return all data that slots have ever written, including the copies that moves and releases have left behind."""
    return state.data.homes


def stopped_slots(state: State) -> Mapping[Slot, NodeId]:
    """Return the node with the anonymous volumes of each slot that is stopped or scaled down."""
    return state.stopped_on


def services_with_anonymous_data(state: State) -> list[str]:
    """Return the services that only anonymous volumes keep on their hosts: written ones, or ones not known yet."""
    promises = (each for own in state.active_promises.values() for each in own if each.has_anonymous_data)
    unknown = (each.slot for each in promises if not each.is_unwritten and may_have_written(state, each))
    names = {service_of(slot) for slot in (*state.data.bound_by_adoption, *unknown)}
    return sorted(name for name in names if has_only_anonymous_data(state.services[name]))


def services_with_databases(state: State) -> list[str]:
    """Return the services that only a database outside their mounts keeps on their hosts."""
    names = {service_of(promise.slot) for promise, _ in kept_databases(state)}
    return sorted(name for name in names if has_only_anonymous_data(state.services[name]))


def assigned_node(state: State, slot: Slot) -> NodeId | None:
    """Return the node to which an operator or a deploy has sent ``slot``, until the slot has data there.

    It is empty if the slot may start on any node, and None if there is no such order.
    """
    return None if slot in state.data.home_by_slot else state.data.sent_to(slot)


def is_abandoned(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether an operator has given up the anonymous volumes that ``slot`` has on ``node``."""
    return (node, slot) in state.releases


def with_retained(state: State, retained: Iterable[HomeRecord], node: NodeId) -> State:
    """Return ``state`` as it will be once ``node`` has reported the data that an earlier deployment has left."""
    homes = [replace(home, node=home.node or node) for home in retained]
    confirmed = (claim for home in homes for claim in claims_of(home))
    adopted = (adoption(home.slot) for home in homes if home.is_adopted)
    return replace(state, volume_claims=(*state.volume_claims, *confirmed, *adopted))
