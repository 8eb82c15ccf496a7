"""Keep a replica on its host if it may work with a program there that is outside its application. No IO.

It may serve that program if it has only loopback ports, or use it if it has a name for its host (``host-gateway``). A
replica on the host's network counts too, from when another application has such ports on its host.

The node that first runs the replica records that it is the *loopback host*. It never offers the replica, or those that
run with it, and no other node takes them while it is up. If it is lost they fail over, which is a problem. Replicas
without data return with their host. ``gary move`` and ``gary accept`` choose another one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.loopback_records import LoopbackHost
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.model.identity import NodeId, Slot, service_of
from gary.spec.ties import name_of_host

REBOOT_S: Final = 300.0
"""How long the replicas wait for a host that was drained, or has announced its shutdown."""


def loopback_slots(state: State, slot: Slot) -> list[Slot]:
    """Return the slots of ``loopback_services`` among ``slot`` and those that run with it."""
    together = (slot, *slots_on_same_host(state, slot)) if state.loopback_services else ()
    return sorted(each for each in together if service_of(each) in state.loopback_services)


def loopback_host(state: State, slot: Slot) -> LoopbackHost | None:
    """Return the record that decides where ``slot`` belongs, if there is one."""
    records = (state.loopback_hosts.get(each) for each in loopback_slots(state, slot))
    return next((record for record in records if record and record.node), None)


def stays_on(state: State, node: NodeId, slot: Slot) -> bool:
    return (record := loopback_host(state, slot)) is not None and record.node == node


def only_host(state: State, view: ClusterView, slot: Slot) -> LoopbackHost | None:
    """Return the record of the only node that may take ``slot``. A node that takes no work keeps only stopped slots."""
    record = loopback_host(state, slot)
    if record is None or record.node not in view.alive:
        return None
    return None if record.node in view.draining and slot in state.active_promises else record


def preferred_hosts(state: State, slot: Slot) -> frozenset[NodeId]:
    """Return the node for a first start: the one that got the deploy is the likeliest to have the other program."""
    is_new = loopback_slots(state, slot) and loopback_host(state, slot) is None
    return frozenset([state.effective.author] if is_new and state.effective else [])


def why_it_stays(state: State, record: LoopbackHost) -> str:
    name = service_of(record.slot)
    if ports := state.loopback_ports.get(name):
        return f"programs on {record.name} may use {ports[0]}"
    return may_use_programs(state, name, record.name)


def may_use_programs(state: State, service: str, host: str) -> str:
    return f"{service} may use programs on {host} through {_way_to_host(state, service)}"


def _way_to_host(state: State, service: str) -> str:
    return name_of_host(state.services[service]) or "127.0.0.1"


def what_is_lost(state: State, record: LoopbackHost) -> str:
    """Say what does not work while the slot of ``record`` runs on another host."""
    name = service_of(record.slot)
    if ports := state.loopback_ports.get(name):
        return f"programs on {record.name} no longer reach {record.slot} at {', '.join(ports)}"
    return f"{record.slot} no longer reaches programs on {record.name} through {_way_to_host(state, name)}"


def displaced(state: State, promises: Iterable[Promise]) -> Iterator[tuple[Promise, LoopbackHost]]:
    """Yield those of ``promises`` that are away from their loopback hosts."""
    for promise in (each for each in promises if service_of(each.slot) in state.loopback_services):
        if (record := state.loopback_hosts.get(promise.slot)) and record.node not in ("", promise.node):
            yield promise, record


def set_loopback_host(state: State, draft: Draft, slots: Iterable[Slot], node: NodeId, name: str) -> None:
    assert state.effective is not None
    for slot in slots:
        turn = last.turn + 1 if (last := state.loopback_hosts.get(slot)) else 0
        draft.record_loopback_host(LoopbackHost(turn, slot, state.effective.instance, node, name))
