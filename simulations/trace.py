"""The trace file of ``gary simulate --record``: the inputs needed to replay a run, and checkpoints to verify it.

The format is JSON Lines. The first line has the scenario and the Gary version. Each further line is a checkpoint with a
time and the hash of all events until then.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Any, Final

from simulations.scenarios.library import Overrides, Source
from simulations.scenarios.model import Scenario

FORMAT: Final = 1


class TraceError(Exception):
    """The trace file cannot be replayed, because it is invalid or was recorded by another version."""


@dataclass(frozen=True, slots=True)
class TraceHeader:
    """The first line of a trace file: the Gary version, the scenario source and the command-line overrides."""

    version: str
    source: Source
    changes: Overrides

    def scenario(self) -> Scenario:
        """Return the recorded scenario with its overrides applied. Raises ``ScenarioError``."""
        return self.changes.apply(self.source)

    def encode(self) -> str:
        return json.dumps({"format": FORMAT, **asdict(self)})


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A checkpoint in a trace: the hash of all events until ``at_s`` seconds after the cluster was formed."""

    at_s: float
    trace: str

    def encode(self) -> str:
        return json.dumps(asdict(self))


def decode(text: str, version: str) -> tuple[TraceHeader, list[Checkpoint]]:
    """Parse a trace file recorded by Gary ``version`` into its header and checkpoints. Raises ``TraceError``."""
    first, *rest = text.splitlines() or [""]
    try:
        head = json.loads(first)
    except (ValueError, RecursionError):
        head = None
    if not isinstance(head, dict) or head.get("format") != FORMAT or not {"version", "source"} <= head.keys():
        raise TraceError(f"invalid trace file: expected format {FORMAT}")
    if head["version"] != version:
        raise TraceError(
            f"cannot replay a trace of Gary {head['version']} with Gary {version}, which may behave differently; "
            "replay it with that version, or run its scenario again"
        )
    with _line(1):
        decoded = TraceHeader(version, Source(**head["source"]), _changes(head["changes"]))
    marks = []
    for number, line in enumerate(rest, 2):
        with _line(number):
            marks.append(Checkpoint(**json.loads(line)))
    return decoded, marks


@contextmanager
def _line(number: int) -> Iterator[None]:
    """Convert parsing errors into a ``TraceError`` that names line ``number``."""
    try:
        yield
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise TraceError(f"line {number} of the trace is invalid; record the run again") from error


def _changes(fields: dict[str, Any]) -> Overrides:
    changes = Overrides(**{**fields, "sets": tuple((key, value) for key, value in fields["sets"])})
    numbers = (changes.nodes, changes.deployments, changes.for_s, changes.seed)
    if not all(number is None or isinstance(number, int | float) for number in numbers):
        raise TypeError("nodes, deployments, for_s and seed must be numbers")
    return changes
