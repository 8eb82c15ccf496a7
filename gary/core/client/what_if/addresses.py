"""Predict what the loss of some nodes would do to the addresses that clients use. No IO.

The inputs are those of ``what_if``, and its predictions for the replicas.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.core.client.what_if.prediction import Prediction, fault_on
from gary.model.identity import NodeId, rendezvous, service_of

if TYPE_CHECKING:
    from gary.protocol.replies.placement import AddressFacts, PlacementReply

_Hosts = Mapping[str, set[NodeId]]
"""The nodes that run each service."""


class AddressOutcome(StrEnum):
    """Worst first. ``CHANGES``: the services have no floating address, and clients use that of a lost host."""

    LOST = "lost"
    CHANGES = "changes"
    MOVES = "moves"


@dataclass(frozen=True, slots=True)
class AddressPrediction:
    """``address`` is empty if it is a host's own. ``to``: the node that would probably hold it."""

    application: str
    services: Sequence[str]
    outcome: AddressOutcome
    address: str = ""
    to: NodeId = ""
    reason: str = ""


def predict_addresses(
    applications: Sequence[PlacementReply],
    replicas: Sequence[Prediction],
    lost: Collection[NodeId],
    survivors: Collection[NodeId],
) -> list[AddressPrediction]:
    """Return a prediction for each address that a ``lost`` node has, worst first."""
    found = [each for facts in applications for each in _of_application(facts, replicas, lost, survivors)]
    return sorted(found, key=lambda each: (list(AddressOutcome).index(each.outcome), each.application))


def _of_application(
    facts: PlacementReply, replicas: Sequence[Prediction], lost: Collection[NodeId], survivors: Collection[NodeId]
) -> Iterator[AddressPrediction]:
    targets = {each.slot: each.to for each in replicas if each.application == facts["name"]}
    staying: dict[str, set[NodeId]] = {service["name"]: set() for service in facts["services"]}
    running = {name: set[NodeId]() for name in staying}
    for replica in facts["slots"]:
        if node := targets.get(slot := replica["slot"], replica["node"]):
            running[service_of(slot)].add(node)
            staying[service_of(slot)].update({node} & {replica["node"]})
    published = facts["host_addresses"].items()
    if names := [name for name, nodes in published if running[name] and any(node in lost for node in nodes)]:
        yield AddressPrediction(facts["name"], names, AddressOutcome.CHANGES)
    members = {*facts["members"], *(node for nodes in running.values() for node in nodes)}
    for row in (row for row in facts["addresses"] if row["node"] in lost):
        objections = {node: why for why, nodes in row["unsuitable"].items() for node in nodes if node in survivors}
        able = rendezvous(row["address"], [node for node in survivors if node in members and node not in objections])
        # As in ``address_holders``, the services count before faults. Among equals, a node that does not wait for a new
        # replica takes the address first.
        ranks = {n: (-_served(row, running, n), fault_on(n, row).grade, -_served(row, staying, n)) for n in able}
        to = min(able, key=ranks.__getitem__, default="")
        if to and _served(row, running, to):
            fault = fault_on(to, row).reason
            yield AddressPrediction(facts["name"], row["services"], AddressOutcome.MOVES, row["address"], to, fault)
            continue
        reason = "none of its services would run"
        if objections and (len(objections) == len(survivors) or any(running[name] for name in row["services"])):
            reason = f"no other host can hold it ({'; '.join(sorted(set(objections.values())))})"
        yield AddressPrediction(facts["name"], row["services"], AddressOutcome.LOST, row["address"], reason=reason)


def _served(address: AddressFacts, hosts: _Hosts, node: NodeId) -> int:
    """Return how many of the address's services a client would reach through ``node``."""
    return sum(node in hosts[name] if name in address["local"] else bool(hosts[name]) for name in address["services"])
