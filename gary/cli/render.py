"""Answers as a person reads them. Pure: each function makes of an answer what is to be printed.

An answer may come from an agent of another version. A field that is missing is then an empty cell, never an error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.text import Text

from gary.cli import failures, updates
from gary.cli.tables import TextTable
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.cli.client import Answer
    from gary.core.commands.doctor.findings import Finding

_GOOD, _UNDERWAY, _BAD, _QUIET = "green", "yellow", "red", "dim"
_STYLES = {
    "whole": _GOOD,
    "healthy": _GOOD,
    "completed": _GOOD,
    "alive": _GOOD,
    "open": _GOOD,
    "kept": _GOOD,
    "converging": _UNDERWAY,
    "starting": _UNDERWAY,
    "running": _UNDERWAY,
    "suspect": _UNDERWAY,
    "held": _UNDERWAY,
    "paused": _UNDERWAY,
    "degraded": _BAD,
    "failing": _BAD,
    "failed": _BAD,
    "unkept": _BAD,
    "dead": _BAD,
    "down": _BAD,
    "not kept": _BAD,
    "withdrawn": _QUIET,
    "left": _QUIET,
    "ended": _QUIET,
    "revoked": _QUIET,
    "expelled": _BAD,
    "unknown": _QUIET,
}
REASON_LENGTH_MAX = 36
"""A longer reason is not squeezed into a column, but said once below the table."""
_ALIKE_SHOWN = 3
_UNKEPT_SHOWN = 5
_SLOTS_SHOWN = 20
_ADDRESSES_SHOWN = 10
_ID_SHOWN = 12
_SIGNS = {"ok": ("✓", _GOOD), "warning": ("!", _UNDERWAY), "problem": ("✗", _BAD)}
"""How the verdicts of ``gary doctor`` are shown."""


def nodes(answer: Answer) -> RenderableType:
    table = TextTable(
        *("NAME", "STATUS", "ADDRESS", "CONTAINERS", "CPUS", "MEMORY", "RUNTIMES", "LABELS", "NODE"),
        prose=("LABELS",),
        spare=("NODE", "RUNTIMES", "LABELS", "CPUS", "MEMORY", "CONTAINERS"),
    )
    for node in _rows(answer, "nodes"):
        status = _state(node.get("status"))
        if node.get("status") == "alive" and node.get("accepting") is False:
            status.append(", not accepting", _QUIET)
        missed_by = len(list(_list(node.get("missed_by"))))
        if missed_by:
            status.append(f", missed by {missed_by}", _QUIET)
        table.add(
            _own(node),
            status,
            _cell(node.get("address")),
            _share(node.get("containers"), node.get("containers_max")),
            _cell(node.get("cpus")),
            size(node.get("memory_bytes")),
            ", ".join(_list(node.get("runtimes"))),
            ", ".join(f"{key}={value}" for key, value in sorted(_mapping(node.get("labels")).items())),
            _short(node.get("node")),
        )
    lines = _peculiarities(_rows(answer, "nodes"))
    return Group(table, "", *map(Text, lines)) if lines else table


def _peculiarities(nodes: Sequence[Answer]) -> list[str]:
    """What some nodes run and others do not; one line for all that are alike."""
    is_mixed = len({_cell(node["platform"]) for node in nodes if node.get("platform")}) > 1
    alike: dict[str, list[str]] = {}
    for node in nodes:
        directories = ", ".join(_list(node.get("bind_dirs")))
        declined = [
            f"{what} outside {directories}" if what == "bind-mounts" and directories else what
            for what in _list(node.get("declines"))
        ]
        said = [_cell(node["platform"])] if is_mixed and node.get("platform") else []
        said += [f"emulates {platform}" for platform in _list(node.get("emulates"))]
        said += ["has GPUs"] if node.get("gpus") else []
        said += [f"declines {', '.join(declined)}"] if declined else []
        if said:
            alike.setdefault("; ".join(said), []).append(_cell(node.get("name")))
    return [f"{', '.join(names)}: {said}" for said, names in alike.items()]


def upgrade(answer: Answer) -> RenderableType:
    table = TextTable("NAME", "STATUS", "GARY", "UPGRADED")
    for node in _rows(answer, "nodes"):
        upgraded = "yes" if node.get("is_upgraded") else "no"
        table.add(_own(node), _state(node.get("status")), _cell(node.get("version")) or "?", upgraded)
    return table


def upgrade_step(answer: Answer) -> str:
    """How far it is, and what comes next."""
    nodes = list(_rows(answer, "nodes"))
    older = [_cell(node.get("name")) for node in nodes if not node.get("is_upgraded")]
    if older:
        return f"{len(nodes) - len(older)} of {len(nodes)} nodes are upgraded; to be upgraded: {', '.join(older)}"
    if answer.get("has_ended"):
        return "the upgrade has ended"
    return (
        "all nodes are upgraded, and each can go back; 'gary upgrade --finish' ends that and lets them use what is new"
    )


def invitations(answer: Answer) -> RenderableType:
    table = TextTable("ID", "STATE", "USED", "UNTIL", "LET IN", prose=("LET IN",))
    for row in _rows(answer, "invitations"):
        admitted = list(_list(row.get("admitted")))
        table.add(
            _short(row.get("id")),
            _state(row.get("state")),
            f"{len(admitted)}/{_cell(row.get('uses'))}",
            _moment(row.get("expires_at")),
            ", ".join(admitted),
        )
    return table


def deployments(answer: Answer) -> RenderableType:
    table = TextTable(
        *("NAME", "STATE", "HEALTHY", "SERVICES", "MEMBERS"),
        prose=("SERVICES", "MEMBERS"),
        spare=("MEMBERS", "SERVICES"),
    )
    for row in _rows(answer, "deployments"):
        if row.get("network") or row.get("secret"):
            continue
        services = row.get("services")
        table.add(
            _cell(row.get("name")),
            _state(row.get("state")),
            _healthy(row.get("healthy"), row),
            ", ".join(_list(services)) if isinstance(services, list) else _cell(services),
            ", ".join(_list(row.get("members"))),
        )
    return table


def status(answer: Answer) -> RenderableType:
    resilience = _mapping(answer.get("resilience"))
    head = Text.assemble(
        (_cell(answer.get("name")), "bold"),
        "  ",
        _state(answer.get("state")),
        f"  generation {_cell(answer.get('generation'))}",
        f"  held by {_cell(resilience.get('have'))}, wanted {_cell(resilience.get('wanted'))} or more",
    )
    table = slots(answer, _SLOTS_SHOWN if _unlisted(answer) else None)
    content = [guests(answer)] if answer.get("network") else [services(answer), "", table]
    parts: list[RenderableType] = [head, "", *content, "", members(answer)]
    if _rows(answer, "images"):
        parts += ["", images(answer)]
    if _rows(answer, "networks"):
        parts += ["", own_networks(answer)]
    if _rows(answer, "data"):
        parts += ["", data(answer)]
    if lines := _service_labels(answer):
        parts += ["", Text("Labels"), *map(_indented, lines)]
    if keys := list(_list(answer.get("operators"))):
        parts += ["", Text("Commanded through other nodes by"), *(Text(f"  {key}") for key in keys)]
    if lines := waiting(answer):
        parts += ["", Text("Waiting for an upgrade", _UNDERWAY), *(Text(f"  {line}") for line in lines)]
    if lines := updates.lines(answer):
        parts += ["", Text("Updates", _UNDERWAY), *map(_indented, lines)]
    if lines := [*missing(answer), *map(scarcity, scarce_content(answer))]:
        parts += ["", Text("Missing", _BAD), *map(_indented, lines)]
    if lines := failures.failing_checks(answer):
        parts += ["", Text("Health check output", _BAD), *map(_indented, lines)]
    return Group(*parts)


def _service_labels(answer: Answer) -> list[str]:
    return [
        f"{_cell(row.get('name'))}: {_cell(key)}={_cell(value)}"
        for row in _rows(answer, "services")
        for key, value in _mapping(row.get("labels")).items()
    ]


def images(answer: Answer) -> RenderableType:
    """What each name stands for, and who has it. Engines may give one image different ids; each id has a row."""
    table = TextTable(
        *("IMAGE", "ID", "PLATFORM", "ORIGIN", "HELD BY"), prose=("IMAGE", "HELD BY"), spare=("ORIGIN", "PLATFORM")
    )
    pins = {_cell(row.get("image")): _mapping(row["pin"]) for row in _rows(answer, "services") if row.get("pin")}
    for row in _rows(answer, "images"):
        pin = pins.get(_cell(row.get("name")), {})
        ids = [pin["digest"]] if pin.get("digest") else [one.get("id") for one in _rows(pin, "variants")]
        platforms = [_cell(one.get("platform")) for one in _rows(pin, "variants")]
        pinned = ids, [f"{len(platforms)} platforms"] if len(platforms) > max(1, len(ids)) else platforms
        holders: dict[tuple[str, str], list[str]] = {}
        for name in list(_list(row.get("held_by"))) or ["-"]:
            own = _mapping(_mapping(row.get("engine_ids")).get(name))
            shown_ids, shown_platforms = (list(own.values()), list(own)) if own else pinned
            short = "\n".join(_cell(id).removeprefix("sha256:")[:12] for id in shown_ids)
            holders.setdefault((short, "\n".join(map(_cell, shown_platforms))), []).append(name)
        for cells, names in holders.items():
            table.add(_cell(row.get("name")), *cells, _cell(row.get("origin")), ", ".join(names))
    return table


def scarce_content(answer: Answer) -> list[Answer]:
    """The images and large files that fewer members have than should."""
    named = [{**row, "name": f"image {_cell(row.get('name'))}"} for row in _rows(answer, "images")]
    counted = [row for row in (*named, *_rows(answer, "large_files")) if isinstance(row.get("wanted"), int)]
    return [row for row in counted if len(list(_list(row.get("held_by")))) < row["wanted"]]


def scarcity(image: Answer) -> str:
    copies = f"{len(list(_list(image.get('held_by'))))} of {_cell(image.get('wanted'))} copies"
    return f"{_cell(image.get('name'))}: {copies}: {_cell(image.get('reason')) or 'more are on their way'}"


def own_networks(answer: Answer) -> RenderableType:
    """The networks that an application's containers are in."""
    table = TextTable("NETWORK", "RANGE", "KIND", "SERVICES", prose=("KIND", "SERVICES"))
    for row in _rows(answer, "networks"):
        kinds = ["internal"] if row.get("internal") else []
        kinds += [f"shared as {_cell(row['shared'])}"] if row.get("shared") else []
        services = ", ".join(_list(row.get("services")))
        table.add(_cell(row.get("name")), _cell(row.get("range")) or "-", ", ".join(kinds) or "private", services)
    return table


