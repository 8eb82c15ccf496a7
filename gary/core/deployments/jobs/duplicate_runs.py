"""Find the scheduled times for which two nodes have run a job, as in a partition. No IO.

A record has only a node's last few runs. So it also has *spans*: the first and the last of consecutive scheduled times
whose runs have all ended there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations, product
from typing import Final

from gary.core.deployments.jobs.run_records import SPANS_KEPT, Run, RunRecord, RunResult, Span
from gary.model.identity import NodeId
from gary.spec import Service
from gary.spec.schedules import next_time_s

LISTED_S: Final = 7 * 24 * 3600
"""A duplicate is listed until the job has run for a time that is this much later."""


@dataclass(frozen=True, slots=True)
class Duplicate:
    """Both ``nodes`` have run the job for each scheduled time from ``first_s`` to ``last_s``."""

    first_s: int
    last_s: int
    nodes: tuple[NodeId, NodeId]


def with_runs(spans: Sequence[Span], runs: Iterable[Run], service: Service) -> tuple[Span, ...]:
    """Return ``spans`` with the times of those ``runs`` that have ended. An interrupted one is repeated on purpose."""
    found = list(spans)
    for due_s in (run.due_s for run in runs if run.result in (RunResult.SUCCEEDED, RunResult.FAILED)):
        if any(first_s <= due_s <= last_s for first_s, last_s in found):
            continue
        if found and service.schedule and next_time_s(service.schedule, found[-1][1], service.timezone) == due_s:
            found[-1] = found[-1][0], due_s
        else:
            found.append((due_s, due_s))
    return tuple(found[-SPANS_KEPT:])


def duplicates(records: Sequence[RunRecord], service: Service) -> list[Duplicate]:
    """Return the duplicates among the ``records`` of one slot, newest first."""
    spans = {record.node: with_runs(record.spans, record.runs, service) for record in records}
    latest = max((run for record in records for run in record.runs), key=lambda run: run.number, default=None)
    found = (
        Duplicate(max(one[0], other[0]), min(one[1], other[1]), nodes)
        for nodes in combinations(sorted(spans), 2)
        for one, other in product(spans[nodes[0]], spans[nodes[1]])
    )
    since_s = 0 if latest is None else latest.due_s - LISTED_S
    listed = (each for each in found if max(each.first_s, since_s) <= each.last_s)
    return sorted(listed, key=lambda each: (-each.last_s, each.nodes))
