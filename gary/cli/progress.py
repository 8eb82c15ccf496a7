"""The progress of a deployment until it is whole: asked for again and again, judged, and shown.

``wait_until_whole`` asks for the status, ``Watch`` judges whether to go on waiting, and a ``ProgressView`` shows it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Protocol

from gary.cli import failures, updates
from gary.cli.client import Answer, Client, brief_status
from gary.cli.exits import PASSING_ERRORS, AgentUnreachable, JobFailed, NotConverged
from gary.cli.output.deploy_progress import progress_page, service_summaries
from gary.cli.output.networks import network_warnings
from gary.cli.output.slots import REASON_LENGTH_MAX, problem_lines, slot_line
from gary.cli.terminal import is_watched, say, talk_console, wrapped
from gary.errors import CommandError, ErrorCode, GaryError
from gary.reasons import ReasonCode, code_of

if TYPE_CHECKING:
    from rich.console import Console

POLL_INTERVAL_S = 0.2
SETTLE_S = 15.0
"""If nothing has changed for so long and nothing is under way, nothing will. It is longer than one round of calling for
volunteers, and shorter than a person's patience."""
AGENT_AWAY_S = 5.0
"""An agent that was restarted answers by then."""

_TROUBLES = frozenset({"failing", "unkept", "held"})
_SETTLED_STATES = _TROUBLES | {"healthy", "completed", "withdrawn"}


class Progress(StrEnum):
    GOING_ON = "going on"
    WHOLE = "whole"
    STUCK = "stuck"
    LATE = "late"
    JOB_FAILED = "job failed"
    REPLACED = "replaced"


class Watch:
    """Judges the progress of a deployment to ``generation``, by one status after the other.

    Of two deploys at once both are told the same number. Their ``stamp`` differs, where the agent says one.
    """

    def __init__(self, generation: object, timeout_s: float, now: float, stamp: object = None) -> None:
        self._stamp = stamp
        self._generation = generation
        self._deadline = now + timeout_s
        self._picture: object = None
        self.unchanged_since = now

    def judge(self, status: Answer | None, now: float) -> Progress:
        """``status`` None: there was no answer. If that does not change either, the deployment counts as stuck."""
        if status is not None and status.get("state") == "whole" and self.is_awaited(status):
            return Progress.WHOLE
        if status is not None and not self.is_awaited(status) and self.is_later(status.get("generation")):
            return Progress.REPLACED
        if status is not None and self.is_awaited(status) and _jobs(status, "failed"):
            return Progress.JOB_FAILED
        picture = None if status is None else _picture(status)
        if picture != self._picture or (status is not None and not _is_settled(status)):
            self._picture, self.unchanged_since = picture, now
        if now >= self._deadline:
            return Progress.LATE
        return Progress.STUCK if now - self.unchanged_since >= SETTLE_S else Progress.GOING_ON

    def is_awaited(self, status: Answer) -> bool:
        """Whether ``status`` is of the generation that is waited for, or of the way back from it."""
        if self._stamp and status.get("stamp"):
            return status["stamp"] == self._stamp or updates.has_gone_back(status, self._stamp)
        return status.get("generation") == self._generation

    def is_later(self, generation: object) -> bool:
        return isinstance(generation, int) and isinstance(self._generation, int) and generation > self._generation


def _jobs(status: Answer, progress: str) -> list[Answer]:
    return [slot for slot in status.get("slots", ()) if slot.get("job") == progress]


def _picture(status: Answer) -> object:
    keys = ("slot", "state", "node", "current", "reason")
    return [tuple(slot.get(key) for key in keys) for slot in status.get("slots", ())], arrived(status)


def arrived(status: Answer) -> list[object]:
    """Changes for as long as images or files travel."""
    return [row.get("stored_bytes") for key in ("images", "large_files") for row in status.get(key, ())]


def _is_settled(status: Answer) -> bool:
    """Whether nothing is under way: every slot stays as it is unless something from outside changes."""
    if updates.are_under_way(status):
        return False
    slots = status.get("slots", ())
    if any(_reason_code(slot) == ReasonCode.WAITING_FOR_CONTENT for slot in slots):
        return False
    states = [
        slot.get("job") or slot.get("state") for slot in slots if _reason_code(slot) != ReasonCode.WAITING_FOR_SLOT
    ]
    # Who waits for another slot is under way for as long as nothing is wrong with the others: a job may take long.
    return _SETTLED_STATES.issuperset(states) and (len(states) == len(slots) or not _TROUBLES.isdisjoint(states))


def _reason_code(slot: Answer) -> str:
    """Agents before 0.5 send no ``reason_code``. Their ``reason`` starts with the stored reason."""
    return str(slot.get("reason_code") or code_of(str(slot.get("reason") or "")))


class ProgressView(Protocol):
    def update(self, status: Answer) -> None: ...

    def close(self) -> None: ...


class ProgressLines:
    """A line for each slot whose state has changed: for logs and pipes."""

    def __init__(self) -> None:
        self._shown: dict[object, tuple[object, ...]] = {}
        self._reasons: set[str] = set()

    def update(self, status: Answer) -> None:
        for slot in status.get("slots", ()):
            now = (slot.get("job") or slot.get("state"), slot.get("node_name"), slot.get("current"), slot.get("reason"))
            if self._shown.get(slot.get("slot")) != now:
                self._shown[slot.get("slot")] = now
                reason = str(slot.get("reason") or "")
                is_told = len(reason) > REASON_LENGTH_MAX and reason in self._reasons
                self._reasons.add(reason)
                say(slot_line({**slot, "reason": "as above"} if is_told else slot))

    def close(self) -> None:
        pass


