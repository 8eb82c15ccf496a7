"""Finding nodes that take on slots: what is asked for, who could, who is chosen. Pure, but for the one open ``Call``.

A call shows requirements and nothing else: never a name, an image, a path or an environment (rule 2). An offer is a
hint and holds nothing; what counts is the invited node's own promise.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from gary.core.capabilities import Capabilities, needs_gpus
from gary.core.host_policy import HostUse, Policy, host_use
from gary.identity import DeploymentId, NodeId, Slot, index_of, rendezvous, service_of
from gary.spec import Constraint, Mode, RuntimeName, Service
from gary.spec.platforms import architecture

DEFAULT_CPUS = 0.05
DEFAULT_MEMORY_BYTES = 32 * 1024 * 1024
"""What a container without a reservation is counted with, so that a node cannot promise without end."""
ZONE = "zone"
"""The label of nodes that may all fail at once, as a room, a power feed or a provider's zone does."""

NO_NETWORKS = "the host has no private networks"


@dataclass(frozen=True, slots=True)
class Requirement:
    """What one replica of a service needs of a node. ``ports``: fixed host ports as (port, protocol).

    ``platforms``: the node has to run one of them; none: any will do. ``image_platforms``: likewise, if it runs the
    pinned image.
    """

    runtime: RuntimeName
    cpus: float
    memory_bytes: int
    ports: tuple[tuple[int, str], ...] = ()
    constraints: tuple[Constraint, ...] = ()
    platforms: frozenset[str] = frozenset()
    engine_runtime: str = ""
    gpus: bool = False
    has_image: bool = True
    use: HostUse = field(default_factory=HostUse)
    image_platforms: frozenset[str] = frozenset()

    def shown(self) -> Requirement:
        """What a call shows of it. The caller compares the rest with the offers."""
        return Requirement(self.runtime, self.cpus, self.memory_bytes, self.ports, self.constraints)


@dataclass(frozen=True, slots=True)
class AvailableResources:
    """What a node has to offer. ``free_*`` is what its promises leave; ``ports`` are its fixed host ports in use."""

    node: NodeId
    name: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    runtimes: tuple[str, ...] = ()
    free_cpus: float = 0.0
    free_memory_bytes: int = 0
    free_containers: int = 0
    ports: frozenset[tuple[int, str]] = frozenset()
    accepting: bool = True
    abilities: Capabilities = field(default_factory=Capabilities)
    policy: Policy = field(default_factory=Policy)

    @property
    def zone(self) -> str:
        """What it may fail together with; nodes without that label are one zone."""
        return self.labels.get(ZONE, "")

    def attribute(self, name: str) -> str:
        """What constraints and preferences call ``name``; empty if the node has no such thing."""
        match name.split(".", 2):
            case ["node", "id"]:
                return self.node
            case ["node", "hostname"]:
                return self.name
            case ["node", "labels", label]:
                return self.labels.get(label, "")
            case ["node", "platform", "os"]:
                return self.abilities.os
            case ["node", "platform", "arch"]:
                return self.abilities.architecture
            case ["engine", "labels", label]:
                return dict(self.abilities.labels).get(label, "")
            case _:
                return ""


def requirement(service: Service) -> Requirement:
    resources = service.resources
    cpus = resources.reserve_cpus or min(DEFAULT_CPUS, resources.limit_cpus or DEFAULT_CPUS)
    memory = resources.reserve_memory_bytes or min(
        DEFAULT_MEMORY_BYTES, resources.limit_memory_bytes or DEFAULT_MEMORY_BYTES
    )
    ports = tuple(sorted((port.host, port.protocol) for port in service.ports if port.host))
    return Requirement(
        service.runtime,
        cpus,
        memory,
        ports,
        service.constraints,
        platforms=frozenset([service.platform] if service.platform else []),
        engine_runtime=service.engine_runtime,
        gpus=needs_gpus(service),
        has_image=bool(service.image),
        use=host_use(service),
        image_platforms=frozenset(() if service.pin is None else (one.platform for one in service.pin.variants)),
    )


def unmet_constraint(constraints: Iterable[Constraint], room: AvailableResources) -> str | None:
    """The first constraint that the node does not satisfy, in words."""
    for constraint in constraints:
        if _is_equal(constraint, room.attribute(constraint.attribute)) is not constraint.equal:
            sign = "==" if constraint.equal else "!="
            return f"constraint {constraint.attribute} {sign} {constraint.value} is not satisfied"
    return None


