"""Predict what the loss of some nodes would do, with the placement functions that the agents use. No IO.

The inputs are the rows of ``gary nodes``, and each application's answer from ``commands.status.placement_facts``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.core.client.what_if.capacity import MEASURED, Demand, free_on, needs_of
from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.deployments.scheduling.placement import NodeSize, Vacancy, after, distribute, requirement
from gary.core.host.capabilities import Capabilities
from gary.core.host.memory_room import EXHAUSTED, NO_NEED, MemoryNeed, MemoryRoom, combined
from gary.core.host.resources import ZONE, AvailableResources
from gary.core.replication.prediction import Copy, Fate, GroupFacts, Obstacle, fate_of
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.spec import Partition, Port, Resources, RuntimeName, Service

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow
    from gary.protocol.replies.placement import (
        CopyFacts,
        FitnessFacts,
        PlacementReply,
        ReplicatedFacts,
        ServiceFacts,
        SlotFacts,
        Suitability,
    )

NO_DATA = "it starts EMPTY, because it has no volume or bind mount to copy"
_CONTESTED = "other replicas may take its place first"


class Outcome(StrEnum):
    """What happens to a replica, worst first."""

    STAYS_DOWN = "stays_down"
    DOES_NOT_FIT = "does_not_fit"
    FAILS_OVER = "fails_over"
    MOVES = "moves"
    ENDS = "ends"


class Remedy(StrEnum):
    """The command that starts a replica which stays down."""

    PROMOTE = "promote"
    PROMOTE_FORCED = "promote_forced"
    PROMOTE_PARTIAL = "promote_partial"
    RELEASE = "release"
    DEPLOY = "deploy"


_REMEDIES = dict.fromkeys(Obstacle, Remedy.PROMOTE_FORCED) | {
    Obstacle.TOO_OLD: Remedy.PROMOTE,
    Obstacle.NO_COPY: Remedy.RELEASE,
    Obstacle.UNCOPIED: Remedy.PROMOTE_PARTIAL,
    Obstacle.NO_ABLE_HOLDER: None,
}


@dataclass(frozen=True, slots=True)
class Prediction:
    """``to``: the node that would probably run the replica. ``lost_writes_s``: the age of the newest surviving copy.

    ``data_from``: the node with that copy. ``is_contested``: other lost replicas may take all the places where it fits.
    """

    application: str
    slot: Slot
    outcome: Outcome
    reason: str = ""
    to: NodeId = ""
    lost_writes_s: int | None = None
    remedy: Remedy | None = None
    data_from: NodeId = ""
    is_contested: bool = False


def live_nodes(nodes: Sequence[NodeRow | ExpelledNode]) -> list[NodeRow]:
    return [node for node in nodes if "address" in node and node["status"] in ("alive", "suspect")]


def zones(nodes: Sequence[NodeRow | ExpelledNode]) -> dict[str, list[NodeId]]:
    """Return the live nodes of each zone, sorted by the zone's name."""
    found: dict[str, list[NodeId]] = {}
    for node in live_nodes(nodes):
        if zone := node["labels"].get(ZONE):
            found.setdefault(zone, []).append(node["node"])
    return dict(sorted(found.items()))


def predict(
    nodes: Sequence[NodeRow | ExpelledNode], applications: Sequence[PlacementReply], lost: Collection[NodeId]
) -> list[Prediction]:
    """Return a prediction for each replica that the simultaneous loss of the ``lost`` nodes affects, worst first."""
    survivors = [node for node in live_nodes(nodes) if node["node"] not in lost]
    ports = _host_ports(applications)
    rooms = {node["node"]: _room(node, ports.get(node["node"], ())) for node in survivors}
    sizes = {node["node"]: NodeSize(node["cpus"], node["containers_max"]) for node in survivors}
    free = {node: free_on(room) for node, room in rooms.items()}
    affected = [_Application(facts, lost, rooms, sizes) for facts in applications if _may_be_affected(facts, lost)]
    placed = [(application, [*application.predictions()]) for application in affected]
    demand = Demand(needs for application in affected for needs in application.needs.values())
    found = [application.checked(each, demand, free) for application, own in placed for each in own]
    worst_first = list(Outcome).index
    return sorted(found, key=lambda each: (worst_first(each.outcome), each.application, slot_order(each.slot)))


def _may_be_affected(facts: PlacementReply, lost: Collection[NodeId]) -> bool:
    return bool(facts["groups"]) or any(row["node"] in lost for row in facts["slots"])