class ProgressTable:
    """A table of all slots, redrawn in place: for a person at a terminal."""

    def __init__(self, console: Console) -> None:
        from rich.live import Live

        self._live = Live(console=console, auto_refresh=False, transient=True)
        self._live.start()

    def update(self, status: Answer) -> None:
        from rich.control import Control
        from rich.segment import ControlType

        self._live.update(progress_page(status, self._live.console.height), refresh=True)
        # The terminal writes ^C at the cursor. Behind a line as wide as itself that would make one line more.
        self._live.console.control(Control(ControlType.CARRIAGE_RETURN))

    def close(self) -> None:
        self._live.update("")  # It would be drawn once more, and whole: more than can be taken back if it is long.
        self._live.stop()


def wait_until_whole(
    client: Client,
    app: str,
    generation: object,
    timeout_s: float,
    *,
    stamp: object = None,
    rollback_plan: str = "",
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> Answer:
    """The status in which ``app`` is whole at ``generation``.

    Raises ``NotConverged``, with the causes, what runs, and ``rollback_plan``. If the status cannot be
    had any more, it raises the reason.
    """
    started = clock()
    watch = Watch(generation, timeout_s, started, stamp)
    view: ProgressView = ProgressTable(talk_console()) if is_watched() else ProgressLines()
    try:
        while True:
            answer = status_or_error(client, app)
            status = None if isinstance(answer, GaryError) else answer
            if status is not None:
                view.update(status)
            progress = watch.judge(status, clock())
            if status is not None and progress is Progress.WHOLE and not updates.has_gone_back(status, stamp):
                return status
            unchanged_s = clock() - watch.unchanged_since
            is_away = isinstance(answer, AgentUnreachable) and unchanged_s >= AGENT_AWAY_S
            if progress is not Progress.GOING_ON or is_away:
                break
            sleep(POLL_INTERVAL_S)
    finally:
        view.close()
    if isinstance(answer, GaryError):
        raise why_unknown(app, answer, unchanged_s)
    if updates.has_gone_back(answer, stamp):
        raise NotConverged(updates.what_has_gone_back(app, answer, failures.evidence(client, app, answer)))
    if not watch.is_awaited(answer):
        raise NotConverged(_what_runs_instead(app, generation, answer, progress))
    waited_s, evidence = clock() - started, failures.evidence(client, app, answer)
    raise _not_whole(answer, _what_is_missing(app, answer, progress, waited_s, rollback_plan, evidence))


def _not_whole(status: Answer, message: str) -> NotConverged:
    for job in (*_jobs(status, "failed"), *_jobs(status, "failing")):
        if job.get("exit_code") in range(1, 256):
            return JobFailed(message, str(job.get("slot")), int(job["exit_code"]))
    return NotConverged(message)


def status_or_error(client: Client, app: str) -> Answer | AgentUnreachable | CommandError:
    """The status, or an error that may pass."""
    try:
        return brief_status(client, app)
    except AgentUnreachable as error:
        return error
    except CommandError as error:
        if error.code in PASSING_ERRORS:
            return error
        raise


def why_unknown(app: str, error: GaryError, silent_s: float) -> GaryError:
    if isinstance(error, AgentUnreachable):
        hint = f"the deployment goes on without it: 'gary status {app}' on another node"
        return AgentUnreachable("the agent here does not answer any more", hint)
    if isinstance(error, CommandError) and error.code is ErrorCode.NOT_FOUND:
        return error
    return NotConverged(f"{app}: no node that holds it answered for {silent_s:.0f} s; gary nodes says who is there")


def _what_runs_instead(app: str, generation: object, status: Answer, progress: Progress) -> str:
    what = "was replaced by a later change" if progress is Progress.REPLACED else "is not in effect"
    return (
        f"{app}: this change (generation {generation}) {what}.\n"
        f"Generation {status.get('generation')} is {status.get('state')}; where it came from: gary events {app}"
    )


def _what_is_missing(
    app: str, status: Answer, progress: Progress, waited_s: float, rollback_plan: str, evidence: Sequence[str]
) -> str:
    is_stuck = progress is Progress.STUCK
    why = f"nothing has changed for {SETTLE_S:.0f} s" if is_stuck else f"the time limit of {waited_s:.0f} s is over"
    if progress is Progress.JOB_FAILED:
        why = f"the job {_jobs(status, 'failed')[0].get('slot')} has failed"
    told = [f"  {line}" for line in (*updates.lines(status), *problem_lines(status))]
    told += ["What runs:", *(f"  {line}" for line in service_summaries(status)), *network_warnings(status)]
    lines = [f"{app} is not whole: {why}.", *map(wrapped, told), *evidence]
    failing = [
        one.get("slot") for one in status.get("slots", ()) if one.get("state") == "failing" and not one.get("paused")
    ]
    if failing and not evidence:
        lines.append(f"What it wrote, if it ran: gary logs {app}/{failing[0]}")
    lines.append(f"It stays deployed like this: gary status {app} --watch")
    return "\n".join([*lines, rollback_plan] if rollback_plan else lines)
