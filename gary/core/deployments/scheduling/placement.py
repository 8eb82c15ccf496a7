"""Scheduling: match a service's requirements and constraints against nodes, and choose a node for each slot. No IO.

A request for volunteers (``Call``) reveals only resource requirements, never a name, an image, a path or an environment
(rule 2). An offer is a hint and reserves nothing. A slot is assigned only by the invited node's own promise.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from gary.core.deployments.scheduling.data_affinity import DataAffinity, declares_data
from gary.core.deployments.scheduling.replica_counts import DEPLOYMENT, ReplicaCounts
from gary.core.host.capabilities import Capabilities, needs_gpus
from gary.core.host.host_policy import ONLY_VOTES, host_use
from gary.core.host.memory_room import EXHAUSTED, NO_NEED, MemoryNeed, combined, memory_ranks
from gary.core.host.resources import AvailableResources, Requirement
from gary.model.identity import DeploymentId, NodeId, Slot, index_of, rendezvous
from gary.spec import Constraint, Mode, RuntimeName, Service
from gary.spec.derived import derived
from gary.spec.engine_versions import api_need, lack_of_api
from gary.spec.floating_addresses import lan_addresses, needs_local_replica
from gary.spec.platforms import architecture

DEFAULT_MEMORY_BYTES = 32 * 1024 * 1024
"""The memory counted for a container without a reservation, so that a node cannot accept unlimited containers."""
CONTAINERS_PER_LOAD_LEVEL = 4
"""Per CPU. Within one level of load, a node that is already a member is preferred to a less loaded one."""
CONTAINER_LIMIT = "no room for another container: containers_max is reached"
NO_CPU = "not enough CPU"
NO_MEMORY = "not enough memory"

DATA_ELSEWHERE = "the replica's data is on another node"
NO_NETWORKS = "private networks are not available on the host"


@dataclass(frozen=True, slots=True)
class NodeSize:
    """A node's total CPUs and its limit of containers. ``arriving``: containers that its offer does not count yet."""

    cpus: float
    containers_max: int
    arriving: int = 0

    def load_level(self, available: AvailableResources) -> int:
        """Return the node's containers per CPU, in steps of ``CONTAINERS_PER_LOAD_LEVEL``."""
        containers = max(0, self.containers_max - available.free_containers) + self.arriving
        return int(containers / (CONTAINERS_PER_LOAD_LEVEL * (self.cpus if self.cpus > 0 else 1.0)))


@derived
def requirement(service: Service) -> Requirement:
    """Return what one replica of ``service`` needs, with a default for memory but not for CPUs."""
    resources = service.resources
    memory = resources.reserve_memory_bytes or min(
        DEFAULT_MEMORY_BYTES, resources.limit_memory_bytes or DEFAULT_MEMORY_BYTES
    )
    ports = tuple(sorted((port.host, port.protocol) for port in service.ports if port.host))
    return Requirement(
        service.runtime,
        resources.reserve_cpus or 0.0,
        memory,
        ports,
        service.constraints,
        platforms=frozenset([service.platform] if service.platform else []),
        engine_runtime=service.engine_runtime,
        gpus=needs_gpus(service),
        has_image=bool(service.image),
        use=host_use(service),
        image_platforms=frozenset(
            () if service.pin is None else (variant.platform for variant in service.pin.variants)
        ),
        addresses=lan_addresses(service) if needs_local_replica(service) else (),
        api=api_need(service),
    )


def unmet_constraint(constraints: Iterable[Constraint], available: AvailableResources) -> str | None:
    """Return a message about the first placement constraint that the node does not satisfy, or None."""
    for constraint in constraints:
        if _is_equal(constraint, available.attribute(constraint.attribute)) is not constraint.equal:
            sign = "==" if constraint.equal else "!="
            return f"constraint {constraint.attribute} {sign} {constraint.value} is not satisfied"
    return None


def case_mismatches(constraints: Iterable[Constraint], node_resources: Sequence[AvailableResources]) -> list[str]:
    """Return a message for each constraint that matches a node only if case is ignored, as it is in Swarm."""
    return [
        f"a constraint expects {constraint.attribute} to be {constraint.value!r}, but a node has {actual!r}: "
        "constraints are case-sensitive"
        for constraint in constraints
        for actual in sorted({available.attribute(constraint.attribute) for available in node_resources})
        if actual.lower() == constraint.value.lower() and not _is_equal(constraint, actual)
    ]


def _is_equal(constraint: Constraint, actual: str) -> bool:
    if constraint.attribute == "node.platform.arch":
        return actual == architecture(constraint.value)
    return actual == (constraint.value.lower() if constraint.attribute == "node.platform.os" else constraint.value)


