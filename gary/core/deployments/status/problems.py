"""List what is wrong with a deployment, each problem with its host, its cause and a fix. No IO.

This is the only place that decides it. Status, doctor, events, notifications, metrics and the dashboard present the
list. ``gary/model/problem_codes.py`` says which kinds make a deployment ``degraded``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from gary.core.deployments.backups.backup_history import backup_of, is_in_future, is_overdue, last_record
from gary.core.deployments.containers.crash_loops import crash_loop_of, untouched_services
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.drills.drill_records import last_drills
from gary.core.deployments.generations.overrides import describe, fix_for, unnoticed
from gary.core.deployments.jobs.run_records import RunResult
from gary.core.deployments.jobs.scheduled_runs import overdue_times, recent_runs
from gary.core.deployments.networks.address_claims import forwarding_network, networks_in_order
from gary.core.deployments.networks.address_holders import grade, holder_of, serving_replicas, successors, valid_holds
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.replication.replicated_groups import replicated_groups
from gary.core.deployments.scheduling.assignment import (
    SlotAssignment,
    current_assignments,
    is_believed_healthy,
    is_wanted,
    live_members,
    live_promises,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.handover import recorded_anonymous
from gary.core.deployments.scheduling.loopback_hosts import displaced, what_is_lost
from gary.core.deployments.scheduling.suitability import faults_for
from gary.core.deployments.status.full_networks import missing_subnets, missing_virtual_addresses
from gary.core.deployments.status.group_health import GroupHealth
from gary.core.deployments.status.memory_waits import RoomOf, awaited_bytes
from gary.core.deployments.status.zone_risks import zone_risks
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.updates.manual_rollback import default_target
from gary.core.deployments.volumes.data_places import stopped_slots, stored_data, tied_to_data, where
from gary.core.deployments.volumes.home_nodes import is_stateful
from gary.core.deployments.volumes.home_records import nodes_with_old_copy
from gary.core.host.memory_room import MIB
from gary.core.host.path_reports import PathReport
from gary.model.host_faults import Condition, HostFault
from gary.model.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.model.problem_codes import CERTIFICATE_CODES, ProblemCode, kind_of
from gary.model.promotion_hints import promotion_hint
from gary.model.reasons import ReasonCode
from gary.model.versions import UPGRADE_THAT_NODE, too_old
from gary.spec import Mode, Service
from gary.spec.servers import has_server_settings
from gary.spec.stops import as_started
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.deployments.scheduling.rebalancing import Relocation

Naming = Callable[[NodeId], str]
_CHECK_HOST = "check the host, its network and its agent"
_OUTCOMES = (RunResult.SUCCEEDED, RunResult.FAILED, RunResult.MISSED)


@dataclass(frozen=True, slots=True)
class Problem:
    """``node`` is empty if no host is at fault. ``code`` is a ``ProblemCode``, or the name of a ``HostFault``.

    ``title`` says what is wrong, if there is more to say than that the application is degraded. ``item``: the
    replica that fails or has no node, the domain, or the service that is not spread, or whose job or update has failed.
    """

    node: NodeId
    code: str
    cause: str
    fix: str
    title: str = ""
    item: str = ""

    @property
    def degrades(self) -> bool:
        return kind_of(self.code).degrades


def of_fault(node: NodeId, fault: HostFault) -> Problem:
    return Problem(node, fault.name.lower(), fault.cause, fault.fix)


def of_version(node: NodeId, version: str) -> Problem:
    return Problem(node, ProblemCode.NODE_TOO_OLD, too_old("the node", version), UPGRADE_THAT_NODE)


def of_paths(node: NodeId, view: ClusterView, names: Naming, is_needed: Callable[[NodeId], bool]) -> Iterator[Problem]:
    """Yield the broken paths from ``node`` to live peers, unless a network fault at one end explains them."""
    for peer in view.unreachable.get(node, ()):
        faults = (*view.faults.get(node, ()), *view.faults.get(peer, ()))
        if peer in view.alive and is_needed(peer) and all(each.condition is not Condition.NETWORK for each in faults):
            fix = "allow the WireGuard port (by default UDP 51820) between the two hosts"
            yield Problem(node, ProblemCode.UNREACHABLE, f"container traffic does not reach {names(peer)}", fix)


def of_overloads(node: NodeId, view: ClusterView, names: Naming) -> Iterator[Problem]:
    for each in view.overloads.get(node, ()) if node in view.alive else ():
        yield Problem(node, each.name.lower(), each.cause, f"there, {each.fix}", f"{names(node)} is overloaded")


def last_overload(node: NodeId, view: ClusterView) -> str:
    """Return what to add to the news that ``node`` is not responding. It is empty unless the node was overloaded."""
    causes = " and ".join(each.cause for each in view.overloads.get(node, ()))
    return causes and f"; its last report was that {causes}"


def host_problems(node: NodeId, view: ClusterView, names: Naming) -> list[Problem]:
    """Return what is wrong with a live host, whether or not a deployment depends on it."""
    if node not in view.alive:
        return []
    faults = (of_fault(node, fault) for fault in view.faults.get(node, ()))
    return [*faults, *of_paths(node, view, names, lambda peer: True)]


def problems(
    state: State,
    view: ClusterView,
    paths: Mapping[NodeId, PathReport],
    names: Naming,
    now_s: float,
    suspects: Collection[NodeId] = (),
    groups: Sequence[GroupHealth] = (),
    relocations: Callable[[], Iterable[Relocation]] = tuple,
    room_of: RoomOf = lambda node: None,
) -> list[Problem]:
    """Return the deployment's problems at the Unix time ``now_s``.

    ``suspects``: live nodes that miss their probes. ``groups``: what the caller knows about the replicated data.
    ``relocations()``: the plan of ``gary rebalance``. ``room_of(node)``: the free resources of a node.
    """
    if state.is_shared_resource:
        return [*_of_networks(state, view, ()), *_of_overrides(state)]  # Its applications have the other problems.
    assignments = current_assignments(state, view).values()
    found = (
        *(of_version(node, version) for node, version in view.refused_members.items()),
        *(_of_hosts(state, view, names, suspects) if view.faults or view.unreachable or suspects else ()),
        *(each for node in sorted(view.overloads) if state.runs_on(node) for each in of_overloads(node, view, names)),
        *_of_ports(state, view, paths),
        *_of_networks(state, view, assignments),
        *(problem for address in state.address_users for problem in _of_address(state, view, address)),
        *(_of_loopback_ports(state, view, assignments, names) if state.loopback_records else ()),
        *_of_runs(state, view, now_s),
        *_of_findings(state, view, names),
        *(_of_certificates(state, view) if state.data_findings else ()),
        *(of_memory(state, view, assignments, room_of) if state.memory_use else ()),
        *(problem for each in assignments for problem in _of_replica(state, view, each)),
        *(_of_crash_loops(state, assignments) if state.crash_loops else ()),
        *(problem for group in groups for problem in of_group(state, group, names)),
        *(
            problem
            for each in assignments
            if each.held
            for problem in _of_held_replica(state, view, each, groups, names)
        ),
        *_of_stopped_data(state, view, groups, names),
        *of_backups(state, now_s),
        *(_of_drills(state) if state.drills else ()),
        *_of_jobs(state, view),
        *_of_updates(state),
        *(_of_secrets(state, view) if state.data_findings else ()),
        *_of_overrides(state),
        *_of_spread(state, assignments, names, relocations),
        *_of_zones(state, view),
    )
    return list(dict.fromkeys(found))


@dataclass(frozen=True, slots=True)
class _Work:
    """The ``services`` that run on one host, and the networks through which it forwards published ports."""

    services: tuple[Service, ...] = ()
    forwards: frozenset[str] = frozenset()

    @property
    def networks(self) -> set[str]:
        return {network for service in self.services for network in networks_of(service)}


def is_left_over(state: State, view: ClusterView, promise: Promise) -> bool:
    """Whether a replica is no longer needed, and stays in the document only because its node cannot write."""
    if promise.node not in view.faults or promise.node not in view.unwritable:
        return False
    others = (each for each in live_promises(state, view, promise.slot) if each.node not in view.unwritable)
    return not is_wanted(state, view, promise.slot) or any(is_believed_healthy(each, view) for each in others)


def is_completed_and_unassigned(state: State, assignment: SlotAssignment) -> bool:
    """Whether the slot is unassigned only because it has completed, and it has no data on an unreachable host."""
    status = state.exits.last.get(assignment.slot)
    if status is None or assignment.holder is not None or assignment.held or state.data.has_data(assignment.slot):
        return False
    return state.has_completed(assignment.slot, status.node)


def is_exited_server(state: State, assignment: SlotAssignment) -> bool:
    """Whether the slot has finished like a job, although it is a server."""
    status, service = state.exits.last.get(assignment.slot), state.service(assignment.slot)
    if status is None or service is None or state.spec is None or is_job(state.spec, service):
        return False
    holder = assignment.holder
    has_exited = is_completed_and_unassigned(state, assignment) or (
        holder is not None and state.exits.status_of(holder) == status and state.has_completed(holder.slot, holder.node)
    )
    return has_exited and has_server_settings(service)


def _published_on(state: State, view: ClusterView, node: NodeId) -> list[Service]:
    return [each for each in state.services.values() if each.ingress and node in view.entries.get(each.name, [node])]


def _work_of(state: State, view: ClusterView, node: NodeId) -> _Work:
    running = (p for p in state.promises_of(node) if p.reason_code is not ReasonCode.COMPLETED)
    services = (
        state.versions.promised(p)
        for p in running
        if not state.data.is_superseded(p) and not is_left_over(state, view, p)
    )
    published = _published_on(state, view, node)
    forwards = (network for service in published for network in networks_in_order(state, service))
    return _Work(tuple(filter(None, services)), frozenset(forwards))


def _of_hosts(state: State, view: ClusterView, names: Naming, suspects: Collection[NodeId]) -> Iterator[Problem]:
    work = {node: _work_of(state, view, node) for node in live_members(state, view)}

    def connects(node: NodeId, peer: NodeId) -> bool:
        """Whether requests may go from ``node`` to ``peer``. Any host may have a client in a shared network."""
        own, served = work.get(node, _Work()), work.get(peer, _Work()).networks
        return node != peer and bool(served & (own.networks | own.forwards) or served.difference(state.network.own))

    def matters(node: NodeId, fault: HostFault) -> bool:
        own = work[node]
        if fault is HostFault.TUNNEL_BLOCKED:
            return any(connects(node, peer) or connects(peer, node) for peer in view.alive)
        if any(fault in faults_for(view, node, service) for service in own.services):
            return True
        if fault.condition is Condition.NETWORK:
            return bool(own.forwards)
        # A node that cannot save the document does not sync it, so its routes and its answers may be outdated.
        return fault is HostFault.STATE_UNWRITABLE and (bool(own.forwards) or node == view.node)

    for node, own in work.items():
        yield from (of_fault(node, fault) for fault in view.faults.get(node, ()) if matters(node, fault))
        if node in suspects and own.services:
            yield _not_responding(node, view)
    for node in sorted(node for node in view.unreachable if node in view.alive):
        yield from of_paths(node, view, names, partial(connects, node))


def _not_responding(node: NodeId, view: ClusterView) -> Problem:
    if node in view.left:
        fix = (
            "if it still has a replica's data, add the host again and run 'gary release APP/SERVICE/INDEX --to HOST'; "
            "otherwise see 'gary release --help'"
        )
        return Problem(node, ProblemCode.NODE_NOT_RESPONDING, "the node is no longer in the cluster", fix)
    cause = f"the node is not responding{last_overload(node, view)}"
    return Problem(node, ProblemCode.NODE_NOT_RESPONDING, cause, _CHECK_HOST)


def _of_ports(state: State, view: ClusterView, paths: Mapping[NodeId, PathReport]) -> Iterator[Problem]:
    for node in filter(paths.__contains__, live_members(state, view)):
        for service, port in ((each, port) for each in _published_on(state, view, node) for port in each.ingress):
            if (port.protocol, port.host) in paths[node].taken_ports:
                network, name = forwarding_network(state, service), f"port {port.host}/{port.protocol}"
                cause, fix = f"another program or application also uses {name}", "free the port, or publish another one"
                if network and node not in state.network.allocation.subnets(network):
                    cause = f"{name} is closed, because the network's address range is in use on the host"
                    fix = "remove the route that overlaps it, or exclude the host with x-gary.entries"
                yield Problem(node, ProblemCode.PORT_CLOSED, cause, fix)
    for name in (name for name, nodes in view.entries.items() if not nodes):
        cause, fix = f"no live node may publish the ports of {name}", "compare its x-gary.entries with 'gary nodes'"
        yield Problem("", ProblemCode.PORT_CLOSED, cause, fix)


def _of_networks(state: State, view: ClusterView, assignments: Iterable[SlotAssignment]) -> Iterator[Problem]:
    otherwise = "or use several networks; if the Compose file sets its subnet, enlarge that"
    for node, cause in missing_subnets(state, view, assignments):
        yield Problem(node, ProblemCode.NETWORK_FULL, cause, f"run its containers on fewer hosts, {otherwise}")
    for name, network in dict.fromkeys(missing_virtual_addresses(state)):
        cause, fix = f"the network {network} has none left", f"remove other services from it, {otherwise}"
        yield Problem("", ProblemCode.NO_VIRTUAL_ADDRESS, cause, fix, f"{name} has no virtual IP address")


def _of_address(state: State, view: ClusterView, address: str) -> Iterator[Problem]:
    users, holder = state.address_users[address], holder_of(state, view, address)
    failed = [each for each in valid_holds(state, view, address) if each.problem and each.node in view.alive]
    for each in failed:
        fix = "free the address, or choose another one"
        if claim := users[0].address_claim:
            fix = shell_command("for its output, see: gary logs {}/{} --previous", state.name, claim)
        yield Problem(each.node, ProblemCode.ADDRESS_FAILING, f"cannot hold {address}: {each.problem}", fix)
    if failed or not all(serving_replicas(state, view, service) for service in users):
        return
    if successors(state, view, address):
        if holder is None or (holder.node in view.alive and grade(state, view, address, holder.node).unserved):
            cause = f"no serving node holds {address} yet"
            yield Problem("", ProblemCode.ADDRESS_NOT_HELD, cause, shell_command("see: gary events {}", state.name))
    elif holder is None or grade(state, view, address, holder.node).unserved:
        objections = (view.cannot_hold(node, each, address) for node in live_members(state, view) for each in users)
        why = "; ".join(sorted(set(filter(None, objections)))) or "none serves all of its services"
        fix = "run its services on a host that can hold it; for ingress ports, select such hosts with x-gary.entries"
        yield Problem("", ProblemCode.ADDRESS_FAILING, f"no node can hold {address}: {why}", fix)


def _of_loopback_ports(
    state: State, view: ClusterView, assignments: Iterable[SlotAssignment], names: Naming
) -> Iterator[Problem]:
    """A replica that is being handed over to its loopback host has no problem."""
    for holder, host in displaced(state, (each.holder for each in assignments if each.holder)):
        if holder.yielding and holder.state is PromiseState.HEALTHY and host.node in view.alive:
            continue
        name = f"{state.name}/{holder.slot}"
        cause = f"{what_is_lost(state, host)}, because it runs on {names(holder.node)}"
        back = f"once {host.name} is up and not drained, it moves back by itself"
        if is_stateful(state, holder.slot, recorded_anonymous(state)):
            back = shell_command("to bring it back, run: gary move {} --to {}", name, host.name)
        fix = f"{back}; {shell_command('if it can do without that host, run: gary accept {}', name)}"
        yield Problem("", ProblemCode.LOOPBACK_PORT_MOVED, cause, fix, f"{name} has left {host.name}", holder.slot)


def _of_runs(state: State, view: ClusterView, now_s: float) -> Iterator[Problem]:
    for node, slot, overdue_s in overdue_times(state, view):
        if overdue_s <= now_s:
            stop = shell_command("gary stop {}/{}", state.name, service_of(slot))
            start = shell_command("gary start {}/{}", state.name, service_of(slot))
            fix = f"to limit its runs, set x-gary.timeout; to end this one, run '{stop}' and then '{start}'"
            yield Problem(
                node, ProblemCode.RUN_OVERDUE, f"a run of {slot} has not ended, so later runs are skipped", fix
            )


def _of_findings(state: State, view: ClusterView, names: Naming) -> Iterator[Problem]:
    for each in (each for each in state.data_findings if each.node in view.alive and not state.is_gone(each.node)):
        name, accept = f"{state.name}/{each.slot}", shell_command("gary accept {}/{}", state.name, each.slot)
        match each.code:
            case ProblemCode.DATA_MISSING:
                title = f"the data of {name} is missing"
                restore = shell_command(
                    "; to take the whole application back to its last backup, run: gary restore {}", state.name
                )
                fix = (
                    f"mount it or copy it back, and {each.slot} starts by itself{restore if backup_of(state) else ''}; "
                    f"to start without it, run: {accept} --empty"
                )
            case ProblemCode.DATA_REPLACED:
                title, fix = f"the data of {name} was replaced", f"check the data; if it is right, run: {accept}"
            case ProblemCode.DATA_LEFT_BEHIND:
                title = f"{name} has left data in anonymous volumes behind"
                fix = f"copy what you need from there, and then run: {accept}"
            case ProblemCode.DATA_IGNORED:
                title = f"{name} does not use a directory on {names(each.node)}"
                fix = (
                    "to read or change that data, use 'docker run --volumes-from' with the service's container; then "
                    f"move the directory away, or run: {accept}"
                )
            case ProblemCode.WRITES_OUTSIDE_MOUNTS:
                title, fix = f"{name} writes files that a failover would lose", each.fix
            case ProblemCode.ADDRESS_MISSING:
                title, fix = f"{name} cannot be reached at {each.name}", each.fix
            case ProblemCode.PATH_EMPTY:
                title, fix = f"{name} sees no files in {each.name}", each.fix
            case ProblemCode.BACKUPS_ELSEWHERE:
                title, fix = f"{state.name} cannot be backed up or restored", each.fix
            case ProblemCode.NO_NETWORK:
                title, fix = f"{name} lacks its private network on {names(each.node)}", each.fix
            case ProblemCode.DATA_OUTDATED:
                title, fix = f"{name} does not use the current {each.name}", each.fix
            case ProblemCode.SECOND_INSTANCE:
                title, fix = f"{name} runs twice on {names(each.node)}", each.fix
            case ProblemCode.SECOND_INSTANCE_SUSPECTED:
                title, fix = f"{name} may be running twice on {names(each.node)}", each.fix
            case _:
                continue  # It is about a certificate or a secret, or a later version has found it.
        yield Problem(each.node, each.code, each.cause, each.fix or fix, title, each.slot)


def _of_certificates(state: State, view: ClusterView) -> Iterator[Problem]:
    from gary.core.deployments.networks.https.certificate_findings import current_findings

    for domain, each in sorted(current_findings(state, view.alive).items()):
        verb = "will soon fail" if each.code == ProblemCode.CERTIFICATE_EXPIRING else "fails"
        title = f"HTTPS {verb} for {domain}" if each.code in CERTIFICATE_CODES else each.cause
        yield Problem("", each.code, each.cause, each.fix, title, domain)


def _of_secrets(state: State, view: ClusterView) -> Iterator[Problem]:
    """Each member checks a new value, so several may report it."""
    refused = (each for each in state.data_findings if each.code == ProblemCode.SECRET_NOT_APPLIED)
    for name, each in {each.name: each for each in sorted(refused) if each.node in view.alive}.items():
        yield Problem("", each.code, each.cause, each.fix, f"{state.name} lacks the new value of secret {name}", name)


def _has_finding(state: State, promise: Promise) -> bool:
    """Whether a finding already says why the replica fails. A document in the first format has none."""
    return promise.reason_code is ReasonCode.DATA_MISSING and bool(state.data_findings)


def _see_status(state: State) -> str:
    return shell_command("see: gary status {}", state.name)


def start_advice(state: State, slot: Slot) -> str:
    return shell_command("unless a backup is copying its data, run: gary start {}/{}", state.name, service_of(slot))


def _of_replica(state: State, view: ClusterView, assignment: SlotAssignment) -> Iterator[Problem]:
    slot, holder = assignment.slot, assignment.holder
    if is_exited_server(state, assignment):
        yield _of_exited_server(state, slot, holder.node if holder else "")
    elif is_completed_and_unassigned(state, assignment):
        return
    elif holder is None:
        # If the replica waits for a host that is down, that host is the cause, and is named once for all its replicas.
        awaited = sorted(assignment.places) if assignment.held else assignment.lost
        down = [_not_responding(node, view) for node in awaited if node not in view.alive]
        unplaced = Problem("", ProblemCode.REPLICA_UNPLACED, f"{slot} has no node", _see_status(state), item=slot)
        yield from down or [unplaced]
    elif holder.is_slow_to_start:
        cause = f"{slot} has not passed its health check yet, and keeps running in case it is preparing its data"
        logs = shell_command("gary logs {}/{}", state.name, slot)
        restart = shell_command("gary restart {}/{}", state.name, service_of(slot))
        fix = f"wait, and follow it with '{logs}'; only if it makes no progress, run '{restart}'"
        yield Problem(holder.node, ProblemCode.REPLICA_NOT_HEALTHY, cause, fix, item=slot)
    elif holder.state is PromiseState.FAILING and holder.reason_code is ReasonCode.STOPPED_BY_HAND:
        cause = f"{slot} was stopped by hand"
        yield Problem(holder.node, ProblemCode.REPLICA_FAILING, cause, start_advice(state, slot), item=slot)
    elif holder.state is PromiseState.FAILING and not _has_finding(state, holder):
        cause = f"{service_of(slot)} is failing" + (f": {holder.reason}" if holder.reason else "")
        yield Problem(holder.node, ProblemCode.REPLICA_FAILING, cause, _see_status(state), item=slot)


def _of_exited_server(state: State, slot: Slot, node: NodeId) -> Problem:
    name = f"{state.name}/{service_of(slot)}"
    fix = (
        f"run '{shell_command('gary restart {}', name)}', and consider 'restart: always'; to leave it off, run "
        f"'{shell_command('gary stop {}', name)}'; if it should finish, set 'mode: replicated-job' under 'deploy'"
    )
    return Problem(node, ProblemCode.SERVER_EXITED, f"the server {slot} has exited with code 0", fix, item=slot)


def _of_crash_loops(state: State, assignments: Iterable[SlotAssignment]) -> Iterator[Problem]:
    for each in assignments:
        if each.holder is not None and (loop := crash_loop_of(state, each.holder)):
            name, cause = service_of(each.slot), loop.reason
            fix = _read_logs(state, name)
            is_update = each.slot in state.updates.last_statuses and name not in untouched_services(state)
            if loop.is_early and is_update and default_target(state) is not None:
                fix += shell_command("; to return to the last release, run: gary rollback {}", state.name)
            yield Problem(loop.node, ProblemCode.CRASH_LOOP, f"{name} keeps crashing: {cause}", fix, item=each.slot)


def of_memory(
    state: State, view: ClusterView, assignments: Iterable[SlotAssignment], room_of: RoomOf
) -> Iterator[Problem]:
    for each in assignments:
        if size_bytes := awaited_bytes(state, view, each, room_of):
            cause = f"{each.slot} waits for a host with about {size_bytes // MIB} MiB of memory to spare"
            accept = shell_command("gary accept {}/{} --low-memory", state.name, each.slot)
            verb = "move" if each.holder else "start"
            fix = f"free some memory, or add a host; to {verb} it at the risk of running out of memory, run: {accept}"
            if each.holder:
                title = f"{state.name}/{each.slot} cannot move"
                yield Problem(each.holder.node, ProblemCode.MOVE_WAITING_FOR_MEMORY, cause, fix, title, each.slot)
            else:
                yield Problem("", ProblemCode.WAITING_FOR_MEMORY, cause, fix, item=each.slot)


def _of_spread(
    state: State, assignments: Iterable[SlotAssignment], names: Naming, relocations: Callable[[], Iterable[Relocation]]
) -> Iterator[Problem]:
    """A service whose replicas all run on one host is reported only if ``gary rebalance`` would change that."""
    piles = on_one_node(each.holder for each in assignments if each.holder is not None)
    movable = {service_of(slot) for move in (relocations() if piles else ()) for slot in move.slots}
    for name in filter(movable.__contains__, piles):
        title = f"all {len(piles[name])} replicas of {state.name}/{name} run on {names(piles[name][0])}"
        cause, fix = "losing that host would stop them all at once", shell_command("run: gary rebalance {}", state.name)
        yield Problem("", ProblemCode.REPLICAS_NOT_SPREAD, cause, fix, title, name)


def _of_zones(state: State, view: ClusterView) -> Iterator[Problem]:
    for zone, excess, fix in zone_risks(state, view):
        name = f"zone {zone}" if zone else "the zone of the nodes without a zone label"
        title = f"{state.name} would not survive the loss of {name}"
        yield Problem("", ProblemCode.DEPENDS_ON_ZONE, f"that zone has {excess}", fix, title)


def on_one_node(promises: Iterable[Promise]) -> dict[str, list[NodeId]]:
    """Return the services with several of ``promises``, all on the same node, and the node of each."""
    places: dict[str, list[NodeId]] = {}
    for promise in promises:
        places.setdefault(service_of(promise.slot), []).append(promise.node)
    return {name: nodes for name, nodes in places.items() if len(nodes) > 1 and len(set(nodes)) == 1}


def _of_held_replica(
    state: State, view: ClusterView, assignment: SlotAssignment, groups: Sequence[GroupHealth], names: Naming
) -> Iterator[Problem]:
    # A tied replica starts with the slots that have the data, and they have the problem.
    if not tied_to_data(state, assignment.slot):
        slot, places = assignment.slot, assignment.places
        yield from _of_unreachable_data(state, view, slot, "is not running", places, groups, names)


def _of_stopped_data(
    state: State, view: ClusterView, groups: Sequence[GroupHealth], names: Naming
) -> Iterator[Problem]:
    """A service that is stopped or scaled to 0 has no replica that waits, but its data still needs its host."""
    idle = {name: as_started(each) for name, each in state.services.items() if not each.replicas}
    if not idle:
        return
    known = {*stored_data(state), *stopped_slots(state), *state.active_promises, *(f"{name}/1" for name in idle)}
    for slot in sorted(known, key=slot_order):
        service, index = idle.get(service_of(slot)), index_of(slot)
        if service is None or service.mode is Mode.GLOBAL or not index.isdecimal():
            continue
        is_surplus = 0 < service.replicas < int(index)
        is_only_tied = service.name in state.data.sharing and not state.data.has_data(slot)
        # A group does not list all its stopped slots, so it is recognised by its home.
        copied = {each.home for each in groups if service.replicate and (each.has_copies or each.may_home_serve)}
        down = [node for node in where(state, slot) if node not in view.alive and node not in copied]
        if down and not is_surplus and not is_only_tied:
            yield from _of_unreachable_data(state, view, slot, "cannot start", down, groups, names)


def lost_host_advice(state: State, view: ClusterView, slot: Slot, names: Naming) -> str:
    """Return the ways to start ``slot`` if the host that it waits for is lost, each with what it gives up."""
    name = f"{state.name}/{slot}"
    if not state.data.has_data(slot):  # Such a slot is refused with --to.
        return f"'{shell_command('gary release {}', name)}' starts {slot} EMPTY on another host"
    if host := next((names(node) for node in nodes_with_old_copy(state, slot) if node in view.alive), ""):
        advice = (
            f"to start on the old copy on {host}, WITHOUT the writes since {slot} left that host, run "
            f"'{shell_command('gary release {} --to {}', name, host)}'; if you have removed that copy, it starts EMPTY"
        )
    else:
        release = shell_command("gary release {} --to HOST", name)
        advice = f"restore a backup on another host and run '{release}'; without --to the service starts EMPTY"
    if backup_of(state) is not None:
        advice += f". Or take the whole application back to its backup: {shell_command('gary restore {}', state.name)}"
    return advice


def _of_unreachable_data(
    state: State,
    view: ClusterView,
    slot: Slot,
    effect: str,
    nodes: Iterable[NodeId],
    groups: Sequence[GroupHealth],
    names: Naming,
) -> Iterator[Problem]:
    # A release starts the service without data, so it must not be suggested while there is a copy or a home.
    if any((group.has_copies or group.may_home_serve) and slot in group.slots for group in groups):
        return
    name, hosts = f"{state.name}/{slot}", ", ".join(map(names, sorted(nodes)))
    entries = (state.data.group_entries.get(group.id) for group in groups if slot in group.slots)
    holders = " or ".join(sorted(names(node) for entry in entries if entry for node in entry.record.holders))
    first = f", or {holders} with a copy. Only if all are" if holders else ". Only if it is"
    fix = f"bring that host back online{first} permanently lost: {lost_host_advice(state, view, slot, names)}"
    title = f"{name} {effect}: its data is on {hosts}"
    yield Problem("", ProblemCode.DATA_UNREACHABLE, "Gary does not start a service without its data", fix, title)


def of_group(state: State, group: GroupHealth, names: Naming) -> Iterator[Problem]:
    """Yield the problems of one group of replicated data."""
    name = f"{state.name}/{group.slots[0]}"
    # A new home has no lease at first. That is a step of the deploy, until its services have been healthy.
    has_served = any(each.once_healthy and each.slot in group.slots for each in state.promises_of(group.home))
    if group.failure and has_served:
        code, effect = ProblemCode.DATA_NOT_SERVED, f"the data of {group.slots[0]} is not served"
        if group.lacks_only_space:
            code, effect = ProblemCode.DATA_DISK_FULL, f"writes of {group.slots[0]} may fail"
        fix = shell_command("for the state of its copies, see: gary status {}", state.name)
        yield Problem(group.home, code, f"{effect}: {group.failure}", fix)
    for node, error in group.import_errors:
        title = f"the data of {name} is not replicated"
        yield Problem(node, ProblemCode.DATA_NOT_REPLICATED, error, f"fix that on {names(node)}", title)
    for node, cause, fix, is_live in group.damage:
        code = ProblemCode.DATA_DAMAGED if is_live else ProblemCode.COPY_DAMAGED
        yield Problem(node, code, cause, fix, f"the data of {name} on {names(node)} is damaged")
    if group.waiting:  # The copies cannot catch up before the group has a home again.
        title = f"{name} is not running{' on any reachable host' if group.is_in_doubt else ''}"
        fix = f"bring the hosts back online; or, {promotion_hint(name, needs_force=group.needs_force)}"
        yield Problem("", ProblemCode.PROMOTION_NEEDED, group.waiting, fix, title)
    else:
        yield from _of_copies(state, group, name, names)


def _of_copies(state: State, group: GroupHealth, name: str, names: Naming) -> Iterator[Problem]:
    for node in dict.fromkeys((*group.late, *group.unreachable)):
        copy = f"the copy of {name} on {names(node)}"
        if node not in group.unreachable:
            cause, fix = "it is missing or older than max_data_loss", _see_status(state)
            yield Problem(node, ProblemCode.COPY_LATE, cause, fix, f"{copy} is late")
        else:  # It may have every write, but nothing can start from it. Once it is too old, that is more severe.
            code = ProblemCode.COPY_LATE if node in group.late else ProblemCode.COPY_UNREACHABLE
            yield Problem(node, code, "a failover cannot use it", _CHECK_HOST, f"{copy} is unreachable")
    if group.is_behind:
        cause = "its copies have recently been slow to arrive, so a failover may lose more writes than usual"
        fix = "check the load on the hosts' disks and network, or write less; to accept it, raise max_data_loss"
        yield Problem(group.home, ProblemCode.COPIES_BEHIND, cause, fix, f"the copies of {name} are falling behind")
    if group.unplaced or group.shortfalls:
        code = ProblemCode.COPY_UNPLACED if group.unplaced else ProblemCode.REPLICATION_INCOMPLETE
        cause = "; ".join(group.shortfalls) or "too few hosts keep a copy"
        yield Problem("", code, cause, "fix that, or add a node", f"{name} is not fully replicated")


def of_backups(state: State, now_s: float) -> Iterator[Problem]:
    if (backup := backup_of(state)) is None:
        return
    name, run = f"the backup of {state.name}", shell_command("run: gary backup {}", state.name)
    record = last_record(state, backup)
    if record is not None and (failure := record.failure or record.check.damage):
        yield Problem("", ProblemCode.BACKUP_FAILED, failure, f"fix that, and {run}", f"{name} failed")
    elif is_overdue(state, backup, now_s):
        cause = "the scheduled backup has not completed"
        if backup.is_paused:
            cause = "a restore has paused the scheduled backups"
            run = "deploy the application again, once its original no longer runs elsewhere"
        elif record is not None and is_in_future(record.good_date_s, now_s):
            cause = "the last backup is dated ahead of this host's clock, so its age is unknown"
            run = f"check the clocks of the hosts, and {run}"
        yield Problem("", ProblemCode.BACKUP_OVERDUE, cause, run, f"{name} is overdue")


def _of_drills(state: State) -> Iterator[Problem]:
    """A failed drill counts while its source exists, because only another drill from there ends the problem."""
    sources = {"copy": bool(replicated_groups(state)), "backup": backup_of(state) is not None}
    for each in (each for each in last_drills(state.drills) if each.failure and sources.get(each.source)):
        again = shell_command("gary drill {} {}", state.name, {"--backup": each.source == "backup"})
        title = f"the last drill of {state.name} from a {each.source} failed"
        yield Problem("", ProblemCode.DRILL_FAILED, each.failure, f"fix that, and run: {again}", title)


def _read_logs(state: State, service: str) -> str:
    return shell_command("run: gary logs {}/{} --previous", state.name, service)


def _of_jobs(state: State, view: ClusterView) -> Iterator[Problem]:
    for slot in state.runs_by_slot:
        runs, service = [run for run in recent_runs(state, slot) if run.result in _OUTCOMES], state.service(slot)
        # The records of runs outlive a schedule that was removed, and a service that was stopped.
        if service is None or not service.schedule or not is_wanted(state, view, slot):
            continue
        if runs and (last := runs[-1]).result is not RunResult.SUCCEEDED:
            title, cause = f"the job {state.name}/{service.name} failed", f"its last run: {last.reason}"
            has_logs = last.result is RunResult.FAILED
            fix = _read_logs(state, service.name) if has_logs else shell_command("run: gary status {}", state.name)
            yield Problem("", ProblemCode.JOB_FAILED, cause, fix, title, service.name)


def _of_overrides(state: State) -> Iterator[Problem]:
    for lost in unnoticed(state):
        fix, title = fix_for(state, lost), f"a command for {state.name} was overridden"
        item = f"{lost[0].loser.clock}-{lost[0].loser.author}"
        yield Problem("", ProblemCode.COMMAND_OVERRIDDEN, describe(state, lost), fix, title, item)


def _of_updates(state: State) -> Iterator[Problem]:
    causes = {service_of(each.slot): f"{each.slot}: {each.reason}" for each in state.updates.failed}
    causes |= {name: f"Gary rolled it back. {each.reason}" for name, each in state.updates.rolled_back.items()}
    for name in sorted(causes.keys() & state.services.keys()):
        title = f"the update of {state.name}/{name} failed"
        yield Problem("", ProblemCode.UPDATE_FAILED, causes[name], _read_logs(state, name), title, name)
