"""Check that after all faults each deployment runs completely, and has the right members with equal documents."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec.external import PREFIX, external_files
from gary.spec.limits import RESILIENCE_DEFAULT
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.documents import active_groups, active_promises, is_former_member
from simulations.checkers.expected import expected_slots, version_of
from simulations.checkers.membership import active_hosts, expelled
from simulations.cluster import Cluster
from simulations.host import Host

DeploymentStates = Mapping[DeploymentId, Mapping[str, State]]
"""Each deployment's state on each running, non-expelled host, keyed by deployment ID and host name."""


def states_by_deployment(cluster: Cluster) -> DeploymentStates:
    found: dict[DeploymentId, dict[str, State]] = {}
    for host in active_hosts(cluster):
        assert host.agent is not None
        for id, deployment in host.agent.deployments.items():
            found.setdefault(id, {})[host.name] = deployment.state
    return dict(sorted(found.items()))


class Agreement(Checker):
    name = "agreement"
    about = "a deployment's members have equal documents in memory and on disk, and none of a removed deployment"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        heads: dict[DeploymentId, set[tuple[bytes, ...]]] = {}
        for host in active_hosts(cluster):
            assert host.agent is not None
            for id, deployment in host.agent.deployments.items():
                heads.setdefault(id, set()).add(deployment.document.replica.heads())
            on_disk = host.storage.document_ids()
            if on_disk != set(host.agent.deployments):
                yield f"{host.name} has {len(on_disk)} documents on disk but {len(host.agent.deployments)} in memory"
        for id, states in states_by_deployment(cluster).items():
            if len(heads[id]) > 1:
                yield f"the members of deployment {id[:6]} have {len(heads[id])} different versions of its document"
            if next(iter(states.values())).spec is None:
                yield f"the removed deployment {id[:6]} is still held by {', '.join(states)}"


class RunningSlots(Checker):
    name = "wholeness"
    about = "every wanted slot runs exactly once unless it waits for its schedule, and no other known container runs"

    def __init__(self, disk_log: DiskRecords | None = None) -> None:
        super().__init__()
        self._disk_log = disk_log

    def judge(self, cluster: Cluster) -> Iterator[str]:
        running: dict[DeploymentId, dict[Slot, list[str]]] = {}
        known: set[DeploymentId] = set()
        for host, container in _containers(cluster):
            if self._is_forgotten(host, container):
                continue
            known.add(container.labels.deployment)
            if container.state is ContainerState.RUNNING:
                where = running.setdefault(container.labels.deployment, {}).setdefault(container.labels.slot, [])
                where.append(host.name)
        documents, hosts = states_by_deployment(cluster), active_hosts(cluster)
        for id, states in documents.items():
            state = next(iter(states.values()))
            wanted = _expected(hosts, state)
            yield from _wrong_slots(wanted, running.get(id, {}), {s for s in wanted if _is_between_runs(state, s)})
        for id in sorted(known - set(documents)):
            yield f"containers of deployment {id[:6]} exist, but no node has its document"

    def _is_forgotten(self, host: Host, container: Container) -> bool:
        """Whether the host lost the container's record and no disk knows its deployment, so it must keep running."""
        labels = container.labels
        if self._disk_log is None or not host.storage.losses_count(labels.deployment):
            return False
        return not self._disk_log.remember(labels.deployment, labels.generation.partition(".")[0])


class Promises(Checker):
    """Checks that every wanted slot is healthy and up to date. A healthy slot that still awaits its update fails."""

    name = "promises"
    about = "exactly one live node promises to run each wanted slot, and it is healthy and up to date there"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        hosts = active_hosts(cluster)
        live = {host.node for host in hosts}
        for states in states_by_deployment(cluster).values():
            state = next(iter(states.values()))
            for slot in _expected(hosts, state):
                active = [
                    p for p in active_promises(state, slot) if p.node in live and not is_former_member(state, p.node)
                ]
                promise_states = [promise.state.value for promise in active]
                if promise_states != [PromiseState.HEALTHY]:
                    yield f"expected one healthy promise to run {slot}, found: {', '.join(promise_states) or 'none'}"
                elif not state.versions.is_current(active[0]) or not _has_latest_version(state, active[0]):
                    yield f"{slot} is not updated yet"


