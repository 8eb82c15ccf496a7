"""Rewrite the top-level ``jobs`` as services, which share their names.

A job joins the services as soon as its file is parsed, so that ``extends``, ``include`` and override files apply to it.
The key in its position still begins with ``jobs``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gary.compose import keys, values
from gary.compose.errors import InvalidValue, Problems, WarnAt
from gary.compose.merge import merged_tables
from gary.compose.readers import is_null, items, parsed, table, text
from gary.compose.tree import Entry, Items, Node, Table, Text, entries_under, under, with_value


def with_jobs_among_services(document: Table) -> Table:
    """Raises ``InvalidValue``."""
    if (entry := document.entries.get("jobs")) is None or is_null(entry.value):
        return document
    jobs, written = table(entry.value), under(document, "services")
    services = Table(jobs.place, {}) if written is None or is_null(written) else table(written)
    for name in (name for name in jobs.entries if name in services.entries and not name.startswith("x-")):
        raise InvalidValue(jobs.entries[name].place, "a service has the same name", "Rename one of the two")
    both = Table(services.place, jobs.entries | services.entries, jobs.clears | services.clears)
    others = {key: each for key, each in document.entries.items() if key != "jobs"}
    return replace(document, entries=others | {"services": replace(others.get("services", entry), value=both)})


def with_jobs_as_services(tree: Table, problems: Problems, warn: WarnAt) -> tuple[Table, frozenset[str]]:
    """Replace each job's ``triggers`` with a service's keys. Also return the jobs that have ``manual: false``."""
    written = entries_under(tree, "services")
    jobs = {name for name, each in written.items() if each.place.key.startswith("jobs.") and not name.startswith("x-")}
    if not jobs:
        return tree, frozenset()
    services, only_scheduled = dict(written), set[str]()
    for name, entry in written.items():
        for needed in sorted(jobs.intersection(_dependencies(entry.value))):
            hint = "Make it a service, and depend on that with condition: service_completed_successfully"
            problems.add(entry.place, f"cannot depend on {needed}, which is a job", hint)
        if name in jobs:
            service, is_manual = _as_service(table(entry.value), problems, warn)
            services[name] = replace(entry, value=service)
            only_scheduled |= set() if is_manual else {name}
    section = replace(table(tree.entries["services"].value), entries=services)
    return with_value(tree, "services", section), frozenset(only_scheduled)


def _dependencies(service: Node) -> list[str]:
    listed = under(service, "depends_on")
    short = [each.text for each in listed.items if isinstance(each, Text)] if isinstance(listed, Items) else []
    return [*short, *entries_under(service, "depends_on")]


def _as_service(job: Table, problems: Problems, warn: WarnAt) -> tuple[Table, bool]:
    """Return the service, and whether ``gary run`` may run it. A job without a schedule has no replicas."""
    own, place = keys.supported_entries(job, keys.JOB, problems), job.place
    given = own.pop("triggers", None)
    triggers = keys.supported_entries(table(given.value), keys.TRIGGERS, problems) if given else {}
    if not triggers:
        problems.add(place, "the job has no trigger", "Add triggers with a schedule, or with manual: true")
    is_manual = "manual" not in triggers or problems.read(parsed(values.flag), triggers["manual"].value, True)
    schedules = problems.read(items, triggers["schedule"].value, ()) if "schedule" in triggers else ()
    for schedule in schedules[1:]:
        problems.add(schedule.place, "a job can have only one schedule", "Add a second job that extends this one")
    deploy = {"mode": "replicated-job", "replicas": "0"}
    key, added = "deploy", {name: Entry(place, Text(place, value)) for name, value in deploy.items()}
    if schedules:
        key, added = "x-gary", dict(_schedule(schedules[0], problems, warn))
    extra = Table(place, {key: Entry(place, Table(place, added))})
    return merged_tables(Table(place, own), extra, keys.SERVICE), is_manual


def _schedule(node: Node, problems: Problems, warn: WarnAt) -> Mapping[str, Entry]:
    """Return the keys of ``x-gary`` for one entry of ``triggers.schedule``."""
    is_long = isinstance(node, Table)
    own = keys.supported_entries(table(node), keys.SCHEDULE, problems) if is_long else {"cron": Entry(node.place, node)}
    if "cron" not in own:
        raise InvalidValue(node.place, "missing required key cron")
    for key, supported, effect in (
        ("concurrency", "forbid", "skips a time while the last run has not ended"),
        ("missed_fires", "one", "makes up for a missed time, up to an hour late"),
    ):
        if key in own and problems.read(text, own[key].value, supported) != supported:
            problems.add(own[key].place, f"only {supported} is supported: Gary {effect}", "Remove the key")
    if "timezone" not in own:
        warn(node.place, "a schedule without timezone is in UTC, because the hosts may have different zones")
    return {"schedule": own["cron"]} | {key: own[key] for key in ("timezone",) if key in own}
