"""The overview: applications and hosts, each with its problems first."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.cli.application_names import is_application
from gary.cli.dashboard.elements import (
    Command,
    Node,
    actions,
    badge,
    fixes,
    lines,
    link,
    meter,
    note,
    section,
    table,
    tag,
    verdict_badge,
)
from gary.cli.dashboard.page_data import PageData
from gary.cli.output.sizes import format_size
from gary.cli.status.problems_output import first_causes, lost_hosts, other_lines
from gary.cli.status.protection import worst_outcomes
from gary.cli.status.ps_output import backup_age, client_addresses
from gary.cli.status.verdict_output import has_caveat, verdict_word
from gary.cli.status.what_if_facts import unlisted_lines
from gary.core.commands.node_names import counted, listed
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostStats
    from gary.protocol.replies.nodes import NodeRow
    from gary.protocol.replies.status import SummaryReply

_COLUMNS = ("Application", "State", "Healthy", "Address", "If a host dies", "Last backup", "Attention", "Stored on")
_FIXES_SHOWN = 3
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
    outcomes = data.predict(("outcomes",), lambda agent: worst_outcomes(agent.call, agent.call(ops.PS))) or {}
    rows = [_lost_row(id, names) for id, names in lost.items()]
    rows += [_row(row, outcomes.get(row["name"])) for row in applications]
    empty = note("Nothing is deployed. In a directory with a Compose file, run ", Command("gary deploy"))
    commands = _commands(data)
    host_rows: list[list[Node]] = [[name, badge("down"), *[None] * (len(headings) - 2)] for name in data.unseen_names]
    host_rows += (_host_row(data, node, loads.get(node["node"])) for node in hosts)
    return [
        _totals(applications, len(listing["unanswered"]), hosts, len(data.unseen_names)),
        section(
            "Applications",
            table("Applications", _COLUMNS, rows) if rows else None,
            None if rows or unlisted else empty,
            *map(note, unlisted),
        ),
        section("Hosts", table("Hosts", headings, host_rows)),
        commands and section("Commands", commands),
    ]


def _commands(data: PageData) -> Node:
    rows = [("Add or replace a host", "gary setup root@HOST")] * data.has_context
    return actions(
        rows + [("Check a host", "gary doctor"), ("Follow events", "gary events -f")] * data.may_manage_hosts
    )


def _totals(applications: list[SummaryReply], unreachable: int, hosts: list[NodeRow], unseen: int) -> Node:
    """``unreachable``: the number of applications of which nothing is known. ``unseen``: that of such hosts."""

    def tile(good: int, total: int, things: str, quality: str, others: Iterable[tuple[str, int, str]]) -> Node:
        """``others``: the state, the count and the words for each reason why not all is fine."""
        badges = [badge(state, f"{count} {words}") for state, count, words in others if count]
        fine = badge("whole", f"all {quality}") if total and not badges else None
        return tag(
            "div", tag("strong", f"{good} of {total}"), tag("span", f"{things} {quality}"), tag("p", *badges, fine)
        )

    verdicts = Counter(map(_group, applications)) + Counter(unreachable=unreachable)
    fine = verdicts.pop("whole", 0)
    missing = Counter[bool]()
    for row in applications:
        missing[row["state"] == "degraded"] += row["wanted"] - row["healthy"] - row["exited"]
    wanted = sum(row["wanted"] for row in applications)
    unknown = ("unreachable", unreachable, "application unknown" if unreachable == 1 else "applications unknown")
    replicas = [("degraded", missing[True], "unhealthy"), ("converging", missing[False], "starting"), unknown]
    alive = [node for node in hosts if node["status"] == "alive"]
    down, faulty = len(hosts) + unseen - len(alive), sum(bool(node["problems"]) for node in alive)
    return tag(
        "div.totals",
        tile(fine, fine + verdicts.total(), "applications", "fine", ((word, n, word) for word, n in verdicts.items())),
        tile(wanted - missing.total(), wanted, "replicas", "healthy", replicas),
        tile(
            len(alive) - faulty,
            len(alive) + down,
            "hosts",
            "working",
            [("down", down, "down"), ("down", faulty, "faulty")],
        ),
    )


def _group(row: SummaryReply) -> str:
    return "with problems" if has_caveat(row) else verdict_word(row)


def _attention(row: SummaryReply) -> list[str]:
    return [*first_causes(row), *other_lines(row)]


def _application_rank(row: SummaryReply) -> tuple[bool, bool, bool]:
    return row["state"] != "degraded", not has_caveat(row), row["state"] == "whole"


def _row(row: SummaryReply, outcome: str | None) -> list[Node]:
    stopped = (
        [f"{counted(row['stopped'], 'service')} stopped"] if row["stopped"] and verdict_word(row) != "stopped" else []
    )
    healthy = f"{row['healthy']} of {row['wanted']}"
    texts = lines((*_attention(row), *stopped))
    attention = texts and tag("div", texts, fixes([*row["problems"], *row["other_problems"]][:_FIXES_SHOWN]))
    name = link(row["name"], "app", row["name"])
    protection = outcome, backup_age(row)
    return [name, verdict_badge(row), healthy, _address(row), *protection, attention, listed(row["members"], 3)]


def _address(row: SummaryReply) -> Node:
    if not (addresses := client_addresses(row)):
        return None
    first = tag("a", addresses[0], href=addresses[0], rel="noreferrer") if row["domains"] else addresses[0]
    return tag("span", first, f" and {len(addresses) - 1} more" if addresses[1:] else None)


def _lost_row(id: str, hosts: list[str]) -> list[Node]:
    attention = "It is stored only on hosts that are down."
    return [f"deployment {id[:8]}", badge("unreachable"), None, None, None, None, attention, listed(hosts, 3)]


def _host_row(data: PageData, node: NodeRow, load: HostStats | None) -> list[Node]:
    name, is_live = node["name"], node["status"] in _LIVE
    state = badge("drained" if is_live and node["drained"] else node["status"])
    if problems := node["problems"]:
        state = tag(
            "span",
            badge("degraded", "faulty"),
            tag("small", "; ".join(row["cause"] for row in problems)),
            fixes(problems),
        )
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
    fix: Node = None
    if is_live and node["drained"] and data.may_manage_hosts:
        fix = Command(shell_command("gary undrain {}", name))
    elif not is_live and data.has_context:
        fix = tag("small", "Once it is reinstalled: ", Command(shell_command("gary setup root@{}", name)))
    containers = str(node["containers"]) if is_live else None
    zone = node["labels"].get("zone")
    return [name, tag("span", state, fix), zone, cpu, memory, disk, containers, what_if]