def network_warnings(answer: Answer) -> list[str]:
    """What a deploy or a status says of hosts without private networks."""
    hosts = list(_list(answer.get("without_network")))
    if not hosts:
        return []
    return [
        f"warning: there are no private networks on {listed(hosts)}: what runs there finds no service by name, "
        "and is not found; 'gary doctor' there says what is missing, unless network_port is 0"
    ]


def networks(answer: Answer) -> RenderableType:
    """The networks that applications share."""
    table = TextTable("NAME", "CONTAINERS", "SERVICES", "HELD BY", prose=("SERVICES", "HELD BY"), spare=("HELD BY",))
    for row in _rows(answer, "deployments"):
        if network := _mapping(row.get("network")):
            containers = _rows(network, "containers")
            services = sorted({_cell(container.get("service")) for container in containers})
            name = f"{_cell(row.get('name'))}{' (internal)' if network.get('internal') else ''}"
            table.add(name, str(len(containers)), ", ".join(services), ", ".join(_list(row.get("members"))))
    return table


def guests(answer: Answer) -> RenderableType:
    """The containers in a network that applications share."""
    table = TextTable("APPLICATION", "SERVICE", "ADDRESS", "NODE", "HEALTHY")
    for row in _rows(_mapping(answer.get("network")), "containers"):
        node = _cell(row.get("node_name") or _short(row.get("node")))
        application, healthy = _cell(row.get("application")) or "-", "yes" if row.get("healthy") else "no"
        table.add(application, _cell(row.get("service")), _cell(row.get("address")), node, healthy)
    return table