def objection(needed: Requirement, available: AvailableResources) -> str | None:
    """Return why the node's policy or engine rules out the replica, regardless of free capacity, or None."""
    prefers_process = not needed.has_image or RuntimeName.DOCKER not in available.runtimes
    is_process = needed.runtime is RuntimeName.PROCESS or (
        needed.runtime is RuntimeName.ANY and prefers_process and RuntimeName.PROCESS in available.runtimes
    )
    declined = available.policy.objection(needed.use, is_process=is_process)
    unable = declined or available.abilities.lack(needed.platforms, needed.engine_runtime, gpus=needed.gpus)
    unable = unable or available.abilities.lack_of_subnet(needed.addresses)
    if needed.api[1] and any(present := available.abilities.api_version) and not is_process:
        unable = unable or lack_of_api(needed.api, present)
    return unable or (None if is_process else _platform_mismatch(needed.image_platforms, available.abilities))


def _platform_mismatch(platforms: Collection[str], abilities: Capabilities) -> str | None:
    if not platforms or not abilities.platform or any(map(abilities.runs, platforms)):
        return None
    return f"the node's platform is {abilities.platform}, but the image is for {' and '.join(sorted(platforms))}"


def ignores_drain(service: Service | None) -> bool:
    """Whether the replica of a global service keeps running on a node that an operator drains."""
    return (
        service is not None and service.mode is Mode.GLOBAL and ("gary.ignore-drain", "true") in service.service_labels
    )


def is_suitable(service: Service, available: AvailableResources, *, is_running_there: bool) -> bool:
    """Whether the node satisfies the service's constraints, platform and policy, regardless of free capacity.

    ``is_running_there``: the node already runs the service. Then checks that need its container engine are skipped
    while the engine is down, because missing information must not stop a container (rule 5).
    """
    if is_running_there and not any(name != RuntimeName.PROCESS for name in available.runtimes):
        is_process = service.runtime is RuntimeName.PROCESS
        unknown = ("engine.",) if is_process and available.runtimes else ("engine.", "node.platform.")
        known = (constraint for constraint in service.constraints if not constraint.attribute.startswith(unknown))
        return not (
            unmet_constraint(known, available) or available.policy.objection(host_use(service), is_process=is_process)
        )
    return not (unmet_constraint(service.constraints, available) or objection(requirement(service), available))


def supports(runtime: RuntimeName, available: AvailableResources) -> bool:
    return bool(available.runtimes) if runtime is RuntimeName.ANY else runtime.value in available.runtimes


def refusal(needed: Requirement, available: AvailableResources) -> str | None:
    """Return why a node with these resources cannot run one more such replica, or None if it can."""
    if not available.accepting:
        return "the node is draining"
    if available.only_votes:
        return ONLY_VOTES
    if not supports(needed.runtime, available):
        return (
            "no container runtime is available"
            if needed.runtime is RuntimeName.ANY
            else f"the {needed.runtime} runtime is not available"
        )
    unmet = unmet_constraint(needed.constraints, available) or objection(needed, available)
    if unmet:
        return unmet
    if available.free_containers < 1:
        return CONTAINER_LIMIT
    if needed.cpus and needed.cpus > available.free_cpus + 1e-9:
        return NO_CPU
    if needed.memory_bytes > available.free_memory_bytes:
        return NO_MEMORY
    for port in needed.ports:
        if port in available.ports:
            return f"host port {port[0]}/{port[1]} is already in use"
    return EXHAUSTED if available.is_exhausted_by(needed.memory) else None


def after(available: AvailableResources, needed: Requirement) -> AvailableResources:
    """Return the node's free resources after placing one replica that needs ``needed``."""
    return replace(
        available,
        free_cpus=available.free_cpus - needed.cpus,
        free_memory_bytes=available.free_memory_bytes - needed.memory_bytes,
        free_containers=available.free_containers - 1,
        ports=available.ports | frozenset(needed.ports),
        memory=available.memory and available.memory.after(needed.memory),
    )


def sample(nodes: Mapping[NodeId, float], count: int, rng: random.Random) -> list[NodeId]:
    """Draw a weighted random sample of ``count`` nodes (Efraimidis and Spirakis, 2006), in the order drawn."""
    drawn = sorted(((rng.random() ** (1.0 / max(weight, 1e-6)), node) for node, weight in nodes.items()), reverse=True)
    return [node for _, node in drawn[:count]]


