"""The page of one application."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from gary.cli.backups.backup_output import age, status_lines
from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import (
    Command,
    Element,
    Node,
    actions,
    badge,
    console,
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
from gary.cli.dashboard.logs import logs_section
from gary.cli.dashboard.page_data import PageData
from gary.cli.dashboard.timeline import PERIODS_S, Axis, sentences, timeline
from gary.cli.dashboard.usage import POINTS, usage_charts
from gary.cli.deploy.history_output import author_lines, release_lines
from gary.cli.drills.drill_output import drill_lines
from gary.cli.networks.addresses_output import port_list
from gary.cli.output.cells import cell, local_time
from gary.cli.replication.replication_output import promotion_advice
from gary.cli.status.events_output import event_line
from gary.cli.status.problems_output import causes_with_fixes, other_problem_lines
from gary.cli.status.protection import loss_lines
from gary.cli.status.replica_table import displayed_slots, problem_lines
from gary.core.commands.node_names import counted
from gary.model.problem_codes import ProblemCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.actions import ActionRow
    from gary.protocol.replies.deploy import GenerationRow
    from gary.protocol.replies.events import TimelineReply
    from gary.protocol.replies.replication import CopyRow, GroupRow
    from gary.protocol.replies.status import AddressRow, ScheduleRow, ServiceRow, SlotRow, StatusReply
    from gary.protocol.replies.usage import PastUsageReply

REPLICAS_MAX: Final = 100
EVENTS_SHOWN: Final = 100
JOURNAL_PAUSE_S: Final = 1.0
USAGE_PAUSE_S: Final = 20.0
_BACKUP_ACTIONS: Final = {"backup": "Back up now", "backups": "List"}
_DRILL_ACTIONS: Final = {"drill": "From a copy", "drill_backup": "From a backup"}
_OTHER_ACTIONS: Final = {
    "logs": "Follow the logs",
    "shell": "Open a shell",
    "scale": "Scale",
    "start": "Start",
    "restart": "Restart",
    "stop": "Stop",
    "rebalance": "Spread the replicas",
    "rollback": "Roll back",
}
_BACKUP_STATES: Final[Mapping[str, str]] = {ProblemCode.BACKUP_FAILED: "failed", ProblemCode.BACKUP_OVERDUE: "overdue"}


@dataclass(frozen=True, slots=True)
class _View:
    """What the user has chosen on the page."""

    app: str
    source: str
    period: str

    def link(self, text: str, section: str, **attributes: object) -> Element:
        """Return a link to this view, which scrolls to ``section``."""
        path = "app", self.app, self.source, f"last={self.period}"
        return link(text, *filter(None, path), data_scroll=section, **attributes)

    def choice(self, text: str, section: str, chosen: _View) -> Element:
        key = f"{self.source}/{self.period}" if section == "Logs" else self.period
        return self.link(text, section, aria_current=str(self == chosen).lower(), data_key=key)


def application_page(data: PageData, app: str, source: str, period: str = "hour") -> list[Node]:
    """``source``: the service or slot whose logs to show, or empty for all. ``period``: that of the timeline."""
    view = _View(app, source, period)
    status = data.call(ops.STATUS, app=app, brief=True)
    if status is None:
        return [data.placeholder("status", app, True)]
    service = source.partition("/")[0] or None
    reply = data.call(ops.ACTIONS, app=app, service=service)
    offered = reply["actions"] if reply else []
    commands = _actions(offered, _OTHER_ACTIONS) if reply else data.placeholder("actions", app, service)
    problems = lines([*causes_with_fixes(status), *problem_lines(status), *other_problem_lines(status)])
    events = data.fetch(
        ("events", app),
        lambda agent: [each for each in agent.stream(ops.EVENTS, app=app, tail=EVENTS_SHOWN) if "at" in each],
        JOURNAL_PAUSE_S,
    )
    return [
        tag(
            "p",
            verdict_badge(status),
            f" generation {status['generation']}, stored on {counted(status['resilience']['have'], 'host')}",
        ),
        problems and section("Problems", problems, fixes([*status["problems"], *status["other_problems"]])),
        _addresses(status),
        _services(app, status),
        _timeline(data, view),
        _replicas(view, status),
        _copies(app, status),
        _losses(data, app) if status.get("replication") else None,
        _backups(status, offered),
        _drills(status, offered),
        _schedules(status),
        _endpoints(data, app, status),
        _history(data, app, offered),
        logs_section(data, source, status, lambda name: replace(view, source=name).choice(name or "all", "Logs", view)),
        section("Events", console("Events", [tag("div", event_line(each)) for each in events])) if events else None,
        commands and section("Commands", commands),
    ]


def _timeline(data: PageData, view: _View) -> Node:
    app, period_s = view.app, PERIODS_S[view.period]

    def read(agent: Client) -> TimelineReply:
        return agent.call(ops.TIMELINE, app=app)

    if (reply := data.fetch(("timeline", app), read, JOURNAL_PAUSE_S)) is None:
        return section("Timeline", data.placeholder("timeline", app))

    def choice(period: str) -> Node:
        count = sum(each["state"] == "down" for each in filter(Axis.of(reply, period).reaches, reply["outages"]))
        text = f"last {period}" + (f" ({counted(count, 'outage')})" if count else "")
        return replace(view, period=period).choice(text, "Timeline", view)

    def read_usage(agent: Client) -> PastUsageReply:
        return agent.call(ops.PAST_USAGE, app=app, since=time.time() + ahead_s - period_s, points=POINTS)

    ahead_s = reply["now"] - data.time_of("timeline", app)  # Of the agent's clock.
    axis, usage = Axis.of(reply, view.period), data.fetch(("usage", app, period_s), read_usage, USAGE_PAUSE_S)
    return section(
        "Timeline",
        tag("nav.choices", *map(choice, PERIODS_S), aria_label="Period of the timeline"),
        *timeline(reply, axis),
        tag("div.outages", *sentences(reply, axis)),
        *(usage_charts(usage, axis) if usage else [data.placeholder("usage", app, period_s)]),
    )


def _actions(offered: Iterable[ActionRow], labels: Mapping[str, str]) -> Node:
    return actions((labels[row["action"]], row["command"]) for row in offered if row["action"] in labels)


def _losses(data: PageData, app: str) -> Node:
    found = lines(data.fetch(("losses", app), lambda agent: loss_lines(agent.call, app)) or ())
    return found and section("If a host or zone is lost", found)


def _shortfall(status: StatusReply) -> str:
    """Return the state in which to show a missing replica. It is no fault while a deploy is replacing it."""
    return "degraded" if status["state"] == "degraded" else "converging"


def _addresses(status: StatusReply) -> Node:
    def row(each: AddressRow) -> list[Node]:
        holder = badge("failing" if each["problem"] else "healthy", each["node_name"] or "none")
        return [each["address"], holder, ", ".join(each["services"]), port_list(each), each["claim"]]

    rows, headings = (
        [*map(row, status["addresses"])],
        ("Address", "Holder", "Services", "Ports", "Claimed with"),
    )
    return section("Addresses", table("Addresses", headings, rows)) if rows else None


def _services(app: str, status: StatusReply) -> Node:
    updates = {row["service"]: row for row in status["updates"]}
    jobs = {slot["service"]: slot["job"] for slot in status["slots"] if "job" in slot}

    def row(service: ServiceRow) -> list[Node]:
        name, wanted, update = service["name"], service["wanted"], updates.get(service["name"])
        healthy = f"{service['healthy']} of {wanted}"
        state = "stopped" if service["stopped"] else "healthy" if service["healthy"] >= wanted else _shortfall(status)
        progress = meter(service["updated"] / max(1, wanted), f"{service['updated']} of {wanted}")
        phase = update and tag("span", " ", badge(update["state"]), tag("small", cell(update["reason"])))
        labels = lines(f"{key}={value}" for key, value in service["labels"].items())
        image = service["image"] or service["runtime"]
        if service["is_claim"]:
            return [name, "claim command", None, image, labels]
        return [
            name,
            badge(jobs[name])
            if name in jobs and state == "healthy"
            else badge(state, "" if service["stopped"] else healthy),
            tag("span", progress, phase or None) if wanted else None,
            image,
            labels,
        ]

    headings = ("Service", "Healthy", "Up to date", "Image", "Labels")
    return section("Services", table(f"Services of {app}", headings, map(row, status["services"])))


def _replicas(view: _View, status: StatusReply) -> Node:
    def row(slot: SlotRow) -> list[Node]:
        logs = replace(view, source=slot["slot"]).link("Logs", "Logs", aria_label=f"Logs of {slot['slot']}")
        state = badge(_shortfall(status), "unassigned") if slot["state"] == "unassigned" else badge(slot["state"])
        generation, reason = str(slot["generation"] or ""), cell(slot["reason"])
        return [slot["slot"], state, slot["node_name"], generation, str(slot["restarts"]), reason, logs]

    slots = sorted(displayed_slots(status), key=lambda slot: slot["state"] in ("healthy", "completed"))
    hidden = max(0, len(slots) - REPLICAS_MAX) + sum(status["unlisted"].values())
    headings = ("Replica", "State", "Host", "Generation", "Restarts", "Reason", "Logs")
    more = note(f"{hidden} more: ", Command(shell_command("gary status {} --json", view.app))) if hidden else None
    return section("Replicas", table("Replicas", headings, map(row, slots[:REPLICAS_MAX])), more) if slots else None


def _copies(app: str, status: StatusReply) -> Node:
    def copy(each: CopyRow) -> Node:
        state = "late" if each["is_late"] else "behind" if each["is_behind"] else "current"
        state = state if each["is_reachable"] else "unreachable"
        state = "damaged" if each["is_damaged"] else state
        old = "no snapshot yet" if each["age_s"] is None else f"{each['age_s']} s old"
        return tag("span", badge(state), f" {each['node_name']}, {old}")

    def row(group: GroupRow) -> list[Node]:
        waiting = group["waiting"]
        hint = promotion_advice(app, group)
        advice: tuple[Node, ...] = (hint.advice, Command(hint.command)) if waiting and waiting["needs_operator"] else ()
        problems = lines(filter(None, (waiting["reason"] if waiting else "", *group["problems"], *advice)))
        return [group["name"], group["mode"], group["home"], lines(map(copy, group["copies"])), problems]

    groups = status.get("replication", ())
    replicated = {slot for group in groups for slot in group["slots"]}
    rows = [*map(row, groups)]
    homes = {each["slot"]: each["node_name"] for each in status["data"] if each["slot"] not in replicated}
    rows += ([slot, "not replicated", host, "none", None] for slot, host in homes.items())
    return section("Data", table("Data", ("Replica", "Mode", "Home", "Copies", "Attention"), rows)) if rows else None


def _backups(status: StatusReply, offered: Iterable[ActionRow]) -> Node:
    if not (backup := status.get("backup")):
        return None
    last, faults = backup["last"], filter(None, (_BACKUP_STATES.get(row["code"]) for row in status["other_problems"]))
    state = next(faults, "current" if last else "none yet")
    head = tag("p", badge(state), f" The last backup was made {age(last['age_s'])}." if last else None)
    return section("Backups", head, lines(status_lines(status)), _actions(offered, _BACKUP_ACTIONS))


def _drills(status: StatusReply, offered: Iterable[ActionRow]) -> Node:
    if status.get("drill_of"):
        return section("Drills", lines(drill_lines(status)))
    drills, commands = status.get("drills", ()), _actions(offered, _DRILL_ACTIONS)
    if not drills and not commands:
        return None
    state = "none yet" if not drills else "passed" if all(row["passed"] for row in drills) else "failed"
    return section("Drills", tag("p", badge(state)), lines(drill_lines(status)), commands)


def _schedules(status: StatusReply) -> Node:
    def row(job: ScheduleRow) -> list[Node]:
        last = next(
            (tag("span", badge(run["result"]), f" {local_time(run['scheduled_at'])}") for run in job["runs"]), None
        )
        return [job["service"], f"{job['schedule']} ({job['timezone']})", last, local_time(job["next_at"])]

    rows = [*map(row, status["schedules"])]
    return section("Schedules", table("Schedules", ("Job", "Schedule", "Last run", "Next run"), rows)) if rows else None


def _endpoints(data: PageData, app: str, status: StatusReply) -> Node:
    answer = data.call(ops.ENDPOINTS, app=app)
    rows: list[list[Node]] = [
        [
            each["service"],
            f"port {each['port']}/{each['protocol']}",
            "on its entry hosts" if each["entries"] else "on all its hosts",
        ]
        for each in status["ingress"]
    ]
    rows += (
        [each["slot"], f"{each['address']}:{each['port']}", f"to port {each['container_port']}/{each['protocol']}"]
        for each in (answer["endpoints"][:REPLICAS_MAX] if answer else ())
    )
    services = {service["name"] for service in status["services"]}
    rows += (
        [each["name"], ", ".join(each["addresses"]), f"in the private network {each['network']}"]
        for each in (answer["names"] if answer else ())
        if each["name"] in services
    )
    return section("Endpoints", table("Endpoints", ("Name", "Address", "Reach"), rows)) if rows else None


def _history(data: PageData, app: str, offered: Iterable[ActionRow]) -> Node:
    rollbacks = {each["generation"]: Command(each["command"]) for each in offered if "generation" in each}

    def row(each: GenerationRow) -> list[Node]:
        changes = lines(f"{change['service']}: {change['detail'] or change['action']}" for change in each["changes"])
        rollback = rollbacks.get(each["generation"])
        action = tag("span.whole", each["action"] or "change")
        what = lines([action, *(tag("samp", line) for line in release_lines(each))])
        by = lines(tag("span.whole", line) for line in author_lines(each))
        return [str(each["generation"]), local_time(each["at"]), what, by, badge(each["outcome"]), changes, rollback]

    if (answer := data.call(ops.HISTORY, app=app)) is None:
        return section("History", data.placeholder("history", app))
    headings = ("Generation", "When", "What", "By", "Outcome", "Changes", "Go back")
    return section("History", table("History", headings, map(row, answer["generations"])))
