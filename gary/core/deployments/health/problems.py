"""List what keeps a deployment from serving its clients, each with its host, its cause and a fix. No IO.

A deployment with a problem is not ``whole``. All commands, the events and the metrics show this one list.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import partial

from gary.core.deployments.documents.state import Promise, PromiseState, State
from gary.core.deployments.jobs.scheduled_runs import overdue_times
from gary.core.deployments.networks.address_claims import forwarding_network, networks_in_order
from gary.core.deployments.networks.address_holders import grade, holder_of, serving_replicas, successors, valid_holds
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.scheduling.assignment import (
    current_assignments,
    is_believed_healthy,
    is_wanted,
    live_members,
    live_promises,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.path_reports import PathReport
from gary.host_faults import Condition, HostFault
from gary.identity import NodeId, Slot, service_of
from gary.problem_codes import ProblemCode
from gary.reasons import ReasonCode, describe
from gary.shell_commands import shell_command
from gary.spec import Service

Naming = Callable[[NodeId], str]
_CHECK_HOST = "check the host, its network and its agent"


@dataclass(frozen=True, slots=True)
class Problem:
    """``node`` is empty if no host is at fault. ``code`` is a ``ProblemCode``, or the name of a ``HostFault``."""

    node: NodeId
    code: str
    cause: str
    fix: str

    def to_json(self, names: Naming) -> dict[str, object]:
        host = {"node": self.node or None, "node_name": names(self.node) if self.node else None}
        return {**host, "code": str(self.code), "cause": self.cause, "fix": self.fix}


def of_fault(node: NodeId, fault: HostFault) -> Problem:
    return Problem(node, fault.name.lower(), fault.cause, fault.fix)


def of_paths(node: NodeId, view: ClusterView, names: Naming, is_needed: Callable[[NodeId], bool]) -> Iterator[Problem]:
    """Yield the broken paths from ``node`` to live peers, unless a network fault at one end explains them."""
    for peer in view.unreachable.get(node, ()):
        faults = (*view.faults.get(node, ()), *view.faults.get(peer, ()))
        if peer in view.alive and is_needed(peer) and all(each.condition is not Condition.NETWORK for each in faults):
            fix = "allow the WireGuard port (by default UDP 51820) between the two hosts"
            yield Problem(node, ProblemCode.UNREACHABLE, f"container traffic does not reach {names(peer)}", fix)


def of_home(state: State, node: NodeId, failures: Mapping[tuple[Slot, ...], str]) -> Iterator[Problem]:
    """``failures``: why the home ``node`` does not serve replicated data, by the slots of each group."""
    for slots, failure in failures.items():
        if any(promise.once_healthy and promise.slot in slots for promise in state.promises_of(node)):
            fix = shell_command("for the state of its copies, see: gary status {}", state.name)
            yield Problem(node, ProblemCode.DATA_NOT_SERVED, f"the data of {slots[0]} is not served: {failure}", fix)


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
) -> list[Problem]:
    """Return the deployment's problems at the Unix time ``now_s``. ``suspects``: live nodes that miss their probes."""
    if state.is_shared_resource:
        return []  # The applications that use it have the problems.
    found = (
        *(_of_hosts(state, view, names, suspects) if view.faults or view.unreachable or suspects else ()),
        *_of_ports(state, view, paths),
        *(problem for address in state.address_users for problem in _of_address(state, view, address)),
        *_of_runs(state, view, now_s),
        *_of_replicas(state, view),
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


def _published_on(state: State, view: ClusterView, node: NodeId) -> list[Service]:
    return [each for each in state.services.values() if each.ingress and node in view.entries.get(each.name, [node])]


def _work_of(state: State, view: ClusterView, node: NodeId) -> _Work:
    running = (p for p in state.promises_of(node) if p.reason_code is not ReasonCode.COMPLETED)
    services = (state.promised(p) for p in running if not state.is_superseded(p) and not is_left_over(state, view, p))
    published = _published_on(state, view, node)
    forwards = (network for service in published for network in networks_in_order(state, service))
    return _Work(tuple(filter(None, services)), frozenset(forwards))


def _of_hosts(state: State, view: ClusterView, names: Naming, suspects: Collection[NodeId]) -> Iterator[Problem]:
    work = {node: _work_of(state, view, node) for node in live_members(state, view)}

    def connects(node: NodeId, peer: NodeId) -> bool:
        """Whether requests may go from ``node`` to ``peer``. Any host may have a client in a shared network."""
        own, served = work.get(node, _Work()), work.get(peer, _Work()).networks
        return node != peer and bool(served & (own.networks | own.forwards) or served.difference(state.networks))

    def matters(node: NodeId, fault: HostFault) -> bool:
        own = work[node]
        if fault is HostFault.TUNNEL_BLOCKED:
            return any(connects(node, peer) or connects(peer, node) for peer in view.alive)
        if any(fault in view.faults_for(node, service) for service in own.services):
            return True
        if fault.condition is Condition.NETWORK:
            return bool(own.forwards)
        # A node that cannot save the document does not sync it, so its routes and its answers may be outdated.
        return fault is HostFault.STATE_UNWRITABLE and (bool(own.forwards) or node == view.node)

    for node, own in work.items():
        yield from (of_fault(node, fault) for fault in view.faults.get(node, ()) if matters(node, fault))
        if node in suspects and own.services:
            yield _not_responding(node)
    for node in sorted(node for node in view.unreachable if node in view.alive):
        yield from of_paths(node, view, names, partial(connects, node))


def _not_responding(node: NodeId) -> Problem:
    return Problem(node, ProblemCode.NODE_NOT_RESPONDING, "the node is not responding", _CHECK_HOST)


def _of_ports(state: State, view: ClusterView, paths: Mapping[NodeId, PathReport]) -> Iterator[Problem]:
    for node in filter(paths.__contains__, live_members(state, view)):
        for service, port in ((each, port) for each in _published_on(state, view, node) for port in each.ingress):
            if (port.protocol, port.host) in paths[node].taken_ports:
                network, name = forwarding_network(state, service), f"port {port.host}/{port.protocol}"
                cause, fix = f"another program or application also uses {name}", "free the port, or publish another one"
                if network and node not in state.allocation.subnets(network):
                    cause = f"{name} is closed, because the network's address range is in use on the host"
                    fix = "remove the route that overlaps it, or exclude the host with x-gary.entries"
                yield Problem(node, ProblemCode.PORT_CLOSED, cause, fix)
    for name in (name for name, nodes in view.entries.items() if not nodes):
        cause, fix = f"no live node may publish the ports of {name}", "compare its x-gary.entries with 'gary nodes'"
        yield Problem("", ProblemCode.PORT_CLOSED, cause, fix)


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


def _of_runs(state: State, view: ClusterView, now_s: float) -> Iterator[Problem]:
    for node, slot, overdue_s in overdue_times(state, view):
        if overdue_s <= now_s:
            stop = shell_command("gary stop {}/{}", state.name, service_of(slot))
            start = shell_command("gary start {}/{}", state.name, service_of(slot))
            fix = f"to limit its runs, set x-gary.timeout; to end this one, run '{stop}' and then '{start}'"
            yield Problem(
                node, ProblemCode.RUN_OVERDUE, f"a run of {slot} has not ended, so later runs are skipped", fix
            )


def _of_replicas(state: State, view: ClusterView) -> Iterator[Problem]:
    for slot, assignment in current_assignments(state, view).items():
        holder = assignment.holder
        if holder is None:
            lost = (node for node in assignment.lost if not _is_done(state, slot, node))
            awaited = sorted(assignment.places) if assignment.held else lost
            yield from (_not_responding(node) for node in awaited if node not in view.alive)
        elif holder.is_slow_to_start:
            cause = f"{slot} has not passed its health check yet, and keeps running in case it is preparing its data"
            logs = shell_command("gary logs {}/{}", state.name, slot)
            restart = shell_command("gary restart {}/{}", state.name, service_of(slot))
            fix = f"wait, and follow it with '{logs}'; only if it makes no progress, run '{restart}'"
            yield Problem(holder.node, ProblemCode.REPLICA_NOT_HEALTHY, cause, fix)
        elif holder.state is PromiseState.FAILING:
            cause = f"{service_of(slot)} is failing" + (f": {describe(holder.reason)}" if holder.reason else "")
            yield Problem(
                holder.node, ProblemCode.REPLICA_FAILING, cause, shell_command("see: gary status {}", state.name)
            )


def _is_done(state: State, slot: Slot, node: NodeId) -> bool:
    return not state.has_data(slot) and state.has_completed(slot, node)
