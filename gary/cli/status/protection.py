"""The predictions of ``gary what-if`` in the output of other commands. A missing one never makes them fail."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.cli.exit_codes import AgentUnreachable
from gary.cli.status.what_if_facts import (
    HEADINGS,
    Call,
    ClusterFacts,
    cluster_facts,
    detail,
    loss_name,
    protection_lines,
)
from gary.core.client.what_if.prediction import Outcome, Prediction, live_nodes, predict, zones
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError
from gary.model.identity import service_of
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.cli.status.loss_types import NamedLoss, ReplicaLoss
    from gary.protocol.replies.deploy import DeployReply, HostLossRow
    from gary.protocol.replies.nodes import AnchoredSlot, DrainReply
    from gary.protocol.replies.placement import PlacementReply
    from gary.protocol.replies.status import PsReply

CAPACITY_NOT_CHECKED = "not checked: the capacity that other applications need; see 'gary what-if'"
PREDICTED_NODES_MAX = 100
"""The time for all losses grows with the square of the nodes. In a larger cluster, it would delay ``gary ps``."""


def _own_losses(call: Call, app: str) -> list[NamedLoss]:
    """Return the losses of one application's hosts, and of each zone unless that is one host or all of them."""
    own = call(ops.PLACEMENT, app=app)
    facts = ClusterFacts(call(ops.NODES)["nodes"], [own], ())
    cases = [("node", name, [node]) for node, name in facts.names.items() if node in own["members"]]
    cases += [("zone", zone, nodes) for zone, nodes in zones(facts.nodes).items() if 1 < len(nodes) < len(facts.names)]
    return [{"kind": kind, "name": name, **facts.loss(nodes)} for kind, name, nodes in cases]


def loss_lines(call: Call, app: str) -> list[str]:
    """Return what each loss would do to an application, apart from the replicas that simply move or end."""
    try:
        losses = _own_losses(call, app)
    except (CommandError, AgentUnreachable) as error:
        return [f"not checked: {error.message}"]
    slots: dict[tuple[str, str], list[str]] = {}
    for loss in losses:
        for row in (row for row in loss["replicas"] if row["outcome"] != Outcome.ENDS):
            if row["outcome"] != Outcome.MOVES or row["reason"]:
                slots.setdefault((loss_name(loss), f"{HEADINGS[row['outcome']]}: {detail(row)}"), []).append(
                    row["slot"]
                )
    lines = [
        f"{lost}: {'each of ' * (len(names) > 1)}{listed(names)} {effect}" for (lost, effect), names in slots.items()
    ]
    if not any(row["to"] for loss in losses for row in loss["replicas"]):
        return lines
    return [*(lines or ["its replicas move to other nodes"]), CAPACITY_NOT_CHECKED]


def worst_outcomes(call: Call, listing: PsReply) -> dict[str, str]:
    """Return the worst effect of one node's loss on each application in the answer to ``ps``, as far as it is known."""
    try:
        if not 0 < len(live_nodes(call(ops.NODES)["nodes"])) <= PREDICTED_NODES_MAX:
            return {}
        facts = cluster_facts(call, listing)
    except CommandError:
        return {}
    found = [each for node in facts.names for each in predict(facts.nodes, facts.applications, [node])]
    best_first = sorted(
        found, key=lambda each: (list(Outcome).index(each.outcome), service_of(each.slot)), reverse=True
    )
    worst = {each.application: each for each in best_first if each.outcome is not Outcome.ENDS}
    services = {(each.application, each.outcome, service_of(each.slot)) for each in found}
    counts = Counter((app, outcome) for app, outcome, _ in services)
    return {app: _phrase(each, others=counts[app, each.outcome] - 1) for app, each in worst.items()}


def _phrase(worst: Prediction, others: int) -> str:
    more = f" (+{others})" if others else ""
    return "moves" if worst.outcome is Outcome.MOVES else f"{service_of(worst.slot)}{more} {HEADINGS[worst.outcome]}"


def with_present_outcomes(call: Call, answer: DeployReply) -> DeployReply:
    """Check a finished deploy's ``host_loss`` against the copies and voters. A row gets ``now`` if it is worse off."""
    planned = {row["service"] for row in answer.get("host_loss", ()) if row["outcome"] == "fails_over"}
    try:
        losses = _own_losses(call, answer["name"]) if planned else ()
    except (CommandError, AgentUnreachable) as error:
        worse = dict.fromkeys(planned, f"not checked: {error.message}")
    else:
        worse = {
            service_of(row["slot"]): _shortfall(loss["name"], row)
            for loss in losses
            for row in loss["replicas"]
            if loss["kind"] == "node" and row["outcome"] != Outcome.FAILS_OVER
        }
    checked: list[HostLossRow] = [
        {"service": row["service"], "outcome": row["outcome"], "now": worse.get(row["service"])}
        if row["service"] in planned
        else row
        for row in answer.get("host_loss", ())
    ]
    return {**answer, "host_loss": checked}


def _shortfall(lost: str, row: ReplicaLoss) -> str:
    if row["to"]:
        return row["reason"]
    return f"cannot fail over yet: if {lost} is lost, {row['reason']}; 'gary status' shows when it can"


def removal_warnings(call: Call, node: str | None) -> Sequence[str]:
    """Return which services have less protection without ``node``, or without the agent's own node."""
    try:
        return warnings_without(cluster_facts(call), node)
    except CommandError as error:
        return [f"cannot check which applications lose protection: {error.message}"]


def warnings_without(facts: ClusterFacts, node: str | None) -> Sequence[str]:
    try:
        gone = (
            facts.lost_nodes([node], ())
            if node
            else {each["node"] for each in facts.nodes if "address" in each and each["self"]}
        )
    except CommandError:
        return []  # The command itself refuses a node that is unknown or down.
    unchecked = (f"in the check for lost protection, {line}" for line in facts.left_out)
    return [*protection_lines(facts.protection_without(gone)), *unchecked]


def stuck_replicas(facts: ClusterFacts, drain: DrainReply) -> list[AnchoredSlot]:
    """Return the replicas of a drain's dry run that no other host can take."""
    leaving = {(row["application"], row["slot"]) for row in drain.get("leaving", ())}
    # A drain invites new members, which the loss of the only member cannot do.
    invited: list[PlacementReply] = [
        {**each, "members": [*facts.names]} if each["members"] == [drain["node"]] else each
        for each in facts.applications
    ]
    return [
        {"application": row["application"], "slot": row["slot"], "reason": row["reason"]}
        for row in replace(facts, applications=invited).loss([drain["node"]])["replicas"]
        if (row["application"], row["slot"]) in leaving
        if row["outcome"] in (Outcome.DOES_NOT_FIT, Outcome.STAYS_DOWN)
    ]