def _host_ports(applications: Sequence[PlacementReply]) -> dict[NodeId, list[tuple[int, str]]]:
    """Return the ports that the replicas on each node publish. A node does not tell its peers about them."""
    found: dict[NodeId, list[tuple[int, str]]] = {}
    for facts in (facts for facts in applications if any(service["host_ports"] for service in facts["services"])):
        ports = {service["name"]: _ports_of(service) for service in facts["services"]}
        for row in facts["slots"]:
            found.setdefault(row["node"], []).extend(ports.get(service_of(row["slot"]), ()))
    return found


def _ports_of(service: ServiceFacts) -> list[tuple[int, str]]:
    return [(int(number), str(protocol)) for number, protocol in service["host_ports"]]


def _room(node: NodeRow, published: Collection[tuple[int, str]]) -> AvailableResources:
    ports = (port.partition("/") for port in node["host_ports"])
    return AvailableResources(
        node["node"],
        node["name"],
        node["labels"],
        tuple(node["runtimes"]),
        node["cpus"] - node["cpus_reserved"],
        node["memory_bytes"] - node["memory_reserved_bytes"],
        node["containers_max"] - node["containers"],
        frozenset((int(number), protocol) for number, _, protocol in ports).union(published),
        node["accepting"],
        Capabilities(node["platform"], labels=tuple(node["engine_labels"].items())),
        memory=measured_memory(node),
    )


def measured_memory(node: NodeRow) -> MemoryRoom | None:
    if not (found := node["measured_memory"]):
        return None
    return MemoryRoom(found["total_bytes"], found["free_bytes"], found["guessed_bytes"], found["free_swap_bytes"])


def memory_of(slot: SlotFacts) -> MemoryNeed:
    if not (found := slot.get("memory")):
        return NO_NEED
    return MemoryNeed(found["expected_bytes"], found["guessed_bytes"], found["must_fit"], found["own_hosts"])


def _fitness(found: FitnessFacts | None) -> Fitness:
    return Fitness() if found is None else Fitness(Grade(found["grade"]), found["reason"])


def fault_on(node: NodeId, facts: Suitability) -> Fitness:
    """Return the worst fault of ``node`` for the service or the address that ``facts`` describes."""
    return _fitness(facts["faults"].get(node))


def _service(facts: ServiceFacts) -> Service:
    return Service(
        facts["name"],
        runtime=RuntimeName.ANY,
        resources=Resources(reserve_cpus=facts["cpus"], reserve_memory_bytes=facts["memory_bytes"]),
        ports=tuple(Port(port, protocol, port) for port, protocol in _ports_of(facts)),
        replicas_per_node_max=facts["per_node_max"],
        spread=tuple(facts["spread"]),
    )


def _joined(*reasons: str) -> str:
    return "; ".join(filter(None, reasons))


