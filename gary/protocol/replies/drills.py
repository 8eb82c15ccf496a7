"""Replies about drills, and their part of a status."""

from typing import NotRequired, TypedDict, final


class ComparedData(TypedDict):
    """A size is None if that side has no such data, or for the reason in ``unavailable``."""

    name: str
    slot: str
    size_bytes: int | None
    files: int | None
    live_size_bytes: int | None
    live_files: int | None
    unavailable: str | None


class CheckOutcome(TypedDict):
    """What a check has printed in one instance, or else the ``error`` with which it has failed."""

    output: str
    error: str


class CheckRow(TypedDict):
    service: str
    command: list[str]
    drill: CheckOutcome
    live: CheckOutcome
    failure: str


class LeftOutService(TypedDict):
    service: str
    reason: str
    has_data: bool


class LastOutput(TypedDict):
    slot: str
    lines: list[str]


class DrillReport(TypedDict):
    """``docs/reference/api.md`` describes the fields."""

    name: str
    instance: str
    node_name: str
    source: str
    backup: str | None
    snapshot: NotRequired[str | None]
    generation: NotRequired[int | None]
    data_age_s: int | None
    healthy_after_s: float | None
    is_kept: bool
    failures: list[str]
    volumes: list[ComparedData]
    checks: list[CheckRow]
    left_out: list[LeftOutService]
    not_checked: list[str]
    logs: list[LastOutput]


@final
class DrillReply(DrillReport):
    passed: bool


class DrillRow(TypedDict):
    """The last drill from one ``source``. ``checks`` is their number."""

    source: str
    passed: bool
    failure: str
    checks: int
    ended_at: int
    age_s: int
    node_name: str


class StatusOfDrills(TypedDict, total=False):
    """An application that has had a drill has ``drills``. The instance of a drill has ``drill_of``."""

    drills: list[DrillRow]
    drill_of: str


# Between nodes


class RunCheckReply(TypedDict):
    output: str


class MeasureLiveReply(TypedDict):
    """A row has the kind, the name, the slot, the bytes and the number of files."""

    data: list[list[object]]