def case_mismatches(constraints: Iterable[Constraint], rooms: Sequence[AvailableResources]) -> list[str]:
    """A warning for each value that Swarm, which ignores letter case, would match on a node, and Gary does not."""
    return [
        f"{constraint.attribute} is {actual!r} on a node, and a constraint has {constraint.value!r}: letter case counts"
        for constraint in constraints
        for actual in sorted({room.attribute(constraint.attribute) for room in rooms})
        if actual.lower() == constraint.value.lower() and not _is_equal(constraint, actual)
    ]


def _is_equal(constraint: Constraint, actual: str) -> bool:
    if constraint.attribute == "node.platform.arch":
        return actual == architecture(constraint.value)
    return actual == (constraint.value.lower() if constraint.attribute == "node.platform.os" else constraint.value)


def objection(needed: Requirement, room: AvailableResources) -> str | None:
    """Why the node does not run that however much room it has: it will not, or its engine cannot."""
    prefers_process = not needed.has_image or RuntimeName.DOCKER not in room.runtimes
    is_process = needed.runtime is RuntimeName.PROCESS or (
        needed.runtime is RuntimeName.ANY and prefers_process and RuntimeName.PROCESS in room.runtimes
    )
    declined = room.policy.objection(needed.use, is_process=is_process)
    unable = declined or room.abilities.lack(needed.platforms, needed.engine_runtime, gpus=needed.gpus)
    return unable or (None if is_process else _foreign_image(needed.image_platforms, room.abilities))


def _foreign_image(platforms: Collection[str], abilities: Capabilities) -> str | None:
    if not platforms or not abilities.platform or any(map(abilities.runs, platforms)):
        return None
    return f"its platform is {abilities.platform}, and the image is for {' and '.join(sorted(platforms))}"


def suits(service: Service, room: AvailableResources, *, is_kept: bool) -> bool:
    """Whether the node is of the kind that runs the service.

    ``is_kept``: it does already. Then what only its engine can tell counts only while that answers (rule 5).
    """
    if is_kept and not any(name != RuntimeName.PROCESS for name in room.runtimes):
        is_process = service.runtime is RuntimeName.PROCESS
        unknown = ("engine.",) if is_process and room.runtimes else ("engine.", "node.platform.")
        known = (one for one in service.constraints if not one.attribute.startswith(unknown))
        return not (unmet_constraint(known, room) or room.policy.objection(host_use(service), is_process=is_process))
    return not (unmet_constraint(service.constraints, room) or objection(requirement(service), room))


def supports(runtime: RuntimeName, room: AvailableResources) -> bool:
    return bool(room.runtimes) if runtime is RuntimeName.ANY else runtime.value in room.runtimes


def refusal(needed: Requirement, room: AvailableResources) -> str | None:
    """Why a node with this room cannot take one such replica; None if it can."""
    if not room.accepting:
        return "the node is draining"
    if not supports(needed.runtime, room):
        return "no runtime answers there" if needed.runtime is RuntimeName.ANY else f"no {needed.runtime} runtime"
    unmet = unmet_constraint(needed.constraints, room) or objection(needed, room)
    if unmet:
        return unmet
    if room.free_containers < 1:
        return "no room for another container"
    if needed.cpus > room.free_cpus + 1e-9:
        return "not enough CPU"
    if needed.memory_bytes > room.free_memory_bytes:
        return "not enough memory"
    for port in needed.ports:
        if port in room.ports:
            return f"host port {port[0]}/{port[1]} is taken"
    return None


def after(room: AvailableResources, needed: Requirement) -> AvailableResources:
    """The room that is left once one such replica has moved in."""
    return replace(
        room,
        free_cpus=room.free_cpus - needed.cpus,
        free_memory_bytes=room.free_memory_bytes - needed.memory_bytes,
        free_containers=room.free_containers - 1,
        ports=room.ports | frozenset(needed.ports),
    )


def sample(nodes: Mapping[NodeId, float], count: int, rng: random.Random) -> list[NodeId]:
    """``count`` nodes, the heavier the likelier (Efraimidis and Spirakis, 2006), in the order drawn."""
    drawn = sorted(((rng.random() ** (1.0 / max(weight, 1e-6)), node) for node, weight in nodes.items()), reverse=True)
    return [node for _, node in drawn[:count]]


