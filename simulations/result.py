"""The result of a simulation run, as plain data. Equal seeds give equal results, except for ``real_s``.

Times are virtual seconds since the cluster was formed, unless the name indicates otherwise.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

FORMAT: Final = 1
"""The version of the JSON format. Increase it when an older reader would misread the output."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The metrics of the cluster at one moment.

    - ``up``: running agents. ``converged``: the share of them whose list of live nodes is correct.
    - ``wanted``: the slots (replicas) of all deployments. Of these, ``kept`` are running, ``doubled`` run more than
      once, and ``lost`` ran earlier but are down now.
    - ``bytes_mean``, ``bytes_max``: bytes recently sent per agent per second.
    - ``documents``: document copies on all agents, with sizes ``document_bytes_mean`` and ``document_bytes_max``.
    - ``faults``: the number of active faults.
    """

    at_s: float
    up: int
    converged: float
    wanted: int
    kept: int
    doubled: int
    lost: int
    bytes_mean: float
    bytes_max: float
    documents: int
    document_bytes_mean: float
    document_bytes_max: int
    faults: int


@dataclass(frozen=True, slots=True)
class Recovery:
    """The outage of one replica: it stopped at ``lost_s`` and ran again ``took_s`` later (None if it never did)."""

    deployment: str
    slot: str
    lost_s: float
    took_s: float | None


@dataclass(frozen=True, slots=True)
class TimelineEvent:
    """A fault or operator command in the timeline of a run. ``until_s`` is None if it did not end."""

    at_s: float
    kind: str
    about: str
    until_s: float | None = None


@dataclass(frozen=True, slots=True)
class Promise:
    """A period in which ``host`` promised to run ``slot``. ``until_s`` is None if it lasted to the end of the run."""

    host: str
    deployment: str
    slot: str
    state: str
    from_s: float
    until_s: float | None


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation that the check named ``check`` found. ``said`` is the message."""

    check: str
    at_s: float
    said: str


@dataclass(frozen=True, slots=True)
class Check:
    """A check that ran, with its description and the number of violations that it found."""

    name: str
    about: str
    findings: int


@dataclass(slots=True)
class Result:
    """The result of one simulation run.

    ``replay`` is the command that reproduces it, ``is_whole`` is false if it stopped early, and ``counters`` counts
    frames, bytes, commands and faults.
    """

    scenario: str
    about: str
    seed: int
    nodes: int
    deployments: int
    version: str
    replay: str
    formed_s: float = 0.0
    simulated_s: float = 0.0
    real_s: float = 0.0
    is_whole: bool = True
    samples: list[Sample] = field(default_factory=list)
    recoveries: list[Recovery] = field(default_factory=list)
    happenings: list[TimelineEvent] = field(default_factory=list)
    promises: list[Promise] = field(default_factory=list)
    checks: list[Check] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    counters: dict[str, int] = field(default_factory=dict)
    trace: str = ""

    @property
    def passed(self) -> bool:
        """Whether the run completed and no check found a violation."""
        return self.is_whole and not self.findings

    def to_json(self, indent: int | None = 1) -> str:
        """Serialize the result as a JSON object that ``from_json`` reads. ``indent=None`` gives a single line."""
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=indent)


def from_json(text: str) -> Result:
    """Parse a result written by this version's ``to_json``. Raises ``ValueError`` for anything else."""
    table = json.loads(text)
    if not isinstance(table, dict) or table.pop("format", None) != FORMAT:
        raise ValueError(f"invalid simulation result: expected format {FORMAT}")
    lists: Mapping[str, type[Any]] = {
        "samples": Sample,
        "recoveries": Recovery,
        "happenings": TimelineEvent,
        "promises": Promise,
        "checks": Check,
        "findings": Finding,
    }
    try:
        return Result(**{**table, **{name: [kind(**row) for row in table[name]] for name, kind in lists.items()}})
    except (KeyError, TypeError) as error:
        raise ValueError(f"invalid simulation result: {error}") from error
