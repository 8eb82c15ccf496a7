"""The record that a generation's author writes for ``gary history``, and its encoding. It outlives the spec."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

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


class Release(NamedTuple):
    """What the client has said about a command: its ``user``, a ``message``, and the git ``commit`` of its files."""

    user: str = ""
    message: str = ""
    commit: str = ""
    has_changes: bool = False


@dataclass(frozen=True, slots=True)
class Cause:
    """Why a generation was written.

    - ``action``: the command, one of ``AUTOMATIC``, ``secret``, or ``access`` for a secret's new token.
    - ``host``: the name of the node on which the command was given. ``at_s``: Unix time on the author.
    - ``operator``: the public key of whoever gave the command, in hex, if the author knows it.
    - ``key_name``: the name that an admin had given that key.
    """

    action: str
    host: str
    at_s: int
    operator: str = ""
    key_name: str = ""
    release: Release = Release()  # noqa: RUF009 - it is immutable


class Ending(NamedTuple):
    """How ``generation`` had gone when the next one came. ``is_unsteady``: a service had crashed, or was failing."""

    generation: Generation
    outcome: Outcome
    is_unsteady: bool


@dataclass(frozen=True, slots=True)
class HistoryRecord:
    """``changes``: the service, action and detail of each change. ``replaces``: the generation that was in effect.

    ``replaced_outcome`` tells how that one went, so that no outcome needs a write of its own. ``done_jobs``: the jobs
    that count as completed without a run (see ``jobs.done_jobs``). ``replaces_unsteady``: a new version in the replaced
    generation had crashed shortly before. ``has_failed``: the command has told its user that it was overridden.
    ``merged``: in a merge, the endings of the heads other than ``replaces``.
    """

    generation: Generation
    cause: Cause
    changes: tuple[tuple[str, str, str], ...] = ()
    replaces: Generation | None = None
    replaced_outcome: Outcome = Outcome.UNKNOWN
    done_jobs: tuple[str, ...] = ()
    replaces_unsteady: bool = False
    has_failed: bool = False
    merged: tuple[Ending, ...] = ()

    @property
    def endings(self) -> tuple[Ending, ...]:
        first = (Ending(self.replaces, self.replaced_outcome, self.replaces_unsteady),) if self.replaces else ()
        return (*first, *self.merged)


def encode_history(record: HistoryRecord) -> list[object]:
    cause, replaces = record.cause, "" if record.replaces is None else str(record.replaces)
    fields = [cause.action, cause.host, cause.at_s, cause.operator, record.changes, replaces, record.replaced_outcome]
    merged = [[str(each.generation), each.outcome, each.is_unsteady] for each in record.merged]
    return [
        *fields,
        record.done_jobs,
        record.replaces_unsteady,
        record.has_failed,
        merged,
        cause.key_name,
        cause.release,
    ]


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
                Cause(action, host, at_s, by, *_author(rest[2:])),
                tuple(map(_change, changes)),
                Generation.parse(old) if old else None,
                _outcome(outcome),
                tuple(map(str, jobs)),
                flag is True,
                rest[:1] == [True],
                _endings(rest[1]) if rest[1:] else (),
            )
    raise ValueError("invalid history record")


def _author(fields: list[object]) -> tuple[str, Release]:
    match fields:
        case [str(key_name), [str(user), str(message), str(commit), bool(has_changes), *_], *_]:
            return key_name, Release(user, message, commit, has_changes)
    return "", Release()


def _outcome(text: str) -> Outcome:
    return Outcome(text) if text in set(Outcome) else Outcome.UNKNOWN


def _endings(fields: object) -> tuple[Ending, ...]:
    if not isinstance(fields, list | tuple):
        raise ValueError("invalid endings in a history record")
    return tuple(map(_ending, fields))


def _ending(fields: object) -> Ending:
    match fields:
        case [str(generation), str(outcome), flag, *_]:
            return Ending(Generation.parse(generation), _outcome(outcome), flag is True)
    raise ValueError("invalid ending in a history record")


def _change(fields: object) -> tuple[str, str, str]:
    match fields:
        case [str(service), str(action), str(detail), *_]:
            return service, action, detail
    raise ValueError("invalid change in a history record")