def data(answer: Answer) -> RenderableType:
    """Where the data of services are."""
    table = TextTable("DATA", "OF", "NODE", "SIZE", prose=("DATA",))
    for row in _rows(answer, "data"):
        table.add(
            _cell(row.get("source")),
            _cell(row.get("slot")),
            _cell(row.get("node_name") or _short(row.get("node"))),
            size(row.get("size_bytes")),
        )
    return table


def volumes(answer: Answer) -> RenderableType:
    """The volumes of one host."""
    table = TextTable("VOLUME", "OF", "STATE", "SIZE", prose=("VOLUME",), spare=("SIZE",))
    for row in _rows(answer, "volumes"):
        of = "/".join(_cell(row[key]) for key in ("deployment", "slot") if row.get(key))
        state = "in use" if row.get("in_use") else "kept" if row.get("needed_by") else "left"
        table.add(_cell(row.get("name")), of, state, size(row.get("size_bytes")))
    return table


def waiting(answer: Answer) -> list[str]:
    """What is not there yet because some nodes have an older Gary."""
    lines = [
        f"what was deployed on {_cell(row.get('node_name'))} waits for {', '.join(_list(row.get('nodes')))}, "
        f"which cannot read {', '.join(_list(row.get('needs')))}"
        for row in _rows(answer, "waiting")
    ]
    if older := list(_list(answer.get("cannot_read"))):
        lines.append(f"{', '.join(older)} cannot take part before")
    return lines


