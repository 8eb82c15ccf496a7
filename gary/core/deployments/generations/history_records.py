"""The record that a generation's author writes for ``gary history``, and its encoding. It outlives the spec."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from gary.model.identity import Generation

SOME_SERVICES: Final = "deploy --service"
DEPLOYS: Final = ("deploy", SOME_SERVICES, "restore")
AUTOMATIC_ROLLBACK, MERGE, PIN = "automatic rollback", "merge", "pin"
AUTOMATIC: Final = (AUTOMATIC_ROLLBACK, MERGE, PIN)
"""The actions with which Gary continues a change, instead of making one."""


class Outcome(StrEnum):
    """How a generation went. ``REPLACED``: another one followed before it had succeeded or failed.

    ``MIXED``: its services run, but an automatic rollback has left them at different releases.
    ``OVERRIDDEN``: some or all of it has lost against a concurrent command.
    """

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    MIXED = "mixed"
    IN_PROGRESS = "in progress"
    REPLACED = "replaced"
    OVERRIDDEN = "overridden"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Cause:
    """Why a generation was written.

    - ``action``: the command, one of ``AUTOMATIC``, ``secret``, or ``access`` for a secret's new token.
    - ``host``: the name of the node on which the command was given. ``at_s``: Unix time on the author.
    - ``operator``: the public key of whoever gave the command, in hex, if the author knows it.
    """

    action: str
    host: str
    at_s: int
    operator: str = ""


@dataclass(frozen=True, slots=True)
class HistoryRecord:
    """``changes``: the service, action and detail of each change. ``replaces``: the generation that was in effect.

    ``replaced_outcome`` tells how that one went, so that no outcome needs a write of its own. ``done_jobs``: the jobs
    that count as completed without a run (see ``jobs.done_jobs``). ``replaces_unsteady``: a new version in the replaced
    generation had crashed shortly before. ``has_failed``: the command has told its user that it was overridden.
    """

    generation: Generation
    cause: Cause
    changes: tuple[tuple[str, str, str], ...] = ()
    replaces: Generation | None = None
    replaced_outcome: Outcome = Outcome.UNKNOWN
    done_jobs: tuple[str, ...] = ()
    replaces_unsteady: bool = False
    has_failed: bool = False


def encode_history(record: HistoryRecord) -> list[object]:
    cause, replaces = record.cause, "" if record.replaces is None else str(record.replaces)
    fields = [cause.action, cause.host, cause.at_s, cause.operator, record.changes, replaces, record.replaced_outcome]
    return [*fields, record.done_jobs, record.replaces_unsteady, record.has_failed]


def decode_history(key: str, fields: object) -> HistoryRecord:
    """Decode the record under ``key``, which is ``NODE/GENERATION``. Raises ``ValueError``."""
    node, _, text = key.partition("/")
    generation = Generation.parse(text)
    match fields:
        case [str(action), str(host), int(at_s), str(by), [*changes], str(old), str(outcome), [*jobs], flag, *rest] if (
            generation.author == node and 0 <= at_s < 2**37
        ):
            return HistoryRecord(
                generation,
                Cause(action, host, at_s, by),
                tuple(map(_change, changes)),
                Generation.parse(old) if old else None,
                Outcome(outcome) if outcome in set(Outcome) else Outcome.UNKNOWN,
                tuple(map(str, jobs)),
                flag is True,
                rest[:1] == [True],
            )
    raise ValueError("invalid history record")


def _change(fields: object) -> tuple[str, str, str]:
    match fields:
        case [str(service), str(action), str(detail), *_]:
            return service, action, detail
    raise ValueError("invalid change in a history record")
