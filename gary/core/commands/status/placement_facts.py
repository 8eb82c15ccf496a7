"""What ``gary what-if`` needs to know about one application. The agent loads this module when it is first asked.

Applications compete for the same free capacity, and no node knows them all. So each reports here what does not depend
on capacity, and the client places the replicas of all of them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import REPLY_WAIT_S
from gary.core.commands.preconditions import check_is_application
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.survey import Survey, survey_held
from gary.core.commands.replies.address_json import could_use_address
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_holders import holder_of, host_fitness
from gary.core.deployments.scheduling.assignment import assignment_of, current_assignments, live_members, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.deployments.scheduling.memory_needs import memory_need
from gary.core.deployments.scheduling.placement import per_node_max, refusal, requirement
from gary.core.deployments.scheduling.slot_needs import all_needs, needs_of
from gary.core.deployments.scheduling.suitability import fault_fitness, incompatibility
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.deployments.volumes.data_places import stored_data
from gary.core.deployments.volumes.home_nodes import group_of, network_owner
from gary.core.host.memory_room import MemoryNeed
from gary.core.replication.failover.protocol import reaches_minimum
from gary.model.identity import NodeId, service_of
from gary.spec import Mode, Partition, Service, sources
from gary.spec.floating_addresses import needs_local_replica
from gary.spec.stops import is_stopped

if TYPE_CHECKING:
    from gary.protocol.replies.placement import (
        AddressFacts,
        CopyFacts,
        FitnessFacts,
        MemoryFacts,
        PlacementReply,
        ReplicatedFacts,
        ServiceFacts,
        SlotFacts,
    )


async def placement_facts(here: CommandedNode, command: Command, deployment: Deployment) -> PlacementReply:
    check_is_application(deployment)
    await here.inventory.check(list(here.cluster.alive), all_needs(deployment.state), REPLY_WAIT_S)
    surveys = await survey_held(here, deployment)
    state, view = deployment.state, deployment.view()
    return {
        "name": state.name,
        "members": list(live_members(state, view)),
        "unwritable": sorted(view.unwritable),
        "services": [_service(here, state, view, service) for service in state.services.values()],
        "slots": [*_slots(state, view), *_stopped_slots(state, view)],
        "addresses": [_address(state, view, address) for address in state.address_users],
        "host_addresses": {
            service.name: _publishing_nodes(state, view, service)
            for service in filter(could_use_address, state.services.values())
        },
        "groups": [_group(here, state, GroupJson(here, deployment), each) for each in surveys if each.is_active],
    }


def _service(here: CommandedNode, state: State, view: ClusterView, service: Service) -> ServiceFacts:
    needed, unsuitable = requirement(service), dict[str, list[NodeId]]()
    faults = {node: fault_fitness(view, node, service) for node in sorted(view.faults)}
    unable = {node: fault for node, (grade, fault) in faults.items() if grade is Grade.UNABLE}
    needs = needs_of(state, [f"{service.name}/1"])
    lacking = {node: lack for node in sorted(view.alive) if (lack := here.inventory.lack(node, needs))}
    unable |= {node: lack.refusal for node, lack in lacking.items()}
    for node in sorted(view.alive):
        if (room := here.cluster.room(node)) is None:
            continue
        empty = replace(
            room, free_cpus=needed.cpus, free_memory_bytes=sys.maxsize, free_containers=1, ports=frozenset()
        )
        if reason := incompatibility(here, [service], node) or unable.get(node) or refusal(needed, empty):
            unsuitable.setdefault(reason, []).append(node)
    return {
        "name": service.name,
        "is_global": service.mode is Mode.GLOBAL,
        "cpus": needed.cpus,
        "memory_bytes": needed.memory_bytes,
        "host_ports": [list(port) for port in needed.ports],
        "per_node_max": per_node_max(service),
        "spread": list(service.spread),
        "unsuitable": unsuitable,
        "faults": _faults(faults),
        "lacking": {node: str(lack) for node, lack in lacking.items()},
        "loopback_ports": state.loopback_ports.get(service.name, []),
    }


def _publishing_nodes(state: State, view: ClusterView, service: Service) -> list[NodeId]:
    """Return the nodes at whose own addresses clients reach ``service``."""
    entries = view.entries.get(service.name, live_members(state, view)) if service.ingress else ()
    holders = (
        each.holder for slot, each in current_assignments(state, view).items() if service_of(slot) == service.name
    )
    return sorted({*entries, *(holder.node for holder in holders if holder and service.ports)})


def _address(state: State, view: ClusterView, address: str) -> AddressFacts:
    users, holder = state.address_users[address], holder_of(state, view, address)

    def objection(node: NodeId, service: Service) -> str:
        is_entry = node in view.entries.get(service.name, [node])
        return view.cannot_hold(node, service, address) if is_entry else "x-gary.entries does not select the node"

    unsuitable: dict[str, list[NodeId]] = {}
    for node in sorted(view.alive):
        if reason := next(filter(None, (objection(node, service) for service in users)), ""):
            unsuitable.setdefault(reason, []).append(node)
    return {
        "address": address,
        "node": holder.node if holder else None,
        "services": [service.name for service in users],
        "local": [service.name for service in users if needs_local_replica(service)],
        "unsuitable": unsuitable,
        "faults": _faults({node: host_fitness(state, view, address, node) for node in sorted(view.alive)}),
    }


def _slots(state: State, view: ClusterView) -> Iterator[SlotFacts]:
    """Describe each running slot."""
    without: dict[NodeId, ClusterView] = {}
    for slot, assignment in current_assignments(state, view).items():
        holder, service = assignment.holder, state.service(slot)
        if (
            holder is None
            or service is None
            or (state.has_completed(slot, holder.node) and not state.data.has_data(slot))
        ):
            continue
        if holder.node in view.unwritable:  # It cannot announce that it has handed the slot over.
            holder = next((p for p in live_promises(state, view, slot) if p.node not in view.unwritable), holder)
        if holder.node not in without:
            alive = {node: view.alive[node] for node in view.alive if node != holder.node}
            without[holder.node] = replace(view, alive=alive)
        has_sources = bool(sources(service)) and not holder.has_failed_to_start
        yield {
            "slot": slot,
            "node": holder.node,
            "group": group_of(state, slot),
            "network_owner": network_owner(state, slot, service),
            "places": sorted(assignment_of(state, without[holder.node], slot).places),
            "has_data": holder.has_unnamed_files or has_sources or slot in state.data.bound_by_adoption,
            "memory": _memory(memory_need(state, slot)),
        }


def _stopped_slots(state: State, view: ClusterView) -> Iterator[SlotFacts]:
    """Describe the stopped slots whose only data is on a live node, without which they could not start again."""
    for slot, data in stored_data(state).items():
        service, node = state.services.get(service_of(slot)), data.node
        if service and is_stopped(service) and service.replicate is None and node in view.alive:
            yield {"slot": slot, "node": node, "group": "", "network_owner": "", "places": [node], "has_data": True}


def _memory(need: MemoryNeed) -> MemoryFacts:
    return {
        "expected_bytes": need.expected_bytes,
        "guessed_bytes": need.guessed_bytes,
        "must_fit": need.must_fit,
        "own_hosts": list(need.own_hosts),
    }


def _fitness(fitness: Fitness) -> FitnessFacts:
    return {"grade": fitness.grade.value, "reason": fitness.reason}


def _faults(by_node: Mapping[NodeId, Fitness]) -> dict[NodeId, FitnessFacts]:
    return {node: _fitness(fitness) for node, fitness in by_node.items() if fitness.reason}


def _group(here: CommandedNode, state: State, json: GroupJson, survey: Survey) -> ReplicatedFacts:
    record, mode = survey.record, Partition.HOLD if survey.spec is None else survey.spec.mode
    copies: list[CopyFacts] = [
        {
            "node": node,
            "age_s": json.age_s(survey, snapshot),
            "is_recent": mode is Partition.HEAL or reaches_minimum(record, snapshot.position),
            "fitness": _fitness(survey.fitness(here, state, node)),
        }
        for node, snapshot in survey.copies()
        if node != record.home and node in record.nodes
    ]
    voters = [sorted(each) for each in record.voters]
    return {
        "slots": list(survey.slots),
        "mode": mode.value,
        "home": record.home,
        "voters": voters,
        "deposed": sorted(node for node, report in survey.reports.items() if report.is_deposed),
        "copies": copies,
        "without_mounts": [] if survey.home is None else survey.home.without_mounts,
        "uncopied": data_left_behind(state, survey.slots),
    }
