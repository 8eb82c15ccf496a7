"""The pages that show what the loss of a host or a zone would do."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import Command, Node, actions, badge, lines, link, note, section, table, tag
from gary.cli.dashboard.page_data import PageData
from gary.cli.status.what_if_facts import (
    HEADINGS,
    address_line,
    address_risks,
    capacity_notes,
    cluster_facts,
    detail,
    memory_notes,
    protection_lines,
)
from gary.core.client.what_if.prediction import Outcome
from gary.core.commands.node_names import listed
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.cli.status.loss_types import DetailedLoss, NamedLoss, ReplicaLoss


def _each_loss(agent: Client) -> tuple[list[NamedLoss], list[str]]:
    facts = cluster_facts(agent.call)
    return facts.each_loss(), [*facts.left_out]


def losses_page(data: PageData) -> list[Node]:
    if (found := data.predict(("what-if",), _each_loss)) is None:
        return [data.placeholder("what-if")]
    losses, left_out = found
    parts: list[Node] = [note("How many replicas each loss would affect, if it happened now. The worst come first.")]
    for kind, title in (("zone", "Zones"), ("node", "Hosts")):
        if rows := [_summary(loss) for loss in losses if loss["kind"] == kind]:
            headings = (title.removesuffix("s"), *map(str.capitalize, HEADINGS.values()), "Writes lost")
            parts.append(section(title, table(title, headings, rows)))
    parts += map(note, (*memory_notes(losses), *capacity_notes(losses)))
    if risks := lines(address_risks(losses)):
        parts.append(section("Addresses, if a host is lost", risks))
    return [*parts, *map(note, left_out), section("Commands", actions([("Print this", "gary what-if")]))]


def _summary(loss: NamedLoss) -> list[Node]:
    counts = (badge(text, str(count)) if (count := loss["counts"][each]) else None for each, text in HEADINGS.items())
    writes = None if loss["lost_writes_s"] is None else f"up to {loss['lost_writes_s']} s"
    return [link(loss["name"], "what-if", loss["kind"], loss["name"]), *counts, writes]


def loss_page(data: PageData, kind: str, name: str) -> list[Node]:
    def predict(agent: Client) -> tuple[DetailedLoss, list[str]]:
        facts = cluster_facts(agent.call)
        lost = facts.lost_nodes([name], []) if kind == "node" else facts.lost_nodes([], [name])
        return facts.detailed_loss(lost), [*facts.left_out]

    if (found := data.predict(("what-if", kind, name), predict)) is None:
        return [data.placeholder("what-if", kind, name)]
    loss, left_out = found
    rows = [_replica(row) for row in loss["replicas"]]
    addresses = lines(map(address_line, loss["addresses"]))
    later = lines(protection_lines(loss))
    commands = [("Print this", shell_command("gary what-if {}", [name] if kind == "node" else {"--zone": name}))]
    takers = [
        each["name"] for each in data.nodes if "address" in each and each["status"] == "alive" and not each["drained"]
    ]
    outcomes = {row["outcome"] for row in loss["replicas"]}
    if (
        kind == "node"
        and name in takers
        and takers[1:]
        and Outcome.DOES_NOT_FIT not in outcomes
        and data.may_manage_hosts
    ):
        commands.append(("Empty it for maintenance", shell_command("gary drain {}", name)))
        if outcomes & {Outcome.STAYS_DOWN, Outcome.FAILS_OVER}:
            commands.append(("Also move its data", shell_command("gary drain {} --move-data", name)))
    return [
        note(f"The zone has {listed(loss['nodes'])}.") if kind == "zone" else None,
        table("Replicas", ("Replica", "Outcome", "Detail", "If the loss is permanent"), rows)
        if rows
        else note("No replica depends on it."),
        *map(note, memory_notes([loss])),
        addresses and section("Addresses", addresses),
        later and section("Afterwards", later),
        *map(note, left_out),
        section("Commands", actions(commands)),
    ]


def _replica(row: ReplicaLoss) -> list[Node]:
    fix = row["remedy"]
    remedy = tag("span", Command(fix["command"]), tag("small", fix["effect"])) if fix else None
    replica = link(f"{row['application']}/{row['slot']}", "app", row["application"])
    return [replica, badge(HEADINGS[row["outcome"]]), detail(row), remedy]