@dataclass(frozen=True, slots=True)
class Vacancy:
    """A slot that is to be given to somebody.

    ``barred``: nodes that must not take it (they failed at it). ``places``: the only ones that may, because its data
    are there; none: any. ``group``: vacancies of one group go to the same node. ``unconnected``: why nodes cannot have
    its networks.
    """

    slot: Slot
    service: Service
    barred: frozenset[NodeId] = frozenset()
    places: frozenset[NodeId] = frozenset()
    group: str = ""
    unconnected: Mapping[NodeId, str] = field(default_factory=dict)

    def only(self) -> frozenset[NodeId]:
        """The nodes that can keep it; none: any may. Global services bind a slot to a node."""
        return frozenset((index_of(self.slot),)) if self.service.mode is Mode.GLOBAL else self.places


@dataclass(frozen=True, slots=True)
class Distribution:
    """Which node is to be invited for which slots, and for each slot left over why each node declined."""

    invited: Mapping[NodeId, tuple[Slot, ...]]
    declined: Mapping[Slot, Mapping[NodeId, str]]


def per_node_max(service: Service) -> int:
    """How many replicas one node may keep; 0: any number. A fixed host port exists once on a node."""
    fixed = 1 if any(port.host for port in service.ports) else 0
    limits = [limit for limit in (fixed, service.replicas_per_node_max) if limit]
    return min(limits, default=0)


def distribute(
    vacancies: Sequence[Vacancy],
    rooms: Sequence[AvailableResources],
    kept: Mapping[NodeId, Sequence[Slot]],
    members: Mapping[NodeId, str],
    failing: Collection[tuple[NodeId, str]] = (),
    keepers: Iterable[AvailableResources] = (),
) -> Distribution:
    """Spread ``vacancies`` over the nodes that offered, one group after the other.

    ``kept``: the slots of this deployment that each node keeps already; ``members``: the zones of all that keep some or
    hold its document. ``failing``: nodes and services that have just failed there; such a node comes last, since it
    would always have the fewest. Of the others one in a zone without any replica of the service comes first, then one
    with fewer of them, then one with fewer of the deployment's, each time in the zone that has fewer; then a member,
    then the one with more free containers. So each zone gets one, and after that all nodes get as many, however large
    their zones are. What belongs together goes to the first of those nodes that have room for the most of it.

    What a service is to be spread over counts before zones. ``keepers``: what the nodes in ``kept`` advertise.
    """
    left = {room.node: room for room in rooms}
    known = {**{room.node: room for room in keepers}, **left}
    zones = {**members, **{room.node: room.zone for room in rooms}}
    # Of each service, and of the whole deployment as of one without a name: by node, and by zone.
    of_service = Counter(
        (node, name) for node, slots in kept.items() for slot in slots for name in (service_of(slot), "")
    )
    in_zone = Counter[tuple[str, str]]()
    for (node, name), count in of_service.items():
        in_zone[zones.get(node, ""), name] += count
    invited: dict[NodeId, list[Slot]] = {}
    declined: dict[Slot, dict[NodeId, str]] = {}
    for together in _groups(vacancies):
        name, slot = together[0].service.name, together[0].slot
        needs = [(vacancy, requirement(vacancy.service)) for vacancy in together]
        refusals = {node: _refusals(needs, room, partial(_kept, of_service, node)) for node, room in left.items()}
        fewest = min(map(len, refusals.values()), default=len(together))
        possible = [node for node, refused in refusals.items() if len(refused) == fewest < len(together)]
        if not possible:
            declined |= {one.slot: {node: refused[one.slot] for node, refused in refusals.items()} for one in together}
            continue
        place = {node: position for position, node in enumerate(rendezvous(slot, possible))}
        crowding = _crowding(together, known, of_service)
        chosen = min(
            possible,
            key=lambda node: (
                (node, name) in failing,
                crowding.get(node, ()),
                in_zone[zones[node], name] > 0,
                of_service[node, name],
                in_zone[zones[node], name],
                of_service[node, ""],
                in_zone[zones[node], ""],
                node not in members,
                -left[node].free_containers,
                place[node],
            ),
        )
        for vacancy in together:
            if vacancy.slot in refusals[chosen]:
                declined[vacancy.slot] = {chosen: refusals[chosen][vacancy.slot]}
                continue
            left[chosen] = after(left[chosen], requirement(vacancy.service))
            for name in (vacancy.service.name, ""):
                of_service[chosen, name] += 1
                in_zone[zones[chosen], name] += 1
            invited.setdefault(chosen, []).append(vacancy.slot)
    return Distribution({node: tuple(slots) for node, slots in invited.items()}, declined)


