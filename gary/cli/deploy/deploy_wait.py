"""Wait for a deployment to converge after ``gary deploy``: poll its status, show progress, and time out.

``wait_until_converged`` polls the status, ``DeployWatch`` decides whether to keep waiting, and a ``ProgressView``
displays it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client, brief_status
from gary.cli.containers import failed_container_logs
from gary.cli.deploy import rolling_update_status
from gary.cli.deploy.progress_output import service_summaries
from gary.cli.deploy.progress_views import progress_view
from gary.cli.exit_codes import TRANSIENT_ERRORS, AgentUnreachable, JobFailed, NotConverged
from gary.cli.networks.network_output import network_warnings
from gary.cli.replication.replication_output import restore_advice
from gary.cli.status.problems_output import causes_with_fixes
from gary.cli.status.replica_table import problem_lines
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.model.problem_codes import ProblemCode
from gary.model.reasons import ReasonCode
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import SlotRow, StatusReply

# The default of --timeout is in deploy_steps, because this module is loaded only when a command waits.
POLL_INTERVAL_S = 0.2
FIRST_POLL_INTERVAL_S = 0.1
"""Pauses grow from this to ``POLL_INTERVAL_S``, so a quick deploy ends soon and a slow one costs the agent little."""
SLOTS_PER_POLL = 25
"""The cost of a status grows with the replicas. With more than this many, the pauses grow too, up to fivefold."""
STALL_TIMEOUT_S = 15.0
"""A deploy counts as stuck when nothing has changed for this long and nothing is in progress.

This is longer than one round of finding nodes for replicas, and short enough for a user to wait.
"""
AGENT_DOWN_TIMEOUT_S = 5.0
"""How long the CLI keeps polling an unreachable agent. A restarted agent responds within this time."""
EVIDENCE_S = 1.0
"""After a crash, the deploy waits this long for the host to save the container's logs."""

_PAUSE_SHARE = 0.03
"""The length of a pause as a share of the time waited so far."""
_PROBLEM_STATES = frozenset({"failing", "unkept", "held"})
_SETTLED_STATES = _PROBLEM_STATES | {"healthy", "completed", "scheduled", "withdrawn"}


class Progress(StrEnum):
    GOING_ON = "going on"
    WHOLE = "whole"
    STUCK = "stuck"
    LATE = "late"
    JOB_FAILED = "job failed"
    CRASHED = "crashed"
    REPLACED = "replaced"


class DeployWatch:
    """Decides from successive statuses whether a deploy has converged, failed, stalled or timed out.

    ``generation`` is the version number of the deploy. Two concurrent deploys can get the same number, so ``stamp``
    tells them apart if the agent provides one.
    """

    def __init__(self, generation: int, timeout_s: float, now: float, stamp: str | None = None) -> None:
        self._stamp = stamp
        self._generation = generation
        self._deadline = now + timeout_s
        self._snapshot: object = None
        self._crashed_at = math.inf
        self.unchanged_since = now

    def judge(self, status: StatusReply | None, now: float) -> Progress:
        """Return the deploy's progress, given the latest status.

        ``status`` is None if the request failed. If requests keep failing, the deploy counts as stuck.
        """
        if status is not None and _is_deployed(status) and self.is_awaited(status):
            return Progress.WHOLE
        if status is not None and not self.is_awaited(status) and self.is_later(status["generation"]):
            return Progress.REPLACED
        if status is not None and self.is_awaited(status) and _jobs(status, "failed"):
            return Progress.JOB_FAILED
        if status is not None and self.is_awaited(status) and rolling_update_status.crashed(status):
            self._crashed_at = min(self._crashed_at, now)
            if now >= self._crashed_at + EVIDENCE_S:
                return Progress.CRASHED
        snapshot = None if status is None else _snapshot(status)
        if snapshot != self._snapshot or (status is not None and not _is_settled(status)):
            self._snapshot, self.unchanged_since = snapshot, now
        if now >= self._deadline:
            return Progress.LATE
        return Progress.STUCK if now - self.unchanged_since >= STALL_TIMEOUT_S else Progress.GOING_ON

    def is_awaited(self, status: StatusReply) -> bool:
        """Whether ``status`` describes the deploy that is being waited for, or the rollback of that deploy."""
        if self._stamp:
            is_current = self._stamp in (status["stamp"], *status.get("merged_stamps", ()))
            return is_current or rolling_update_status.was_rolled_back(status, self._stamp)
        return status["generation"] == self._generation

    def is_later(self, generation: int) -> bool:
        return generation > self._generation