def services(answer: Answer) -> RenderableType:
    table = TextTable("SERVICE", "HEALTHY", "UPDATED", "IMAGE", "RUNTIME", prose=("IMAGE",), spare=("RUNTIME",))
    for row in _rows(answer, "services"):
        table.add(
            _cell(row.get("name")),
            _healthy(row["healthy"] - row["exited"] if row.get("exited") else row.get("healthy"), row),
            _share(row.get("updated"), row.get("wanted")),
            _cell(row.get("image")),
            _cell(row.get("runtime")),
        )
    return table


def slots(answer: Answer, rows_max: int | None = None) -> RenderableType:
    """If there are too many, those that need no attention are the first to be left out, and a line counts them."""
    rows = _slots(answer)
    unkept = [index for index, row in enumerate(rows) if row.get("state") == "unkept"]
    chosen = set(range(len(rows))).difference(unkept[_UNKEPT_SHOWN:])
    chosen = set(sorted(chosen, key=lambda index: (_calm(rows[index]), index))[:rows_max])
    rest = Counter(_cell(row.get("state")) for index, row in enumerate(rows) if index not in chosen)
    rest += Counter(unkept=sum(_unlisted(answer).values()))
    table = TextTable(
        *("SLOT", "STATE", "NODE", "CURRENT", "RESTARTS", "PORTS", "REASON"),
        prose=("PORTS",),
        spare=("RESTARTS", "CURRENT", "PORTS"),
    )
    for row in (rows[index] for index in sorted(chosen)):
        ports = [
            f"{_cell(port.get('host_ip'))}:{_cell(port.get('host_port'))}->"
            f"{_cell(port.get('container_port'))}/{_cell(port.get('protocol'))}"
            for port in _rows(row, "ports")
        ]
        table.add(
            _cell(row.get("slot")),
            _state(row.get("state")),
            _cell(row.get("node_name") or _short(row.get("node"))),
            "yes" if row.get("current") else "no",
            _cell(row.get("restarts")),
            ", ".join(ports),
            "see below" if _has_long_reason(row) else _cell(row.get("reason")),
        )
    counts = ", ".join(f"{count} {state}" for state, count in sorted(rest.items()))
    return Group(table, Text(f"and {counts}; --json lists all", _QUIET)) if rest else table


def _slots(answer: Answer) -> list[Answer]:
    return [_for_people(slot) for slot in _rows(answer, "slots")]


def _for_people(slot: Answer) -> Answer:
    """A job shows how far it is, in place of the state of its promise. So does a paused container."""
    if slot.get("paused"):
        return {**slot, "state": "paused", "reason": ""}
    job = slot.get("job")
    return {**slot, "state": job, "reason": "" if slot.get("reason") == job else slot.get("reason")} if job else slot


def _calm(slot: Answer) -> tuple[bool, bool]:
    is_healthy = slot.get("state") in ("healthy", "completed")
    return is_healthy, is_healthy and bool(slot.get("current"))


