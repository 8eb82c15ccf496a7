"""Collect the cluster's facts, and describe losses as JSON. ``gary what-if`` and the dashboard both show that."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from gary.cli.application_names import is_application
from gary.cli.connection.client import parallel_map
from gary.cli.status.host_loss_output import address_change
from gary.cli.status.problems_output import lost_lines, silent_ids
from gary.core.client.what_if.addresses import AddressOutcome, AddressPrediction, predict_addresses
from gary.core.client.what_if.prediction import Outcome, Prediction, Remedy, live_nodes, predict, zones
from gary.core.client.what_if.protection import lowered_protection
from gary.core.commands.node_names import counted, find_node, listed
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.promotion_hints import promotion_hint
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.cli.status.loss_types import (
        AddressLoss,
        DetailedLoss,
        Loss,
        NamedLoss,
        Protection,
        RemedyRow,
        ReplicaLoss,
    )
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow
    from gary.protocol.replies.placement import PlacementReply
    from gary.protocol.replies.status import PsReply

R = TypeVar("R")

_ONLY_DISK_COUNTS: Final = (
    "Only writes to disk count: what a program has only in memory is lost too, however old it is."
)
HEADINGS: Final[dict[str, str]] = {
    Outcome.STAYS_DOWN: "stays down",
    Outcome.DOES_NOT_FIT: "does not fit",
    Outcome.FAILS_OVER: "fails over",
    Outcome.MOVES: "moves",
    Outcome.ENDS: "ends",
}


class Call(Protocol):
    """Runs an API operation, like ``Client.call``."""

    def __call__(self, operation: ops.Operation[R], **arguments: object) -> R: ...


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """``left_out``: a sentence for each reason why applications are missing from the predictions."""

    nodes: Sequence[NodeRow | ExpelledNode]
    applications: Sequence[PlacementReply]
    left_out: Sequence[str]

    @property
    def names(self) -> dict[NodeId, str]:
        return {node["node"]: node["name"] for node in live_nodes(self.nodes)}

    def lost_nodes(self, hosts: Sequence[str], zone_names: Sequence[str]) -> set[NodeId]:
        """Return the live nodes that these names mean. Raises ``CommandError``."""
        known = zones(self.nodes)
        for zone in (zone for zone in zone_names if zone not in known):
            hint = f"the zones are {listed([*known])}" if known else "no live node has the label 'zone'"
            raise CommandError(ErrorCode.NOT_FOUND, f"no such zone {zone!r}", hint)
        every = {node["node"]: node["name"] for node in self.nodes}
        for host in (host for host in hosts if host in every.values() and host not in self.names.values()):
            raise CommandError(ErrorCode.CONFLICT, f"{host} is already down", "'gary ps' shows the effects")
        return {
            *(find_node(host, self.names) for host in hosts),
            *(node for zone in zone_names for node in known[zone]),
        }

    def loss(self, lost: Collection[NodeId]) -> Loss:
        """Describe the loss of the given nodes, with a row for each affected replica and address."""
        names, predictions = self.names, predict(self.nodes, self.applications, lost)
        counts = Counter(each.outcome for each in predictions)
        failing_over = (each.lost_writes_s for each in predictions if each.outcome is Outcome.FAILS_OVER)
        addresses = predict_addresses(self.applications, predictions, lost, names.keys() - lost)
        return {
            "nodes": sorted(names[node] for node in lost),
            "counts": {outcome.value: counts[outcome] for outcome in Outcome},
            "lost_writes_s": max((age for age in failing_over if age is not None), default=None),
            "replicas": [_row(each, names) for each in predictions],
            "addresses": [_address_row(each, names) for each in addresses],
        }

    def protection_without(self, gone: Collection[NodeId]) -> Protection:
        """Describe the services that would no longer survive a further loss."""
        risks = lowered_protection(self.nodes, self.applications, gone)
        return {
            "nodes": sorted(name for node, name in self.names.items() if node in gone),
            "lowered_protection": [
                {"application": risk.application, "service": risk.service, "kind": risk.kind, "reason": reason}
                for risk, reason in risks.items()
            ],
        }

    def detailed_loss(self, lost: Collection[NodeId]) -> DetailedLoss:
        return {**self.loss(lost), **self.protection_without(lost)}

    def each_loss(self) -> list[NamedLoss]:
        """Describe the loss of each zone and of each host, the worst first."""
        cases = [("zone", zone, nodes) for zone, nodes in zones(self.nodes).items()]
        cases += [("node", name, [node]) for node, name in self.names.items()]
        losses: list[NamedLoss] = [{"kind": kind, "name": name, **self.loss(nodes)} for kind, name, nodes in cases]
        return sorted(losses, key=lambda loss: [-loss["counts"][outcome] for outcome in HEADINGS])


def cluster_facts(call: Call, listing: PsReply | None = None) -> ClusterFacts:
    """``listing``: the answer to ``ps``, if the caller has it."""

    def facts_of(name: str) -> PlacementReply | str:
        try:
            return call(ops.PLACEMENT, app=name)
        except CommandError as error:
            why = "it was removed" if error.code is ErrorCode.NOT_FOUND else error.message
            return f"{name} is left out: {why}"

    listing = listing or call(ops.PS)
    found = parallel_map(facts_of, [row["name"] for row in listing["deployments"] if is_application(row)])
    left_out = [*(each for each in found if isinstance(each, str)), *lost_lines(listing), *unlisted_lines(listing)]
    return ClusterFacts(call(ops.NODES)["nodes"], [each for each in found if not isinstance(each, str)], left_out)


def unlisted_lines(listing: PsReply) -> list[str]:
    """Return a sentence for each kind of deployment that the answer to ``ps`` omits, except lost ones."""
    causes = {"your key has no access": listing.get("withheld"), "no response from the nodes": silent_ids(listing)}
    return [f"{counted(len(ids), 'deployment')} left out: {cause}" for cause, ids in causes.items() if ids]


def _row(prediction: Prediction, names: dict[NodeId, str]) -> ReplicaLoss:
    return {
        "application": prediction.application,
        "slot": prediction.slot,
        "outcome": prediction.outcome.value,
        "to": names.get(prediction.to),
        "lost_writes_s": prediction.lost_writes_s,
        "data_from": names.get(prediction.data_from),
        "is_contested": prediction.is_contested,
        "reason": prediction.reason,
        "remedy": _remedy(prediction),
    }


def _address_row(prediction: AddressPrediction, names: dict[NodeId, str]) -> AddressLoss:
    return {
        "application": prediction.application,
        "address": prediction.address or None,
        "services": list(prediction.services),
        "outcome": prediction.outcome.value,
        "to": names.get(prediction.to),
        "reason": prediction.reason,
    }


def _remedy(prediction: Prediction) -> RemedyRow | None:
    app, slot = prediction.application, prediction.slot
    match prediction.remedy:
        case Remedy.PROMOTE | Remedy.PROMOTE_FORCED | Remedy.PROMOTE_PARTIAL:
            hint = promotion_hint(f"{app}/{slot}", needs_force=prediction.remedy is not Remedy.PROMOTE)
            effect = "starts it from the newest data that is left"
            if prediction.remedy is Remedy.PROMOTE_PARTIAL:
                effect = "starts it elsewhere, where the volume that is not copied may be EMPTY"
            return {"command": hint.command, "effect": "; ".join(filter(None, (effect, hint.precaution)))}
        case Remedy.RELEASE:
            return {"command": shell_command("gary release {}/{}", app, slot), "effect": "starts it EMPTY elsewhere"}
        case Remedy.DEPLOY:
            return {"command": "gary deploy", "effect": "starts it from its Compose file, without its data"}
    return None


def detail(row: ReplicaLoss) -> str:
    """Describe a replica's row in words, without its outcome and remedy."""
    parts = [f"probably to {row['to']}" if row["to"] else "", row["reason"]]
    if (age_s := row["lost_writes_s"]) is not None:
        parts.append(f"loses about {age_s} s of writes to disk" if row["to"] else f"its newest copy is {age_s} s old")
    return "; ".join(filter(None, parts))


