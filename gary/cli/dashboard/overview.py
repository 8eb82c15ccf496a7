"""The overview: applications and hosts, each with its problems first."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.application_names import is_application
from gary.cli.dashboard.elements import Command, Node, actions, badge, link, meter, note, section, table, tag
from gary.cli.dashboard.page_data import PageData
from gary.cli.output.sizes import format_size
from gary.cli.status.problems_output import first_causes, lost_hosts, other_lines
from gary.cli.status.protection import worst_outcomes
from gary.cli.status.ps_output import backup_age, client_addresses
from gary.cli.status.what_if_facts import unlisted_lines
from gary.core.commands.node_names import counted, listed
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostStats
    from gary.protocol.replies.nodes import NodeRow
    from gary.protocol.replies.status import SummaryReply

_COLUMNS = ("Application", "State", "Healthy", "Address", "If a host dies", "Last backup", "Attention", "Stored on")
_LIVE = ("alive", "suspect")


def overview_page(data: PageData) -> list[Node]:
    listing, stats = data.call(ops.PS), data.call(ops.HOST_STATS)
    if listing is None:
        return [data.placeholder("ps")]
    applications = sorted(filter(is_application, listing["deployments"]), key=_application_rank)
    hosts = [node for node in data.nodes if "address" in node and node["status"] not in ("left", "expelled")]
    hosts.sort(key=lambda node: (node["status"] == "alive", not node["problems"], not node["drained"]))
    loads = {row["node"]: row for row in stats["hosts"]} if stats else {}
    headings = ("Host", "State", "Zone", "CPU", "Memory", "Disk", "Containers", "If it dies")
    lost, unlisted = lost_hosts(listing), unlisted_lines(listing)
    outcomes = data.fetch(("outcomes",), lambda agent: worst_outcomes(agent.call, agent.call(ops.PS))) or {}
    rows = [_lost_row(id, names) for id, names in lost.items()]
    rows += [_row(row, outcomes.get(row["name"])) for row in applications]
    empty = note("Nothing is deployed. In a directory with a Compose file, run ", Command("gary deploy"))
    return [
        _totals(applications, len(lost), hosts),
        section(
            "Applications",
            table("Applications", _COLUMNS, rows) if rows else None,
            None if rows or unlisted else empty,
            *map(note, unlisted),
        ),
        section("Hosts", table("Hosts", headings, (_host_row(node, loads.get(node["node"])) for node in hosts))),
        section(
            "Commands",
            actions(
                [
                    ("Add or replace a host", "gary setup root@HOST"),
                    ("Check a host", "gary doctor"),
                    ("Follow events", "gary events -f"),
                ]
            ),
        ),
    ]


def _totals(applications: list[SummaryReply], lost_count: int, hosts: list[NodeRow]) -> Node:
    def tile(good: int, total: int, what: str, others: str, trouble: str = "degraded") -> Node:
        state = badge("whole", "all fine") if good == total else badge(trouble, f"{total - good} {others}")
        return tag("div", tag("strong", f"{good} of {total}"), tag("span", what), state)

    trouble = "degraded" if lost_count or any(row["state"] == "degraded" for row in applications) else "converging"
    alive = sum(node["status"] == "alive" for node in hosts)
    faulty = sum(node["status"] == "alive" and bool(node["problems"]) for node in hosts)
    return tag(
        "div.totals",
        tile(
            sum(row["state"] == "whole" for row in applications),
            len(applications) + lost_count,
            "applications whole",
            "not whole",
            trouble,
        ),
        tile(
            sum(row["healthy"] + row["exited"] for row in applications),
            sum(row["wanted"] for row in applications),
            "replicas healthy",
            "unhealthy" if trouble == "degraded" else "starting",
            trouble,
        ),
        tile(alive - faulty, len(hosts), *(("hosts working", "faulty or down") if faulty else ("hosts alive", "down"))),
    )


def _attention(row: SummaryReply) -> list[str]:
    return [*first_causes(row), *other_lines(row)]


def _application_rank(row: SummaryReply) -> tuple[bool, bool, bool]:
    return row["state"] != "degraded", not _attention(row), row["state"] == "whole"


def _row(row: SummaryReply, outcome: str | None) -> list[Node]:
    stopped = [f"{counted(row['stopped'], 'service')} stopped"] if row["stopped"] else []
    healthy = f"{row['healthy']} of {row['wanted']}"
    attention = "; ".join((*_attention(row), *stopped))
    name = link(row["name"], "app", row["name"])
    protection = outcome, backup_age(row)
    return [name, badge(row["state"]), healthy, _address(row), *protection, attention, listed(row["members"], 3)]


def _address(row: SummaryReply) -> Node:
    if not (addresses := client_addresses(row)):
        return None
    first = tag("a", addresses[0], href=addresses[0], rel="noreferrer") if row["domains"] else addresses[0]
    return tag("span", first, f" and {len(addresses) - 1} more" if addresses[1:] else None)


def _lost_row(id: str, hosts: list[str]) -> list[Node]:
    attention = tag("span", "It is stored only on hosts that are down. ", Command("gary doctor"))
    return [f"deployment {id[:8]}", badge("down"), None, None, None, None, attention, listed(hosts, 3)]


def _host_row(node: NodeRow, load: HostStats | None) -> list[Node]:
    name, is_live = node["name"], node["status"] in _LIVE
    state = badge("drained" if is_live and node["drained"] else node["status"])
    if problems := node["problems"]:
        state = tag("span", badge("degraded", "faulty"), tag("small", "; ".join(row["cause"] for row in problems)))
    cpu: Node = None
    memory: Node = None
    if is_live and load and load["cpu_percent"] is not None:
        used, total = load["memory_bytes"] or 0, load["memory_total_bytes"] or 0
        cpu = meter(load["cpu_percent"] / 100, f"{load['cpu_percent']:.0f} % of {load['cpus']}")
        memory = meter(used / max(1, total), f"{format_size(used)} of {format_size(total)}")
    disk: Node = None
    if is_live and load and load["disk_total_bytes"]:
        used, total = load["disk_bytes"] or 0, load["disk_total_bytes"]
        disk = meter(used / total, f"{format_size(used)} of {format_size(total)}")
    what_if = link("What if?", "what-if", "node", name, aria_label=f"What if {name} dies?") if is_live else None
    undrain = Command(shell_command("gary undrain {}", name)) if is_live and node["drained"] else None
    replace = (
        None
        if is_live
        else tag("small", "Once it is reinstalled: ", Command(shell_command("gary setup root@{}", name)))
    )
    containers = str(node["containers"]) if is_live else None
    zone = node["labels"].get("zone")
    return [name, tag("span", state, undrain, replace), zone, cpu, memory, disk, containers, what_if]