def _has_long_reason(slot: Answer) -> bool:
    return len(_cell(slot.get("reason"))) > REASON_LENGTH_MAX


def _unlisted(answer: Answer) -> dict[str, int]:
    """For each service, how many unkept slots the agent has left out."""
    return {name: count for name, count in _mapping(answer.get("unlisted")).items() if isinstance(count, int)}


def _indented(line: str) -> RenderableType:
    return Padding(Text(line), (0, 0, 0, 2), expand=False)


def slot_line(slot: Answer) -> str:
    """A slot in one line, for output that is read line by line."""
    slot = _for_people(slot)
    node = _cell(slot.get("node_name"))
    old = "" if slot.get("current", True) or not slot.get("node") else ", not updated yet"
    reason = f": {_cell(slot['reason'])}" if slot.get("reason") else ""
    return f"{_cell(slot.get('slot'))} {_cell(slot.get('state'))}" + (f" on {node}" if node else "") + old + reason


def progress(answer: Answer, height: int) -> RenderableType:
    """A status while it changes, for a terminal of ``height`` lines: how far it is, the slots, and what is wrong."""
    wanted = sum(row.get("wanted", 0) for row in _rows(answer, "services"))
    healthy = sum(row.get("healthy", 0) for row in _rows(answer, "services"))
    head = Text.assemble(
        (_cell(answer.get("name")), "bold"), "  ", _state(answer.get("state")), f"  {healthy} of {wanted} healthy"
    )
    updated = sum(row.get("updated", 0) for row in _rows(answer, "services"))
    if any(row.get("node") and not row.get("current") for row in _slots(answer)):
        head.append(f", {updated} updated")
    untold = [row for row in _slots(answer) if _has_long_reason(row) or not row.get("node")]
    names = {_cell(row.get("slot")) for row in untold}
    asked = [row for row in _rows(answer, "missing") if _cell(row.get("slot")) in names]
    lines = missing({"slots": untold, "missing": asked, "unlisted": answer.get("unlisted")})
    # Seven lines are around the rows, and a reason may take three.
    return Group(head, slots(answer, max(_ALIKE_SHOWN, height - 7 - 3 * len(lines))), *map(_indented, lines))


def running(answer: Answer) -> list[str]:
    """For each service how many replicas are healthy, and how many of those an update has not reached."""
    healthy = (row for row in _slots(answer) if row.get("state") == "healthy")
    old = Counter(_cell(row.get("service")) for row in healthy if not row.get("current"))
    jobs = [slot for slot in _slots(answer) if slot.get("job")]
    lines = []
    for row in _rows(answer, "services"):
        name = _cell(row.get("name"))
        if states := [slot["state"] for slot in jobs if slot.get("service") == name]:
            lines.append(f"{name}: {_counted(states).plain}")
            continue
        before = f", {old[name]} still as before the change" if old[name] else ""
        lines.append(f"{name}: {_cell(row.get('healthy'))} of {_cell(row.get('wanted'))} healthy{before}")
    return lines


def addresses(status: Answer, found: Answer) -> list[str]:
    """Where an application is reached. ``found``: the answer about its endpoints."""
    hosts = listed([_cell(row.get("name")) for row in _rows(status, "members") if row.get("status") == "alive"])
    lines = [
        f"{_cell(row.get('service'))} on {'its entry nodes' if row.get('entries') else hosts} at port {_port(row)}"
        for row in _rows(status, "ingress")
    ]
    lines += [
        f"{_cell(row.get('slot'))} on {_cell(row.get('node_name'))} at {_cell(row.get('address'))}:{_port(row)}"
        for row in _rows(found, "endpoints")
    ]
    if len(lines) <= _ADDRESSES_SHOWN:
        return lines
    more = f"and {len(lines) - _ADDRESSES_SHOWN} more: gary endpoints {_cell(status.get('name'))}"
    return [*lines[:_ADDRESSES_SHOWN], more]


def _port(row: Answer) -> str:
    return _cell(row.get("port")) + ("" if row.get("protocol") == "tcp" else f"/{_cell(row.get('protocol'))}")