class Members(Checker):
    name = "members"
    about = "each deployment is stored on exactly as many nodes as it needs, and its document lists those nodes"

    def judge(self, cluster: Cluster) -> Iterator[str]:
        hosts = active_hosts(cluster)
        live = {host.node: host.name for host in hosts}
        zones = {host.name: host.labels.get("zone", "") for host in hosts}
        has_zones = len(set(zones.values())) > 1
        for states in states_by_deployment(cluster).values():
            state = next(iter(states.values()))
            if state.spec is None:
                continue
            promisers = {p.node for p in state.promises if p.state is not PromiseState.WITHDRAWN}
            runners = {node for node in promisers if not is_former_member(state, node)}
            runners.update(_group_nodes(state))
            resilience = state.spec.resilience
            if state.spec.value is not None:
                runners = {host.node for host in hosts if host.name in states and _uses(host, state.name)}
                resilience = resilience if runners else RESILIENCE_DEFAULT
            needed = max(len(live.keys() & runners), min(resilience, len(live)))
            stored_in = Counter(zones[name] for name in states)
            if resilience > 1 and has_zones:
                running_in = [zones[live[node]] for node in runners if node in live]
                needed += len(running_in) == needed and len(set(running_in)) == 1
                if len(stored_in) == 1:
                    yield f"{state.name} is stored in only one zone"
            if len(states) != needed:
                yield f"{state.name} is stored on {len(states)} nodes ({', '.join(states)}), expected {needed}"
            stated = {
                node for node, member in state.members.items() if member.role is MemberRole.MEMBER and node in live
            }
            if {live[node] for node in stated} != set(states):
                yield f"the member list of {state.name} differs from the nodes that store its document"


def _group_nodes(state: State) -> Iterator[NodeId]:
    """Yield the nodes that keep copies or vote. ``RestoredCopies`` checks that there are not too many copies."""
    for entry in active_groups(state):
        yield from (entry.record.home, *entry.record.holders, *entry.record.all_voters)


def _uses(host: Host, secret: str) -> bool:
    """Whether the host is a member of an application that uses the external secret stored as ``secret``."""
    assert host.agent is not None
    specs = filter(None, (deployment.state.spec for deployment in host.agent.deployments.values()))
    return any(PREFIX + file.external == secret for spec in specs for file in external_files(spec))


def _containers(cluster: Cluster) -> Iterator[tuple[Host, Container]]:
    out = expelled(cluster)
    for host in cluster.hosts:
        if host.agent is None or host.node not in out:
            for container in host.engine.present(cluster.clock.now):
                yield host, container


def _expected(hosts: Sequence[Host], state: State) -> Sequence[Slot]:
    """Return the slots of the latest spec. ``Acknowledged`` checks that this is the spec that operators asked for."""
    return () if state.spec is None else expected_slots(state.spec, hosts)


def _has_latest_version(state: State, promise: Promise) -> bool:
    """Whether the promised service has the latest image and files. This does not rely on the product's fingerprints."""
    name = service_of(promise.slot)
    specs = (state.specs.get(promise.generation), state.spec)
    promised, latest = (None if spec is None else spec.service(name) for spec in specs)
    return promised is not None and latest is not None and version_of(promised) == version_of(latest)


def _is_between_runs(state: State, slot: Slot) -> bool:
    """Whether ``slot`` belongs to a scheduled job, and no node that promises it has recorded an unfinished run."""
    service = None if state.spec is None else state.spec.service(service_of(slot))
    holders = {promise.node for promise in active_promises(state, slot)}
    last = (run for record in state.runs if record.slot == slot and record.node in holders for run in record.runs[-1:])
    return service is not None and service.schedule != "" and all(run.ended_s for run in last)


def _wrong_slots(
    wanted: Sequence[Slot], running: Mapping[Slot, Sequence[str]], idle: AbstractSet[Slot]
) -> Iterator[str]:
    for slot in sorted({*wanted, *running}):
        where, expected = running.get(slot, ()), int(slot not in idle)
        if slot not in wanted:
            yield f"{slot} runs on {', '.join(where)} but is not wanted"
        elif len(where) != expected:
            yield f"{slot} has {len(where)} running containers ({', '.join(where)}), expected {expected}"