@dataclass(frozen=True, slots=True)
class Vacancy:
    """An unassigned slot that needs a node, with the restrictions on where it may run.

    ``barred``: nodes that must not take it because it failed there. ``places``: the only allowed nodes, because its
    data is there; empty means any. ``group``: slots of one group go to the same node. ``unconnected``: why each listed
    node cannot provide the slot's networks, or has declined an invitation to run it. ``keepers``: the nodes that have
    its stopped container.
    """

    slot: Slot
    service: Service
    barred: frozenset[NodeId] = frozenset()
    places: frozenset[NodeId] = frozenset()
    group: str = ""
    unconnected: Mapping[NodeId, str] = field(default_factory=dict)
    memory: MemoryNeed = NO_NEED
    keepers: frozenset[NodeId] = frozenset()

    def needed(self) -> Requirement:
        return requirement(self.service).using(self.memory)

    def only(self) -> frozenset[NodeId]:
        """Return the only nodes that may run the slot; empty means any. A global service's slot has one node."""
        return frozenset((index_of(self.slot),)) if self.service.mode is Mode.GLOBAL else self.places


@dataclass(frozen=True, slots=True)
class Distribution:
    """The result of scheduling: the slots to offer to each node, and why nodes declined the remaining slots."""

    invited: Mapping[NodeId, tuple[Slot, ...]]
    declined: Mapping[Slot, Mapping[NodeId, str]]


def per_node_max(service: Service) -> int:
    """Return the maximum number of replicas per node, or 0 for no limit. A fixed host port limits it to 1."""
    fixed = 1 if any(port.host for port in service.ports) else 0
    limits = [limit for limit in (fixed, service.replicas_per_node_max) if limit]
    return min(limits, default=0)


def why_full(service: Service) -> str:
    """Return why a node that has ``per_node_max`` replicas takes no further one."""
    if port := next((port.host for port in service.ports if port.host), None):
        return f"another replica there has the host port {port}"
    return f"the limit of replicas per node ({service.replicas_per_node_max}) is reached"


def distribute(
    vacancies: Sequence[Vacancy],
    node_resources: Sequence[AvailableResources],
    kept: Mapping[NodeId, Sequence[Slot]],
    members: Mapping[NodeId, str],
    failing: Collection[tuple[NodeId, str]] = (),
    occupied_nodes: Iterable[AvailableResources] = (),
    sizes: Mapping[NodeId, NodeSize] | None = None,
    homes: Iterable[tuple[NodeId, Service]] = (),
) -> Distribution:
    """Assign unassigned slots to the nodes that made offers, spreading the replicas over nodes and zones.

    ``kept``: the deployment's slots that each node already runs. ``occupied_nodes``: the advertised resources of those
    nodes. ``members``: the zone of each node that runs a slot or stores the document. ``failing``: the (node, service)
    pairs that have just failed, or are likely to. A node without an entry in ``sizes`` counts as idle. ``homes``: the
    node and the service of each stateful replica that the deployment already has.

    Slots that must run together go to a node that has capacity for most of them. A node that has their stopped
    containers comes first. Otherwise, the order of preference is:

    1. None of the services is failing there. Otherwise a failing node would always win by having the fewest replicas.
    2. The host has enough memory really free (see ``memory_room``).
    3. The service's ``spread`` preferences.
    4. For a stateful service with one replica, the node has the application's other data (see ``data_affinity``).
    5. The node's zone has no replica of the service yet.
    6. The node, and then its zone, has fewer replicas of the service.
    7. The node, and then its zone, has fewer replicas of the whole deployment.
    8. A clearly smaller share of the host's memory is in use.
    9. The node runs clearly fewer containers per CPU, so that work is spread in proportion to the hosts' sizes.
    10. The node is already a member.
    11. The node has capacity for more containers.

    So each zone gets one replica, and after that all nodes get equal numbers, however large their zones are.
    """
    left = {available.node: available for available in node_resources}
    attributes = {available.node: available.attribute for available in (*occupied_nodes, *node_resources)}
    zones = {**members, **{available.node: available.zone for available in node_resources}}
    counts, affinity = ReplicaCounts(kept, zones), DataAffinity(homes, zones)
    invited: dict[NodeId, list[Slot]] = {}
    declined: dict[Slot, dict[NodeId, str]] = {}
    for together in sorted(_groups(vacancies), key=lambda group: not any(each.keepers for each in group)):
        name, slot = together[0].service.name, together[0].slot
        needs = [(vacancy, vacancy.needed()) for vacancy in together]
        refusals = {
            node: _refusals(needs, available, partial(counts.on_node, node)) for node, available in left.items()
        }
        fewest = min(map(len, refusals.values()), default=len(together))
        possible = [node for node, refused in refusals.items() if len(refused) == fewest < len(together)]
        if not possible:
            declined |= {
                vacancy.slot: {node: refused[vacancy.slot] for node, refused in refusals.items()}
                for vacancy in together
            }
            continue
        place = {node: position for position, node in enumerate(rendezvous(slot, possible))}
        services = [vacancy.service for vacancy in together]
        crowding, nearness = counts.crowding(services, attributes), affinity.ranks(services, possible)
        memory = memory_ranks({node: left[node].memory for node in possible}, combined(v.memory for v in together))
        chosen = min(
            possible,
            key=lambda node: (
                -sum(node in vacancy.keepers for vacancy in together),
                any((node, service.name) in failing for service in services),
                memory[node].is_short,
                crowding.get(node, ()),
                nearness.get(node, ()),
                counts.rank(node, name),
                counts.in_zone_of(node, DEPLOYMENT),
                memory[node].level,
                sizes[node].load_level(left[node]) if sizes and node in sizes else 0,
                node not in members,
                -left[node].free_containers,
                place[node],
            ),
        )
        for vacancy in together:
            if vacancy.slot in refusals[chosen]:
                declined[vacancy.slot] = {chosen: refusals[chosen][vacancy.slot]}
                continue
            left[chosen] = after(left[chosen], vacancy.needed())
            counts.add(chosen, vacancy.service.name)
            affinity.add(chosen, vacancy.service)
            invited.setdefault(chosen, []).append(vacancy.slot)
    return Distribution({node: tuple(slots) for node, slots in invited.items()}, declined)