class _Application:
    """One application after the loss. Placing its replicas takes their capacity from ``rooms``.

    ``needs``: what each replica takes that has looked for a new node.
    """

    def __init__(
        self,
        facts: PlacementReply,
        lost: Collection[NodeId],
        rooms: dict[NodeId, AvailableResources],
        sizes: Mapping[NodeId, NodeSize],
    ) -> None:
        self._facts = facts
        self._name = facts["name"]
        self._lost = lost
        self._rooms = rooms
        self._sizes = sizes
        self._services = {service["name"]: service for service in facts["services"]}
        self._rows = {row["slot"]: row for row in facts["slots"]}
        self._unwritable = facts["unwritable"]
        self._members = [node for node in facts["members"] if node in rooms]
        self._kept = Counter((row["node"], service_of(row["slot"])) for row in facts["slots"])
        self._stand_ins: dict[str, Service] = {}
        self._fates: dict[Slot, Fate] = {}
        self.needs: dict[Slot, Counter[str]] = {}

    def checked(self, prediction: Prediction, demand: Demand, free: Mapping[NodeId, Mapping[str, int]]) -> Prediction:
        """Mark a replica that is not sure to find a place. ``free``: each node's capacity before the loss."""
        if not prediction.to:
            return prediction
        row, name = self._rows[prediction.slot], service_of(prediction.slot)
        if group := next((each for each in self._facts["groups"] if prediction.slot in each["slots"]), None):
            # A holder takes over whatever it has reserved, but it cannot share a host port or exhaust its memory.
            ports = dict.fromkeys(map(str, _ports_of(self._services[name])), 1)
            holders = [free[node] for node in self._holders(prediction.slot)]
            if holders and not any(ports.keys().isdisjoint(each) for each in holders):
                reason = "its host port is in use on every host with a copy"
                return Prediction(self._name, prediction.slot, Outcome.DOES_NOT_FIT, reason)
            is_sure = all(demand.leaves_room(ports, [each]) for each in holders)
            if size_bytes := sum(self.needs[slot][MEASURED] for slot in group["slots"] if slot in self.needs):
                is_sure &= demand.leaves_room({MEASURED: size_bytes}, holders)
        else:
            slots = [s for s in self.needs if self._rows[s]["group"] == row["group"]] if row["group"] else [row["slot"]]
            unsuitable = {node for slot in slots for node in self._vacancy(self._rows[slot]).unconnected}
            nodes = (node for node in row["places"] or free if node in free and node not in unsuitable)
            limit = self._services[name]["per_node_max"]
            places = ({**free[node], f"{self._name}/{name}": limit - self._kept[node, name]} for node in nodes)
            is_sure = demand.leaves_room(sum((self.needs[slot] for slot in slots), Counter[str]()), places)
        if is_sure:
            return prediction
        return replace(prediction, reason=_joined(prediction.reason, _CONTESTED), is_contested=True)

    def _holders(self, slot: Slot) -> list[NodeId]:
        groups = (group for group in self._facts["groups"] if slot in group["slots"])
        return [copy["node"] for group in groups for copy in group["copies"] if copy["node"] in self._rooms]

    def predictions(self) -> Iterator[Prediction]:
        """Yield the affected replicas. One that uses another container's network can only run beside it."""
        found = {each.slot: each for each in self._independent_predictions()}
        owners = {row["slot"]: found.get(row["network_owner"]) for row in self._facts["slots"]}
        for slot, own in found.items():
            if own.outcome is not Outcome.MOVES or (owner := owners[slot]) is None:
                yield own
            elif owner.to:
                yield replace(own, to=owner.to)
            else:
                yield Prediction(self._name, slot, Outcome.STAYS_DOWN, f"it uses the network of {owner.slot}")

    def _independent_predictions(self) -> Iterator[Prediction]:
        groups = {slot: group for group in self._facts["groups"] for slot in group["slots"]}
        stateless = []
        for row in self._facts["slots"]:
            slot, group = row["slot"], groups.get(row["slot"])
            if row["node"] not in self._lost:
                if group is not None and self._fate(group).obstacle is Obstacle.FENCED:
                    reason = Obstacle.FENCED.value
                    yield Prediction(self._name, slot, Outcome.STAYS_DOWN, reason, remedy=_REMEDIES[Obstacle.FENCED])
            elif not self._members:
                reason = "no node that stores the application survives"
                yield Prediction(self._name, slot, Outcome.STAYS_DOWN, reason, remedy=Remedy.DEPLOY)
            elif self._services[service_of(slot)]["is_global"]:
                yield Prediction(self._name, slot, Outcome.ENDS, "a global service runs once on each host")
            elif group is not None:
                yield self._of_replicated(slot, group)
            elif row["places"] and not any(node in self._rooms for node in row["places"]):
                reason = (
                    "it waits for its host, which has the only copy of its data"
                    if row["has_data"]
                    else "it waits for its host"
                )
                yield Prediction(self._name, slot, Outcome.STAYS_DOWN, reason, remedy=Remedy.RELEASE)
            elif not row["places"] and (lack := self._lack_of_all(slot)):
                yield Prediction(self._name, slot, Outcome.STAYS_DOWN, f"no other host has {lack}")
            elif all(node in self._unwritable for node in self._members):
                reason = "the other nodes that store the application cannot write to their disks"
                yield Prediction(self._name, slot, Outcome.STAYS_DOWN, reason)
            else:
                stateless.append(row)
        if stateless:
            yield from self._placed(stateless)

    def _lack_of_all(self, slot: Slot) -> str:
        """Return what the surviving hosts lack for ``slot``, unless one of them has all that it needs."""
        lacking = self._services[service_of(slot)].get("lacking", {})
        is_nowhere = all(node in lacking for node in self._rooms)
        return " and ".join(sorted({lacking[node] for node in self._rooms})) if is_nowhere else ""

    def _lost_ports(self, slot: Slot) -> str:
        ports = self._services[service_of(slot)].get("loopback_ports")
        return f"programs on its old host lose {', '.join(ports)}" if ports else ""

    def _fate(self, group: ReplicatedFacts) -> Fate:
        """Decide once for each group, before its replicas take memory from their new host."""
        if (first := group["slots"][0]) not in self._fates:
            self._fates[first] = fate_of(self._group_facts(group), self._rooms)
        return self._fates[first]

    def _has_able_holder(self, group: ReplicatedFacts) -> bool:
        return any(c["node"] in self._rooms and _fitness(c["fitness"]).grade < Grade.UNABLE for c in group["copies"])

    def _group_facts(self, group: ReplicatedFacts) -> GroupFacts:
        needs = (memory_of(self._rows[slot]) for slot in group["slots"] if slot in self._rows)
        need = combined(each for each in needs if each.must_fit)

        def fitness(copy: CopyFacts) -> Fitness:
            is_short = copy["node"] in self._rooms and self._rooms[copy["node"]].is_exhausted_by(need)
            return Fitness(Grade.UNABLE, EXHAUSTED) if is_short else _fitness(copy["fitness"])

        copies = [Copy(c["node"], c["age_s"], c["is_recent"], fitness(c)) for c in group["copies"]]
        mode, voters = Partition(group["mode"]), tuple(map(frozenset, group["voters"]))
        return GroupFacts(mode, group["home"], voters, copies, group["uncopied"], self._unwritable, group["deposed"])

    def _of_replicated(self, slot: Slot, group: ReplicatedFacts) -> Prediction:
        obstacle, best, newest = self._fate(group)
        has_data = slot not in group["without_mounts"]
        age_s = newest.age_s if newest and has_data and obstacle is not Obstacle.UNCOPIED else None
        if obstacle is not None:
            reason = group["uncopied"] if obstacle is Obstacle.UNCOPIED else obstacle.value
            if best and obstacle is Obstacle.NO_ABLE_HOLDER:
                reason += f"; {self._rooms[best.node].name}: {best.fitness.reason}"
                if self._has_able_holder(group):  # Another replica has taken its memory, but may come later.
                    self._note_needs(slot)
            return Prediction(self._name, slot, Outcome.STAYS_DOWN, reason, "", age_s, _REMEDIES[obstacle])
        self._note_needs(slot)
        if best is None or newest is None:
            return Prediction(self._name, slot, Outcome.MOVES, "its data has just moved there", group["home"])
        self._occupy(best.node, slot)
        fault = best.fitness.reason if best.fitness.grade is Grade.FAULTY else ""
        fault = _joined(fault, self._lost_ports(slot))
        if not has_data:
            return Prediction(self._name, slot, Outcome.MOVES, _joined(NO_DATA, fault), best.node)
        return Prediction(self._name, slot, Outcome.FAILS_OVER, fault, best.node, age_s, data_from=newest.node)

    def _placed(self, rows: Sequence[SlotFacts]) -> Iterator[Prediction]:
        vacancies = {row["slot"]: self._vacancy(row) for row in rows}
        kept: dict[NodeId, list[Slot]] = {}
        for row in self._facts["slots"]:
            if row["node"] in self._rooms:
                kept.setdefault(row["node"], []).append(row["slot"])
        members = {node: self._rooms[node].zone for node in (*self._facts["members"], *kept) if node in self._rooms}
        faulty = {(node, name) for name, service in self._services.items() for node in service["faults"]}
        result = distribute([*vacancies.values()], [*self._rooms.values()], kept, members, faulty, sizes=self._sizes)
        targets = {slot: node for node, slots in result.invited.items() for slot in slots}
        for row in rows:
            self._note_needs(row["slot"])
            if target := targets.get(slot := row["slot"]):
                self._occupy(target, slot)
                fault = fault_on(target, self._services[service_of(slot)]).reason
                data = "its volumes there are empty, or as it left them earlier" if row["has_data"] else ""
                notes = data, fault, self._lost_ports(slot)
                yield Prediction(self._name, slot, Outcome.MOVES, _joined(*notes), target)
            else:
                reasons = sorted(set(result.declined[slot].values()))
                yield Prediction(self._name, slot, Outcome.DOES_NOT_FIT, "; ".join(reasons))

    def _vacancy(self, row: SlotFacts) -> Vacancy:
        unsuitable = self._services[service_of(row["slot"])]["unsuitable"]
        reasons = {node: reason for reason, nodes in unsuitable.items() for node in nodes}
        slot, places = row["slot"], frozenset(row["places"])
        return Vacancy(slot, self._service(slot), frozenset(), places, row["group"], reasons, memory_of(row))

    def _service(self, slot: Slot) -> Service:
        """Return a service that needs the same capacity as that of ``slot``."""
        name = service_of(slot)
        if name not in self._stand_ins:
            self._stand_ins[name] = _service(self._services[name])
        return self._stand_ins[name]

    def _note_needs(self, slot: Slot) -> None:
        self.needs[slot] = needs_of(
            self._service(slot), f"{self._name}/{service_of(slot)}", memory_of(self._rows[slot])
        )

    def _occupy(self, node: NodeId, slot: Slot) -> None:
        needed = requirement(self._service(slot)).using(memory_of(self._rows[slot]))
        self._rooms[node] = after(self._rooms[node], needed)
