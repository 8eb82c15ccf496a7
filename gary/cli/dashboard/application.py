"""The page of one application."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from gary.cli.backups.backup_output import age, status_lines
from gary.cli.connection.client import Client
from gary.cli.dashboard.elements import (
    Command,
    Node,
    actions,
    badge,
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
from gary.cli.dashboard.spans import spans_by_slot
from gary.cli.dashboard.timeline import timeline
from gary.cli.drills.drill_output import drill_lines
from gary.cli.networks.addresses_output import port_list
from gary.cli.output.cells import cell, local_time
from gary.cli.replication.replication_output import promotion_advice
from gary.cli.status.events_output import event_line
from gary.cli.status.problems_output import causes_with_fixes, other_problem_lines
from gary.cli.status.protection import loss_lines
from gary.cli.status.replica_table import displayed_slots, problem_lines
from gary.core.commands.node_names import counted
from gary.model.errors import CommandError, ErrorCode
from gary.model.problem_codes import ProblemCode
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.actions import ActionRow
    from gary.protocol.replies.containers import LogLine
    from gary.protocol.replies.deploy import GenerationRow
    from gary.protocol.replies.replication import CopyRow, GroupRow
    from gary.protocol.replies.status import AddressRow, ScheduleRow, ServiceRow, SlotRow, StatusReply

REPLICAS_MAX: Final = 100
LOG_LINES_MAX: Final = 200
LOG_REPLICAS_MAX: Final = 20
"""The logs are read again for each refresh, so those of more replicas are shown one replica at a time."""
EVENTS_SHOWN: Final = 30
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


def application_page(data: PageData, app: str, source: str) -> list[Node]:
    """``source``: the service or slot whose logs to show, or empty for all."""
    status = data.call(ops.STATUS, app=app, brief=True)
    if status is None:
        return [data.placeholder("status", app, True)]
    service = source.partition("/")[0] or None
    reply = data.call(ops.ACTIONS, app=app, service=service)
    offered = reply["actions"] if reply else []
    commands = _actions(offered, _OTHER_ACTIONS) if reply else data.placeholder("actions", app, service)
    problems = lines([*causes_with_fixes(status), *problem_lines(status), *other_problem_lines(status)])
    events = data.fetch(
        ("events", app), lambda agent: [each for each in agent.stream(ops.EVENTS, app=app) if "at" in each]
    )
    return [
        tag(
            "p",
            verdict_badge(status),
            f" generation {status['generation']}, stored on {counted(status['resilience']['have'], 'host')}",
        ),
        problems and section("Problems", problems),
        _addresses(status),
        _services(app, status),
        section(
            "Timeline",
            *(
                [data.placeholder("events", app)]
                if events is None
                else timeline(spans_by_slot(events, status["slots"]), data.time_of("status", app, True))
            ),
        ),
        _replicas(app, status),
        _copies(app, status),
        _losses(data, app) if status.get("replication") else None,
        _backups(status, offered),
        _drills(status, offered),
        _schedules(status),
        _endpoints(data, app, status),
        _history(data, app, offered),
        _logs(data, app, source, status),
        section("Events", _console("Events", [tag("div", event_line(each)) for each in events[-EVENTS_SHOWN:]]))
        if events
        else None,
        commands and section("Commands", commands),
    ]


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


def _replicas(app: str, status: StatusReply) -> Node:
    def row(slot: SlotRow) -> list[Node]:
        logs = link("Logs", "app", app, slot["slot"], data_scroll="Logs", aria_label=f"Logs of {slot['slot']}")
        state = badge(_shortfall(status), "unassigned") if slot["state"] == "unassigned" else badge(slot["state"])
        generation, reason = str(slot["generation"] or ""), cell(slot["reason"])
        return [slot["slot"], state, slot["node_name"], generation, str(slot["restarts"]), reason, logs]

    slots = sorted(displayed_slots(status), key=lambda slot: slot["state"] in ("healthy", "completed"))
    hidden = max(0, len(slots) - REPLICAS_MAX) + sum(status["unlisted"].values())
    headings = ("Replica", "State", "Host", "Generation", "Restarts", "Reason", "Logs")
    more = note(f"{hidden} more: ", Command(shell_command("gary status {} --json", app))) if hidden else None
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
        action = tag("span.whole", f"{each['action'] or 'change'} on {each['host']}")
        return [str(each["generation"]), local_time(each["at"]), action, badge(each["outcome"]), changes, rollback]

    if (answer := data.call(ops.HISTORY, app=app)) is None:
        return section("History", data.placeholder("history", app))
    headings = ("Generation", "When", "What", "Outcome", "Changes", "Go back")
    return section("History", table("History", headings, map(row, answer["generations"])))


def _logs(data: PageData, app: str, source: str, status: StatusReply) -> Node:
    slots = [row["slot"] for row in status["slots"] if row["node"] and source in ("", row["service"], row["slot"])]
    shown = source if len(slots) <= LOG_REPLICAS_MAX else slots[0]
    service, _, index = shown.partition("/")

    def read(agent: Client) -> list[LogLine]:
        arguments = {"app": app, "service": service or None, "index": index or None, "tail": LOG_LINES_MAX // 4}
        try:
            items = [item for item in agent.stream(ops.LOGS, **arguments, timestamps=True) if "line" in item]
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:  # No replica is running.
                raise
            return []
        return newest_lines(items)

    items = data.fetch(("logs", app, shown), read)
    names = ["", *(each["name"] for each in status["services"]), *([source] if "/" in source else ())]
    choices = (
        link(name or "all", "app", app, name, aria_current=str(name == source).lower(), data_scroll="Logs")
        for name in names
    )
    rows = [tag("div", tag("b", item["slot"]), " ", tag("samp", item["line"])) for item in items or ()]
    return section(
        "Logs",
        tag("nav.choices", *choices, aria_label="Source of the logs"),
        note(f"Only {shown} is shown, of {len(slots)} replicas.") if shown != source else None,
        data.placeholder("logs", app, shown) if items is None else _console("Logs", rows or ["No output."]),
    )


def newest_lines(items: Iterable[LogLine]) -> list[LogLine]:
    """Return an equal share of the newest lines of each output, so that no replica or clock pushes out another's.

    Lines without a time are aligned at their ends.
    """
    outputs: dict[tuple[str, str, str], list[LogLine]] = {}
    for item in items:
        outputs.setdefault((item["slot"], item["node_name"], item["stream"]), []).append(item)
    share = max(1, LOG_LINES_MAX // max(1, len(outputs)))
    kept = [(-later, item) for own in outputs.values() for later, item in enumerate(reversed(own[-share:]))]
    kept.sort(key=lambda each: (each[1].get("timestamp", ""), each[0], each[1]["slot"], each[1]["stream"]))
    return [item for _, item in kept]


def _console(label: str, rows: Sequence[Node]) -> Node:
    return tag("div.console", *rows, tabindex=0, role="region", aria_label=label)
