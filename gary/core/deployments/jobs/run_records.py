"""The document entry about the runs of a scheduled job. Each node has at most one for each slot."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from gary.model.identity import Generation, NodeId, Slot, is_node_id
from gary.spec.limits import UNIX_TIME_MAX_S

RUNS_KEPT = 5
"""How many runs of a slot are remembered."""
SPANS_KEPT = 32
REASON_LENGTH_MAX = 160

Span = tuple[int, int]


class RunResult(StrEnum):
    """``INTERRUPTED``: Gary or a host failure ended the run. ``MISSED``: it could not begin in time."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    MISSED = "missed"


@dataclass(frozen=True, slots=True)
class Run:
    """One run of a slot. Times are Unix time on the clock of ``node``.

    - ``number``: one more than that of the last run that the node knew. It orders runs even if clocks are wrong.
    - ``due_s``: the scheduled time. For a missed run, it is the first of the missed times.
    - ``ended_s``: 0 while it runs. A missed run starts and ends when the node notices it.
    - ``reason``: why it did not succeed. ``exit_code``: that of a failed run, if it is known.
    """

    node: NodeId
    number: int
    due_s: int
    started_s: float
    ended_s: float = 0.0
    result: RunResult = RunResult.RUNNING
    reason: str = ""
    exit_code: int | None = None


@dataclass(frozen=True, slots=True)
class Tenure:
    """A node's claim to be the job's last host; see ``last_hosts``.

    ``after_number``: that of the last run that it knew. ``turn``: orders the claims between two runs. ``members``: the
    first characters of the members' IDs.
    """

    after_number: int = 0
    turn: int = 0
    members: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RunRecord:
    """The last ``runs`` of a slot on ``node``, oldest first, and since when the slot has had its schedule.

    ``generation``: the current one when this was written. ``since_s``: earlier times are not due. ``since_number``: the
    number of the last run before that. ``spans``: see ``duplicate_runs``.
    """

    node: NodeId
    slot: Slot
    generation: Generation
    since_s: float
    since_number: int
    runs: tuple[Run, ...] = ()
    spans: tuple[Span, ...] = ()
    tenure: Tenure | None = None


def encode_runs(record: RunRecord) -> list[object]:
    runs = [_encode_run(run) for run in record.runs]
    tenure = record.tenure and [record.tenure.after_number, record.tenure.turn, list(record.tenure.members)]
    return [
        str(record.generation),
        float(record.since_s),
        record.since_number,
        runs,
        [*map(list, record.spans)],
        tenure,
    ]


def decode_runs(key: str, fields: Any) -> RunRecord:
    """Decode the result of ``encode_runs``. Raises ``ValueError`` if it is malformed."""
    node, _, slot = key.partition("/")
    match fields:
        case [str(text), float(since_s), int(number), [*runs], [*spans], tenure, *_] if _fit(since_s, number):
            last = tuple(_decode_run(node, run) for run in runs[-RUNS_KEPT:])
            past = tuple(map(_span, spans[-SPANS_KEPT:]))
            if is_node_id(node):
                return RunRecord(node, slot, Generation.parse(text), since_s, number, last, past, _tenure(tenure))
    raise ValueError("invalid record of scheduled runs")


def _encode_run(run: Run) -> list[object]:
    times = run.due_s, float(run.started_s), float(run.ended_s)
    return [run.number, *times, run.result, run.reason[:REASON_LENGTH_MAX], run.exit_code]


def _decode_run(node: NodeId, fields: object) -> Run:
    match fields:
        case [int(number), int(due_s), float(started_s), float(ended_s), str(result), str(reason), code, *_] if _fit(
            number, due_s, started_s, ended_s
        ):
            outcome = RunResult(result), reason[:REASON_LENGTH_MAX], code if type(code) is int else None
            return Run(node, number, due_s, started_s, ended_s, *outcome)
    raise ValueError("invalid record of a scheduled run")


def _span(fields: object) -> Span:
    match fields:
        case [int(first_s), int(last_s), *_] if _fit(first_s, last_s):
            return first_s, last_s
    raise ValueError("invalid span of scheduled runs")


def _tenure(fields: object) -> Tenure | None:
    match fields:
        case [int(number), int(turn), [*members], *_] if _fit(number, turn):
            return Tenure(number, turn, tuple(member for member in members if isinstance(member, str)))
    return None


def _fit(*numbers: float) -> bool:
    return all(0 <= number <= UNIX_TIME_MAX_S for number in numbers)