def _crowding(
    together: Sequence[Vacancy],
    rooms: Mapping[NodeId, AvailableResources],
    of_service: Mapping[tuple[NodeId, str], int],
) -> dict[NodeId, tuple[int, ...]]:
    """For each node how many replicas those have that are like it: in the first preference, in the first two, …"""
    service = next((vacancy.service for vacancy in together if vacancy.service.spread), None)
    if service is None:
        return {}
    levels = [service.spread[: depth + 1] for depth in range(len(service.spread))]
    groups = {node: [tuple(map(room.attribute, level)) for level in levels] for node, room in rooms.items()}
    replicas = Counter[tuple[str, ...]]()
    for node, own in groups.items():
        replicas.update(dict.fromkeys(own, of_service[node, service.name]))
    return {node: tuple(replicas[group] for group in own) for node, own in groups.items()}


def guardians(
    rooms: Iterable[AvailableResources], count: int, zones: Iterable[str], deployment: DeploymentId
) -> list[NodeId]:
    """Up to ``count`` of the nodes that offered, to guard a document whose other holders are in ``zones``.

    First come those in zones in which fewer hold it: it is lost only with all of its holders. Among those each
    deployment has an order of its own. A document takes no room, so the node with the most would get them all.
    """
    offers = {room.node: room for room in rooms}
    holding, left, chosen = Counter(zones), [offers[node] for node in rendezvous(deployment, offers)], list[NodeId]()
    while left and len(chosen) < count:
        room = min(left, key=lambda room: holding[room.zone])
        left.remove(room)
        holding[room.zone] += 1
        chosen.append(room.node)
    return chosen


def _kept(of_service: Mapping[tuple[NodeId, str], int], node: NodeId, service: str) -> int:
    return of_service[node, service]


def _groups(vacancies: Sequence[Vacancy]) -> list[list[Vacancy]]:
    """Those of one group together, each where its first one was."""
    groups: dict[str, list[Vacancy]] = {}
    for vacancy in vacancies:
        groups.setdefault(vacancy.group or vacancy.slot, []).append(vacancy)
    return list(groups.values())


def _refusals(
    together: Sequence[tuple[Vacancy, Requirement]], room: AvailableResources, kept: Callable[[str], int]
) -> dict[Slot, str]:
    """Which of these a node does not take, and why. ``kept``: how many replicas of a service it has already."""
    refused: dict[Slot, str] = {}
    taken = Counter[str]()
    for vacancy, needed in together:
        name = vacancy.service.name
        reason = _refusal_for(vacancy, needed, room, kept(name) + taken[name])
        if reason is None:
            room = after(room, needed)
            taken[name] += 1
        else:
            refused[vacancy.slot] = reason
    return refused


def unsuitable(vacancy: Vacancy, node: NodeId, *, is_accepting: bool) -> str | None:
    """Why a node cannot take the vacancy, whatever it has to offer."""
    only = vacancy.only()
    if only and node not in only:
        return "its data are elsewhere" if vacancy.places else "the slot belongs to another node"
    if node in vacancy.barred and is_accepting:
        return "it failed there before"
    return vacancy.unconnected.get(node)


def _refusal_for(vacancy: Vacancy, needed: Requirement, room: AvailableResources, kept_here: int) -> str | None:
    reason = unsuitable(vacancy, room.node, is_accepting=room.accepting)
    if reason is not None:
        return reason
    limit = per_node_max(vacancy.service)
    if limit and kept_here >= limit:
        return f"at most {limit} per node"
    return refusal(needed, room)


@dataclass(slots=True)
class Call:
    """One round of asking for volunteers: who was asked, who has answered, until when to wait.

    A call ends when all have answered or the time is up; what is still vacant then is asked of more nodes in the next
    round, or again later.
    """

    id: int
    vacancies: tuple[Vacancy, ...]
    witnesses: int
    asked: tuple[NodeId, ...]
    offers: dict[NodeId, AvailableResources] = field(default_factory=dict)

    def offer(self, room: AvailableResources) -> None:
        if room.node in self.asked:
            self.offers[room.node] = room

    @property
    def is_answered(self) -> bool:
        return len(self.offers) >= len(self.asked)