def protection_lines(loss: Protection) -> list[str]:
    """Return a line for each reason why services have less protection after ``loss``."""
    services: dict[tuple[str, str], list[str]] = {}
    for row in loss["lowered_protection"]:
        services.setdefault((row["kind"], row["reason"]), []).append(f"{row['application']}/{row['service']}")
    return [
        f"without {listed(loss['nodes'])}, the loss of a {kind} can stop {listed(names)}: {reason}"
        for (kind, reason), names in services.items()
    ]


def capacity_notes(losses: Sequence[NamedLoss]) -> list[str]:
    """Return the note that must accompany the counts of ``losses``, if they depend on which replica comes first."""
    names = [loss_name(loss) for loss in losses if any(row["is_contested"] for row in loss["replicas"])]
    return [f"Replicas compete for the last places, so fewer may fit, for: {listed(names)}."] if names else []


def memory_notes(losses: Sequence[Loss]) -> list[str]:
    """Return the note that must accompany the age of a copy, if ``losses`` state one."""
    has_age = any(row["lost_writes_s"] is not None for loss in losses for row in loss["replicas"])
    return [_ONLY_DISK_COUNTS] if has_age else []


def address_line(row: AddressLoss) -> str:
    """Describe what one loss does to an address."""
    app = row["application"]
    if row["outcome"] == AddressOutcome.CHANGES:
        return address_change([f"{app}/{service}" for service in row["services"]])
    if row["outcome"] == AddressOutcome.LOST:
        return f"{app}: {row['address']} is lost: {row['reason']}"
    return f"{app}: {row['address']} moves, probably to {row['to']}"


def address_risks(losses: Sequence[NamedLoss]) -> list[str]:
    """Return a line for each floating address that some loss ends, and for each application that needs one."""
    fatal: dict[str, list[str]] = {}
    changing: dict[str, set[str]] = {}
    for loss in sorted(losses, key=lambda loss: loss["kind"] == "zone"):
        for row in loss["addresses"]:
            if row["outcome"] == AddressOutcome.LOST:
                fatal.setdefault(f"{row['application']}: {row['address']} is lost", []).append(loss_name(loss))
            elif row["outcome"] == AddressOutcome.CHANGES:
                changing.setdefault(row["application"], set()).update(row["services"])
    return [
        *(f"{what} with {' or '.join(names)}" for what, names in sorted(fatal.items())),
        *(address_change([f"{app}/{name}" for name in sorted(names)]) for app, names in sorted(changing.items())),
    ]


def loss_name(loss: NamedLoss) -> str:
    return f"zone {loss['name']}" if loss["kind"] == "zone" else loss["name"]