def choose_witnesses(
    node_resources: Iterable[AvailableResources], count: int, zones: Iterable[str], deployment: DeploymentId
) -> list[NodeId]:
    """Choose up to ``count`` nodes to store extra copies of a document whose other members are in ``zones``.

    Zones with fewer copies come first, because the document is lost only if all copies are lost. Ties are broken by an
    order that differs per deployment. Free capacity is ignored: a document uses none, so the largest node would get
    all.
    """
    offers = {available.node: available for available in node_resources}
    holding, left, chosen = Counter(zones), [offers[node] for node in rendezvous(deployment, offers)], list[NodeId]()
    while left and len(chosen) < count:
        available = min(left, key=lambda available: holding[available.zone])
        left.remove(available)
        holding[available.zone] += 1
        chosen.append(available.node)
    return chosen


def _groups(vacancies: Sequence[Vacancy]) -> list[list[Vacancy]]:
    """Group the slots that must run on the same node, in the order of each group's first slot.

    Stateful groups that cannot run everywhere come first, so that the application's other data can join them.
    """
    groups: dict[str, list[Vacancy]] = {}
    for vacancy in vacancies:
        groups.setdefault(vacancy.group or vacancy.slot, []).append(vacancy)
    return sorted(groups.values(), key=lambda group: not any(map(_is_restricted_data, group)))


def _is_restricted_data(vacancy: Vacancy) -> bool:
    return bool(vacancy.places or vacancy.service.constraints) and declares_data(vacancy.service)


def _refusals(
    together: Sequence[tuple[Vacancy, Requirement]], available: AvailableResources, kept: Callable[[str], int]
) -> dict[Slot, str]:
    """Return the slots of a group that a node cannot take, with reasons. ``kept``: its replicas per service."""
    refused: dict[Slot, str] = {}
    taken = Counter[str]()
    for vacancy, needed in together:
        name = vacancy.service.name
        reason = _refusal_for(vacancy, needed, available, kept(name) + taken[name])
        if reason is None:
            available = after(available, needed)
            taken[name] += 1
        else:
            refused[vacancy.slot] = reason
    return refused


def unsuitable(vacancy: Vacancy, node: NodeId, *, is_accepting: bool) -> str | None:
    """Return why ``node`` cannot take the slot regardless of its free capacity, or None."""
    only = vacancy.only()
    if only and node not in only:
        return DATA_ELSEWHERE if vacancy.places else "this replica of a global service belongs to another node"
    if node in vacancy.barred and is_accepting:
        return "the replica has already failed on the node"
    return vacancy.unconnected.get(node)


def _refusal_for(vacancy: Vacancy, needed: Requirement, available: AvailableResources, kept_here: int) -> str | None:
    reason = unsuitable(vacancy, available.node, is_accepting=available.accepting)
    if reason is not None:
        return reason
    limit = per_node_max(vacancy.service)
    if limit and kept_here >= limit:
        return why_full(vacancy.service)
    return refusal(needed, available)


@dataclass(slots=True)
class Call:
    """One round of asking nodes to volunteer for unassigned slots: the nodes that were asked, and their offers.

    A round ends when all nodes have replied or the timeout expires. Slots that are still unassigned are offered to more
    nodes in the next round, or retried later.
    """

    id: int
    vacancies: tuple[Vacancy, ...]
    witnesses: int
    asked: tuple[NodeId, ...]
    offers: dict[NodeId, AvailableResources] = field(default_factory=dict)

    def offer(self, available: AvailableResources) -> None:
        if available.node in self.asked:
            self.offers[available.node] = available

    @property
    def is_answered(self) -> bool:
        return len(self.offers) >= len(self.asked)
