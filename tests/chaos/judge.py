"""Judges a recording. These are pure functions; ``docs/internals/chaos.md`` explains the rules."""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from tests.chaos.recording import (
    JOB_INTERVAL_S,
    MAX_DATA_LOSS_S,
    REQUEST_INTERVAL_S,
    ROUTES,
    STATUS_INTERVAL_S,
    Exemption,
    Recording,
    Request,
    Step,
)

NETWORK_LIMIT_S, HOST_LIMIT_S, REPLICATED_LIMIT_S = 10.0, 30.0, 60.0


@dataclass
class Verdict:
    """The figures of one step, with the longest outage of each route. It has passed if there are no ``failures``."""

    step: Step
    failures: list[str]
    outages_s: dict[str, float] = field(default_factory=dict)
    false_whole_s: float = 0.0
    exempt_failures: int = 0
    lost_writes: int = 0
    stale_reads: int = 0


def judge(recording: Recording, step: Step) -> Verdict:
    verdict = Verdict(step, list(step.problems))
    requests = [each for each in recording.requests if step.began_at <= each.ended_at < step.ended_at]
    if not requests:
        verdict.failures.append("the client sent no request")
    times = (step.began_at, step.injected_at, step.repaired_at, step.ended_at)
    for phase, (begin, end) in zip(("preparation", "fault", "repair"), itertools.pairwise(times), strict=True):
        in_phase = [each for each in requests if begin <= each.ended_at < end]
        _judge_outages(recording, in_phase, phase, verdict)
        _judge_statuses(recording, in_phase, phase, verdict)
    verdict.failures += [f"{route} did not recover before the repair" for route in step.unrecovered]
    if step.holders is not None and len(step.holders) != 1:
        verdict.failures.append(f"after the repair, the address was on {' and '.join(step.holders) or 'no host'}")
    for route in step.stored:
        _judge_data(recording, route, verdict)
    delay_s = job_delay_s(recording, step.began_at, step.ended_at)
    if delay_s > HOST_LIMIT_S * recording.slack:
        verdict.failures.append(f"a run of the scheduled job was at least {delay_s:.0f} s late")
    return verdict


def limit_s(recording: Recording, step: Step, route: str) -> float:
    """Return the longest outage that is allowed. A store gets more time only if the fault has hit its home."""
    return recording.slack * (REPLICATED_LIMIT_S if route in step.homes else step.limit_s)


def failed(requests: Iterable[Request], exemptions: Sequence[Exemption]) -> list[Request]:
    """Return the requests that failed and are not exempt."""

    def covers(exemption: Exemption, request: Request) -> bool:
        overlaps = exemption.began_at <= request.ended_at and request.sent_at <= (exemption.ended_at or math.inf)
        return overlaps and exemption.entry == request.entry

    return [each for each in requests if each.error and not any(covers(one, each) for one in exemptions)]


def outage_s(failures: Sequence[Request]) -> float:
    """Return the time from the first failure to the request after the last one, whatever succeeded in between."""
    times = [each.sent_at for each in failures]
    return max(times) - min(times) + REQUEST_INTERVAL_S if times else 0.0


def job_delay_s(recording: Recording, begin: float, end: float) -> float:
    """Return the longest delay, as known at ``end``, of the runs that were due since ``begin``."""
    if recording.job_runs is None:
        return 0.0
    due = range(math.ceil(begin / JOB_INTERVAL_S) * JOB_INTERVAL_S, math.ceil(end), JOB_INTERVAL_S)
    return max((min(run for run in (*recording.job_runs, end) if run >= at) - at for at in due), default=0.0)


def _judge_outages(recording: Recording, requests: Sequence[Request], phase: str, verdict: Verdict) -> None:
    counted = failed(requests, recording.exemptions)
    verdict.exempt_failures += len(failed(requests, ())) - len(counted)
    for route in sorted({each.route for each in requests}, key=ROUTES.index):
        failures = [each for each in counted if each.route == route]
        took_s, allowed_s = outage_s(failures), limit_s(recording, verdict.step, route)
        verdict.outages_s[route] = max(took_s, verdict.outages_s.get(route, 0.0))
        if took_s > allowed_s:
            entries = sorted(Counter(each.entry for each in failures).items())
            verdict.failures.append(
                f"{route} failed for {took_s:.1f} s after the {phase} (limit {allowed_s:g} s): "
                f"{', '.join(f'{count} at {entry}' for entry, count in entries)}; last error: {failures[-1].error}"
            )


def _judge_statuses(recording: Recording, requests: Sequence[Request], phase: str, verdict: Verdict) -> None:
    failures = failed(requests, [each for each in recording.exemptions if not each.is_member])
    seconds = {int(each.sent_at) for each in failures}
    wrong = Counter(each.host for each in recording.statuses if each.state == "whole" and int(each.at) in seconds)
    for host, count in wrong.most_common(1):
        wrong_s, allowed_s = count * STATUS_INTERVAL_S, verdict.step.limit_s * recording.slack
        verdict.false_whole_s = max(verdict.false_whole_s, wrong_s)
        if wrong_s > allowed_s:
            verdict.failures.append(
                f"{host} said whole for {wrong_s:g} s while requests failed after the {phase} (limit {allowed_s:g} s)"
            )


def _judge_data(recording: Recording, route: str, verdict: Verdict) -> None:
    step = verdict.step
    requests = [each for each in recording.requests if each.route == route and each.ended_at < step.ended_at]
    lost = _missing(requests, step, route)
    earlier = [each for each in recording.steps if each.ended_at <= step.began_at and route in each.stored]
    if earlier:
        lost -= _missing(requests, earlier[-1], route)
    verdict.lost_writes += len(lost)
    if step.destroys_data and route in step.homes:
        oldest = step.injected_at - MAX_DATA_LOSS_S
        lost = {each for each in lost if each.ended_at < oldest or each.sent_at > step.in_place_at}
    if lost:
        times = [each.ended_at - step.injected_at for each in lost]
        verdict.failures.append(
            f"{route} lost {len(lost)} writes, acknowledged {min(times):+.1f} to {max(times):+.1f} s from the fault"
        )
    stored = set(step.stored[route])
    if stale := sum(each.missed in stored for each in requests if each.ended_at >= step.began_at):
        verdict.stale_reads += stale
        verdict.failures.append(f"{route} served {stale} stale reads")


def _missing(requests: Iterable[Request], step: Step, route: str) -> set[Request]:
    stored = set(step.stored[route])
    return {each for each in requests if not each.error and each.ended_at < step.ended_at and each.write not in stored}