def warnings(answer: Answer) -> list[str]:
    """What a deploy says will not fit or not move."""
    return [f"warning: {warning}" for warning in _list(answer.get("warnings"))]


def members(answer: Answer) -> RenderableType:
    table = TextTable("MEMBER", "ROLE", "STATUS")
    for row in _rows(answer, "members"):
        table.add(_cell(row.get("name") or _short(row.get("node"))), _cell(row.get("role")), _state(row.get("status")))
    return table


def missing(answer: Answer) -> list[str]:
    """The slots that are not as they should be, with all that is known about why; one line for all that are alike."""
    alike: dict[tuple[str, str], list[Answer]] = {}
    asked_about = {_cell(row.get("slot")): row for row in _rows(answer, "missing")}
    for row in _slots(answer):
        asked = asked_about.pop(_cell(row.get("slot")), {})
        is_held_back = row.get("reason") and not row.get("current")
        if (
            row.get("state") not in ("healthy", "completed", "withdrawn")
            or asked
            or is_held_back
            or _has_long_reason(row)
        ):
            alike.setdefault((_cell(row.get("state")), _because(row.get("reason"), asked)), []).append(row)
    for row in asked_about.values():
        alike.setdefault(("missing", _because("", row)), []).append(row)
    lines = []
    for (state, why), rows in alike.items():
        names = listed(list(dict.fromkeys(_cell(row.get("slot")) for row in rows)), _ALIKE_SHOWN)
        hosts = listed(sorted({_cell(row["node_name"]) for row in rows if row.get("node_name")}), _ALIKE_SHOWN)
        lines.append(f"{names} {state}" + (f" on {hosts}" if hosts else "") + (f": {why}" if why else ""))
    return lines + [f"{count} further slots of {_cell(name)} unkept" for name, count in _unlisted(answer).items()]


def findings(found: Iterable[Finding]) -> RenderableType:
    """What ``gary doctor`` has found; below each problem, why it matters and what to do."""
    table = TextTable("", "CHECK", "FOUND", prose=("FOUND",))
    for finding in found:
        sign, style = _SIGNS[finding.verdict]
        words = Text(_cell(finding.what))
        if finding.verdict != "ok":
            words.append("".join(f"\n{_cell(line)}" for line in (finding.why, finding.remedy) if line), _QUIET)
        table.add(Text(f"{sign} {finding.verdict.value}", style), _cell(finding.check), words)
    return table


def promises(answer: Answer) -> RenderableType:
    rows = _rows(answer, "promises")
    assessors = sorted({name for row in rows for name in _mapping(row.get("assessments"))})
    first, last = ("SLOT", "PROMISED BY", "STATE", "CLAIM"), "REASON"
    narrow = TextTable(*first, "MEMBERS SAY", last, prose=("MEMBERS SAY", last), spare=("CLAIM",))
    says = (f"{_cell(name)} SAYS" for name in assessors)
    table = TextTable(*first, *says, last, prose=(last,), spare=("CLAIM",), narrow=narrow)
    for row in rows:
        assessments = _mapping(row.get("assessments"))
        promise = (
            _cell(row.get("slot")),
            _cell(row.get("node_name") or _short(row.get("node"))),
            _state(row.get("state")),
            _cell(row.get("claim")),
        )
        reason = _cell(row.get("reason"))
        table.add(*promise, *(_state(assessments.get(name, "")) for name in assessors), reason)
        narrow.add(*promise, _counted(assessments.values()), reason)
    return table


def endpoints(answer: Answer) -> RenderableType:
    table = TextTable(
        "SERVICE", "SLOT", "NODE", "ENDPOINT", "CONTAINER PORT", spare=("CONTAINER PORT", "SERVICE", "NODE")
    )
    for row in _rows(answer, "endpoints"):
        table.add(
            _cell(row.get("service")),
            _cell(row.get("slot")),
            _cell(row.get("node_name")),
            f"{_cell(row.get('address'))}:{_cell(row.get('port'))}",
            f"{_cell(row.get('container_port'))}/{_cell(row.get('protocol'))}",
        )
    return Group(table, "", names(answer)) if _rows(answer, "names") else table