def _is_deployed(status: StatusReply) -> bool:
    return status["state"] == "whole" or status.get("is_deployed", False)


def _jobs(status: StatusReply, progress: str) -> list[SlotRow]:
    return [slot for slot in status["slots"] if slot.get("job") == progress]


def _snapshot(status: StatusReply) -> object:
    slots = [(slot["slot"], slot["state"], slot["node"], slot["current"], slot["reason"]) for slot in status["slots"]]
    return slots, transferred_bytes(status)


def transferred_bytes(status: StatusReply) -> list[int]:
    """Return the bytes stored so far of each image and large file. The result changes while transfers make progress."""
    return [row["stored_bytes"] for row in (*status["images"], *status["large_files"])]


def _is_settled(status: StatusReply) -> bool:
    """Whether the deploy cannot converge without an outside event, usually because nothing is in progress."""
    if any(slot["reason_code"] == ReasonCode.NOT_COPIED for slot in status["slots"]):
        return True
    if rolling_update_status.are_in_progress(status) or _is_failing_over(status):
        return False
    if any(row["code"] == ProblemCode.ADDRESS_NOT_HELD for row in status["problems"]):
        return False  # A claim command may still be running. It has its own time limit.
    if status["state"] == "converging" and any(
        group["mode"] and not group["is_replicated"] for group in status.get("replication", ())
    ):
        return False
    slots = status["slots"]
    if any(slot["reason_code"] == ReasonCode.WAITING_FOR_CONTENT for slot in slots):
        return False
    states = [
        "scheduled" if slot["reason_code"] == ReasonCode.SCHEDULED else slot.get("job") or slot["state"]
        for slot in slots
        if slot["reason_code"] != ReasonCode.WAITING_FOR_SLOT
    ]
    # A replica that waits for another one counts as in progress unless some replica has a problem, because a job may
    # run for a long time.
    return _SETTLED_STATES.issuperset(states) and (len(states) == len(slots) or not _PROBLEM_STATES.isdisjoint(states))


def _is_failing_over(status: StatusReply) -> bool:
    """Whether a replica is about to start on another host. That first waits for a lease to end, or for an agent."""
    waits = (group["waiting"] for group in status.get("replication", ()))
    is_taking_over = any(wait and wait["code"] == "taking_over" for wait in waits)
    return is_taking_over or any(slot.get("awaits_failover") for slot in status["slots"])


