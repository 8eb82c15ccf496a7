"""Find the services that survive the loss of any host or zone now, and would not once some nodes are gone. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from gary.core.client.what_if.prediction import Outcome, live_nodes, measured_memory, memory_of, predict, zones
from gary.core.deployments.scheduling.grades import Grade
from gary.core.replication.prediction import planned_group
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Partition

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow
    from gary.protocol.replies.placement import CopyFacts, PlacementReply, ReplicatedFacts, SlotFacts


class Risk(NamedTuple):
    """The loss of some ``kind`` of place, "host" or "zone", stops all replicas of a service."""

    application: str
    service: str
    kind: str


def lowered_protection(
    nodes: Sequence[NodeRow | ExpelledNode], applications: Sequence[PlacementReply], gone: Collection[NodeId]
) -> dict[Risk, str]:
    """Return the new risks, with their reasons, after Gary has replaced what it can of the nodes that are ``gone``."""
    remaining = [node for node in live_nodes(nodes) if node["node"] not in gone]
    targets = {(each.application, each.slot): each.to for each in predict(nodes, applications, gone)}
    later = [_without(facts, remaining, targets) for facts in applications]
    risks = dict(_risks(_with_arrivals(remaining, applications, targets), later))
    known = dict(_risks(nodes, applications)) if risks else {}
    new = {risk: reason for risk, reason in sorted(risks.items()) if risk not in known}
    return {risk: why for risk, why in new.items() if risk.kind == "host" or risk._replace(kind="host") not in risks}


def _risks(
    nodes: Sequence[NodeRow | ExpelledNode], applications: Sequence[PlacementReply]
) -> Iterator[tuple[Risk, str]]:
    rows = [(facts["name"], row) for facts in applications for row in facts["slots"]]
    replicas = Counter((name, service_of(row["slot"])) for name, row in rows)
    voters = (each for facts in applications for group in facts["groups"] for each in group["voters"])
    losses = [("host", [node]) for node in sorted({row["node"] for _, row in rows}.union(*voters))]
    for kind, lost in (*losses, *(("zone", each) for each in zones(nodes).values())):
        down = Counter[tuple[str, str]]()
        for each in (each for each in predict(nodes, applications, lost) if not each.to):
            down[service := (each.application, service_of(each.slot))] += 1
            if down[service] == replicas[service]:
                subject = "no other node can take it: " if each.outcome is Outcome.DOES_NOT_FIT else ""
                yield Risk(*service, kind), subject + each.reason if len(nodes) > 1 else "no other host is left"


def _with_arrivals(
    nodes: Sequence[NodeRow], applications: Sequence[PlacementReply], targets: Mapping[tuple[str, Slot], NodeId]
) -> list[NodeRow]:
    rows = {node["node"]: node.copy() for node in nodes}
    services = {(facts["name"], each["name"]): each for facts in applications for each in facts["services"]}
    slots = {(facts["name"], each["slot"]): each for facts in applications for each in facts["slots"]}
    for (name, slot), target in targets.items():
        if row := rows.get(target):
            service = services[name, service_of(slot)]
            row["containers"] += 1
            row["cpus_reserved"] += service["cpus"]
            row["memory_reserved_bytes"] += service["memory_bytes"]
            if memory := measured_memory(row):
                left = memory.after(memory_of(slots[name, slot]))
                row["measured_memory"] = {
                    "total_bytes": left.total_bytes,
                    "free_bytes": left.free_bytes,
                    "guessed_bytes": left.guessed_bytes,
                    "free_swap_bytes": left.free_swap_bytes,
                }
    return [*rows.values()]


def _without(
    facts: PlacementReply, nodes: Sequence[NodeRow], targets: Mapping[tuple[str, Slot], NodeId]
) -> PlacementReply:
    """Return an application's facts when only ``nodes`` are left. Replicas that would not move are left out."""
    up = {node["node"] for node in nodes}
    hosts = {row["slot"]: targets.get((facts["name"], row["slot"])) or row["node"] for row in facts["slots"]}
    slots: list[SlotFacts] = [{**row, "node": hosts[row["slot"]]} for row in facts["slots"] if hosts[row["slot"]] in up]
    groups = [_repaired(facts, group, hosts.get(group["slots"][0], group["home"]), nodes) for group in facts["groups"]]
    members = facts["members"] if up.issuperset(facts["members"]) else sorted(up)
    return {**facts, "slots": slots, "groups": groups, "members": members}


def _repaired(facts: PlacementReply, group: ReplicatedFacts, home: NodeId, nodes: Sequence[NodeRow]) -> ReplicatedFacts:
    """Return a group's facts after its home has replaced the holders and voters that are not among ``nodes``."""
    holders = {copy["node"] for copy in group["copies"]}
    present = holders.union(*group["voters"])
    if present <= {node["node"] for node in nodes}:
        return group
    services = (each for each in facts["services"] if each["name"] in map(service_of, group["slots"]))
    unsuitable = {node for each in services for found in each["unsuitable"].values() for node in found} - holders
    voting = [node["node"] for node in nodes if node["accepting"] or node["node"] in present]
    turns = {node: n for zone in zones(nodes).values() for n, node in enumerate(sorted(zone, key=home.__ne__))}
    hosts = sorted((node for node in voting if node != home and node not in unsuitable), key=lambda n: turns.get(n, 0))
    planned = planned_group(Partition(group["mode"]), [home, *hosts], voting)
    copies: list[CopyFacts] = [
        {
            "node": copy.node,
            "age_s": copy.age_s,
            "is_recent": copy.is_recent,
            "fitness": {"grade": Grade.ABLE, "reason": ""},
        }
        for copy in planned.copies
    ]
    return {**group, "home": home, "voters": [*map(sorted, planned.voters)], "copies": copies}