def names(answer: Answer) -> RenderableType:
    """What each name resolves to. A shared network has a column of applications in place of that of networks."""
    rows = _rows(answer, "names")
    is_shared = any("applications" in row for row in rows)
    table = TextTable("NAME", "APPLICATION" if is_shared else "NETWORK", "ADDRESSES", prose=("ADDRESSES",))
    for row in rows:
        whose = ", ".join(_list(row.get("applications"))) if is_shared else _cell(row.get("network"))
        table.add(_cell(row.get("name")), whose or "-", ", ".join(_list(row.get("addresses"))) or "-")
    return table


def changes(answer: Answer) -> list[str]:
    """What a deploy changes, one line a service; nothing for services that stay as they are."""
    signs = {"add": "+", "remove": "-"}
    lines = []
    for row in _rows(answer, "changes"):
        action = _cell(row.get("action"))
        if action != "keep":
            # Without a service it concerns the whole application.
            whose = f"{_cell(row['service'])}: " if row.get("service") else ""
            lines.append(f"{signs.get(action, '~')} {whose}{_cell(row.get('detail') or action)}")
    return lines


def event(item: Answer) -> str:
    """One line: local time, node, kind, what it concerns, message."""
    if "lost" in item:
        return f"({item['lost']} events were lost on the way)"
    stamp = _moment(item.get("at"))
    concerns = "/".join(str(part) for part in (item.get("deployment"), item.get("slot")) if part)
    words = [stamp, _cell(item.get("node_name") or _short(item.get("node"))), _cell(item.get("kind")), concerns]
    return "  ".join(word for word in words if word) + f": {_cell(item.get('message'))}"


def _moment(value: object) -> str:
    """Seconds since 1970 as local time."""
    return datetime.fromtimestamp(value).strftime("%Y-%m-%d %H:%M:%S") if isinstance(value, int | float) else "-"


def size(value: object) -> str:
    """Bytes with a binary unit, three digits at most."""
    if not isinstance(value, int | float):
        return ""
    amount = float(value)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1000:
            return f"{amount:.3g} {unit}"
        amount /= 1024
    return f"{amount:.4g} TiB"


def _because(reason: object, asked: Answer) -> str:
    declined = _mapping(asked.get("declined"))
    said, detail = _cell(reason), _cell(asked.get("detail"))
    why = [said] if said else []
    if declined:
        counts = ", ".join(f"{_cell(words)} ({_cell(count)})" for words, count in sorted(declined.items()))
        total = sum(count for count in declined.values() if isinstance(count, int))
        why.append(f"{total} of {_cell(asked.get('asked'))} nodes declined: {counts}")
    why += [part for part in detail.split("; ") if part not in said]
    return "; ".join(why)


def _rows(answer: Answer, key: str) -> list[Answer]:
    rows = answer.get(key)
    return [row for row in rows if isinstance(row, Mapping)] if isinstance(rows, list) else []


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}


def _list(value: object) -> Iterable[str]:
    return [_cell(item) for item in value] if isinstance(value, list) else []


def _cell(value: object) -> str:
    """Plain text: what other hosts say can neither move the cursor nor, as rich markup, change colours."""
    if value is None:
        return ""
    text = f"{value:g}" if isinstance(value, float) else str(value)
    return text if text.isprintable() else "".join(char if char.isprintable() else " " for char in text)


def _state(value: object) -> Text:
    return Text(_cell(value), _STYLES.get(_cell(value), ""))


def _counted(assessments: Iterable[object]) -> Text:
    """How many say what, such as ``2 kept, 1 unknown``."""
    counts = Counter(map(_cell, assessments))
    return Text(", ").join(Text(f"{count} ").append_text(_state(said)) for said, count in sorted(counts.items()))


def _share(part: object, whole: object) -> str:
    return "" if part is None and whole is None else f"{_cell(part)}/{_cell(whole)}"


def _healthy(count: object, row: Answer) -> str:
    """Such as ``2/2``, or ``1/2, 1 exited``."""
    return _share(count, row.get("wanted")) + (f", {_cell(row['exited'])} exited" if row.get("exited") else "")


def _own(node: Answer) -> Text:
    return Text(
        _cell(node.get("name")) + (" (this node)" if node.get("self") else ""), "bold" if node.get("self") else ""
    )


def _short(value: object) -> str:
    return _cell(value)[:_ID_SHOWN]