def wait_until_converged(
    client: Client,
    app: str,
    generation: int,
    timeout_s: float,
    *,
    stamp: str | None = None,
    rollback_plan: str = "",
    is_verbose: bool = False,
    narrowed: Callable[[StatusReply], StatusReply] = lambda status: status,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> StatusReply:
    """Poll until ``app`` has converged at ``generation``, showing progress, and return the final status.

    Raises ``NotConverged`` with the causes, the running replicas and the ``rollback_plan`` hint. If the status becomes
    unavailable, raises that error instead. ``narrowed`` returns the part of a status that counts.
    """
    started = clock()
    watch = DeployWatch(generation, timeout_s, started, stamp)
    view = progress_view(is_verbose=is_verbose, clock=clock)
    try:
        while True:
            answer = status_or_error(client, app)
            status = None
            if not isinstance(answer, GaryError):
                status = answer = narrowed(answer)
                view.update(status)
            progress = watch.judge(status, clock())
            if (
                status is not None
                and progress is Progress.WHOLE
                and not rolling_update_status.was_rolled_back(status, stamp)
            ):
                return status
            unchanged_s = clock() - watch.unchanged_since
            is_agent_down = isinstance(answer, AgentUnreachable) and unchanged_s >= AGENT_DOWN_TIMEOUT_S
            if progress is not Progress.GOING_ON or is_agent_down:
                break
            sleep(_pause_s(clock() - started, 0 if status is None else len(status["slots"])))
    finally:
        view.close()
    if isinstance(answer, GaryError):
        raise status_unavailable_error(app, answer, unchanged_s)
    if rolling_update_status.was_rolled_back(answer, stamp):
        evidence = failed_container_logs.evidence(client, app, answer)
        raise NotConverged(*rolling_update_status.rollback_message(app, answer, evidence), *restore_advice(answer))
    if not watch.is_awaited(answer):
        raise NotConverged(*_superseded_message(app, generation, answer, progress))
    waited_s, evidence = clock() - started, failed_container_logs.evidence(client, app, answer)
    raise _not_converged_error(answer, _not_converged_message(app, answer, progress, waited_s, rollback_plan, evidence))


def _pause_s(waited_s: float, slots: int) -> float:
    factor = min(max(1.0, slots / SLOTS_PER_POLL), 5.0)
    return factor * min(max(FIRST_POLL_INTERVAL_S, waited_s * _PAUSE_SHARE), POLL_INTERVAL_S)


def _not_converged_error(status: StatusReply, lines: Sequence[str]) -> NotConverged:
    for job in (*_jobs(status, "failed"), *_jobs(status, "failing")):
        if 0 < (code := job.get("exit_code") or 0) < 256:
            return JobFailed(lines, job["slot"], code)
    return NotConverged(*lines)


def status_or_error(client: Client, app: str) -> StatusReply | AgentUnreachable | CommandError:
    """Return the deployment's status, or the error if it may be temporary. Other errors are raised."""
    try:
        return brief_status(client, app)
    except AgentUnreachable as error:
        return error
    except CommandError as error:
        if error.code in TRANSIENT_ERRORS and not error.details.get("was_removed"):
            return error
        raise


def status_unavailable_error(app: str, error: GaryError, silent_s: float) -> GaryError:
    """Return the error to report when a deployment's status has been unavailable for ``silent_s`` seconds."""
    if isinstance(error, AgentUnreachable):
        command = shell_command("gary status {}", app)
        hint = f"the deploy continues without this agent; run '{command}' on another node"
        return AgentUnreachable("the agent on this host stopped responding", hint)
    if isinstance(error, CommandError) and error.code is ErrorCode.NOT_FOUND:
        return error
    return NotConverged(
        f"{app}: none of the deployment's nodes responded for {silent_s:.0f} s; check them with 'gary nodes'"
    )


def _superseded_message(app: str, generation: int, status: StatusReply, progress: Progress) -> list[str]:
    outcome = "was replaced by a later change" if progress is Progress.REPLACED else "is not in effect"
    lost = (row["cause"] for row in status["other_problems"] if row["code"] == ProblemCode.COMMAND_OVERRIDDEN)
    return [
        f"{app}: this deploy (generation {generation}) {outcome}.",
        *(f"  {cause}" for cause in lost),
        f"The current generation {status['generation']} is "
        f"'{status['state']}'; to see where it came from, run: {shell_command('gary events {}', app)}",
    ]


def _not_converged_message(
    app: str, status: StatusReply, progress: Progress, waited_s: float, rollback_plan: str, evidence: Sequence[str]
) -> list[str]:
    is_stuck = progress is Progress.STUCK
    why = f"nothing has changed for {STALL_TIMEOUT_S:.0f} s" if is_stuck else f"timed out after {waited_s:.0f} s"
    if progress is Progress.JOB_FAILED:
        why = f"job {_jobs(status, 'failed')[0]['slot']} failed"
    if progress is Progress.CRASHED:
        why = f"the update of {rolling_update_status.crashed(status)[0]} has failed"
    causes = (*causes_with_fixes(status), *rolling_update_status.lines(status), *problem_lines(status))
    details = [f"  {line}" for line in causes]
    unreplicated = (group for group in status.get("replication", ()) if not group["is_replicated"])
    details += [f"  {group['name']}: {why}" for group in unreplicated for why in group["problems"]]
    details += ["Running replicas:", *(f"  {line}" for line in service_summaries(status)), *network_warnings(status)]
    outcome = "was deployed, but is degraded" if status["converged"] else "did not converge"
    lines = [f"{app} {outcome}: {why}.", *details, *evidence]
    failing = [slot["slot"] for slot in status["slots"] if slot["state"] == "failing" and not slot.get("paused")]
    if failing and not evidence:
        command = shell_command("gary logs {}/{}", app, failing[0])
        lines.append(f"To see the container's logs, if it started: {command}")
    lines.append(f"The application stays deployed. To follow it: {shell_command('gary status {} --watch', app)}")
    return [*lines, *filter(None, [rollback_plan]), *restore_advice(status)]
