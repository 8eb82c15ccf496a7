"""Judges a recording. These are pure functions.

- Outage: The time from a route's first failed request to its last, even if others succeed in between. The fault and its
  repair are measured separately. Limit: 10 s for a network fault, 30 s for another, plus the length of an event's
  interruption. At least 60 s for a route whose home was hit.
- Lost write: An acknowledged write that is not in the list. Limit: none, unless the home lost its power, disk or agent.
  Then only those of its last 30 s.
- Stale read: A read that misses the last acknowledged write, although that write is in the list. Limit: none.
- False ``whole``: The time for which one host said ``whole`` while requests failed. Limit: 10 s for a network fault,
  30 s for another.
- Active nodes: The hosts whose kernels have the address after the repair. Limit: exactly one.
- Wrong advice: ``gary status`` advises a promotion, although the database serves all requests from 3 s before to 3 s
  after. Limit: none, except on a host that is cut off.
- Hanging subscriber: It misses the message that is published before the repair, or the one after it. Replicas on the
  hosts that were hit must hear only the second. Limit: none. The test itself reconnects the subscriber outside after
  ``power-blackout``, and after its host was exempt (see below).
- Late reset: The time from the end of the database's outage until a replica's subscription is reset. Limit: 5 s.
- Job delay: The time from a scheduled minute to the next run. Limit: 30 s, plus the length of an overload. No limit for
  a run that is due before a cut-off host is back, or before the repair if only a minority has outlived the job's host.

Failed requests at a clone's own address are exempt from the outage. With ``--each-host``, so are those at a host that
is off or whose tunnel is blocked.

Some events have further rules:

- Control: After the event, each route is served for good at most 3 s later than the control's. Except in overloads, no
  replica loses its subscription.
- Same outage: Each route has at most three more seconds with a failed request than the whole control.
- Database: Each database keeps its container and its process.
- Deaths: No agent declares a node dead.
- Requests: No request fails. If a drain moves the floating address, the one round of requests that is open then may
  fail.
- Latency: For the routes of the home, the 95th percentile during the copy is at most twice that on the idle slow link.
- Spread: Three replicas without constraints are on three hosts.

``partition: heal`` allows two homes in a partition. So when its home is cut off, the file server with that setting is
not compared with the control. It may serve stale reads until 30 s after the partition. It may lose the writes of that
time and of the 30 s before the partition, but never all that it had. The time without the home's agent counts as such a
partition, because no fence stops that home.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from tests.chaos.recording import (
    INSIDE,
    JOB_INTERVAL_S,
    ORDERS,
    REQUEST_INTERVAL_S,
    STATUS_INTERVAL_S,
    Exemption,
    Recording,
    Request,
    Rule,
    Status,
    Step,
)

NETWORK_LIMIT_S, HOST_LIMIT_S, REPLICATED_LIMIT_S = 10.0, 30.0, 60.0
ADDRESS_LIMIT_S, ENGINE_RESTART_LIMIT_S = 10.0, 5.0
BEHIND_CONTROL_LIMIT_S = 3.0
LATENCY_FACTOR_MAX = 2.0
LOSS_LIMIT_S = 30.0
"""A home that is destroyed or replaced may lose the writes of this time. The default ``max_data_loss`` allows more."""
TWO_HOMES_LIMIT_S = 30.0
"""With ``heal``, one of two homes has stopped serving this long after the end of a partition."""
POWER_OFF_S = 3.0
"""A host has stopped acknowledging writes this long after its death began."""
ADVICE_WINDOW_S = 3.0
RESET_LIMIT_S = 5.0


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
    served_after_s: dict[str, float] = field(default_factory=dict)
    """For a step with a control, the time from the end of the fault until each route was served for good."""
    latencies_s: tuple[float, float] | None = None
    """The 95th percentiles on the idle slow link and during the copy, for the route where they differ most."""
    control: Verdict | None = None
    """The control's figures. It cannot fail."""
    resets_s: dict[str, float] = field(default_factory=dict)
    """For the subscribers inside and outside, the time from the fault to their last reset before the repair."""


def judge(recording: Recording, step: Step) -> Verdict:
    verdict = Verdict(step, list(step.problems))
    requests = [each for each in recording.requests if step.began_at <= each.ended_at < step.ended_at]
    if not requests:
        verdict.failures.append("the client sent no request")
    for phase, in_phase in _phases(step, requests):
        _judge_outages(recording, in_phase, phase, verdict)
        _judge_statuses(recording, in_phase, phase, verdict)
    if step.control_stored is not None:
        _judge_against_control(recording, requests, verdict)
    _judge_rules(recording, requests, verdict)
    _judge_advice(recording, requests, verdict)
    _judge_subscribers(recording, requests, verdict)
    if len(step.idle) == 2 and step.in_place_at:
        _judge_latency(requests, verdict)
    verdict.failures += [f"{route} did not recover before the repair" for route in step.unrecovered]
    if step.holders is not None and len(step.holders) != 1:
        verdict.failures.append(f"after the repair, the address was on {' and '.join(step.holders) or 'no host'}")
    for route in step.stored:
        _judge_data(recording, route, verdict)
    delay_s = job_delay_s(recording, jobs_due_from(step), step.ended_at)
    event_s = step.in_place_at - step.injected_at if Rule.LATE_STARTS in step.rules else 0.0
    if delay_s > HOST_LIMIT_S * recording.slack + event_s:
        verdict.failures.append(f"a run of the scheduled job was at least {delay_s:.0f} s late")
    return verdict


def limit_s(recording: Recording, step: Step, route: str) -> float:
    """Return the longest outage that is allowed. A store gets more time only if the fault has hit its home."""
    return recording.slack * max(step.limit_s, REPLICATED_LIMIT_S if route in step.homes else 0)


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


def jobs_due_from(step: Step) -> float:
    """Return from when the client can see the job's runs. A run on a host that is cut off does not reach it."""
    if step.job_waits:
        return step.repaired_at
    return step.in_place_at if step.cut_off and step.in_place_at else step.began_at


def job_delay_s(recording: Recording, begin: float, end: float) -> float:
    """Return the longest delay, as known at ``end``, of the runs that were due since ``begin``."""
    if recording.job_runs is None:
        return 0.0
    due = range(math.ceil(begin / JOB_INTERVAL_S) * JOB_INTERVAL_S, math.ceil(end), JOB_INTERVAL_S)
    return max((min(run for run in (*recording.job_runs, end) if run >= at) - at for at in due), default=0.0)


def served_after_s(requests: Sequence[Request], over_at: float) -> float:
    """Return the time from ``over_at`` to the first response since then that no failed request follows."""
    failed_at = max((each.sent_at for each in requests if each.error), default=-math.inf)
    served = (each.ended_at for each in requests if each.sent_at > failed_at and each.ended_at >= over_at)
    return min(served, default=math.inf) - over_at


def _phases(step: Step, requests: Sequence[Request]) -> Iterator[tuple[str, list[Request]]]:
    """Yield the requests that ended in each phase. A route that may wait for an operator begins anew at the repair."""
    again_at = step.again_at or step.repaired_at
    times = itertools.pairwise((step.began_at, step.injected_at, again_at, step.repaired_at, step.ended_at))
    due = [
        each for each in requests if each.route not in step.waiting or not again_at <= each.ended_at < step.repaired_at
    ]
    for phase, (begin, end) in zip(("preparation", "fault", "second fault", "repair"), times, strict=True):
        yield phase, [each for each in due if begin <= each.ended_at < end]


def _judge_against_control(recording: Recording, requests: Sequence[Request], verdict: Verdict) -> None:
    step = verdict.step
    own = [each for each in recording.control if step.began_at <= each.sent_at and each.ended_at < step.ended_at]
    if not own:
        verdict.failures.append("the client sent no request to the control")
        return
    plain = replace(step, stored=step.control_stored, control_stored=None, unrecovered=[], restarted=[], deaths=0)
    control = verdict.control = Verdict(plain, [])
    counted = [each for each in requests if not each.error] + failed(requests, recording.exemptions)
    for route in sorted({each.route for each in own}):
        of_route = [each for each in own if each.route == route]
        control.outages_s[route] = outage_s(failed(of_route, ()))
        control.served_after_s[route] = served_after_s(of_route, step.in_place_at)
        control.lost_writes += len(_missing(of_route, plain, route)) if route in plain.stored else 0
    for route in sorted({each.route for each in requests}.difference(step.diverging)):
        took_s = served_after_s([each for each in counted if each.route == route], step.in_place_at)
        verdict.served_after_s[route] = took_s
        control_s, allowed_s = control.served_after_s[route.partition("-")[0]], BEHIND_CONTROL_LIMIT_S * recording.slack
        down_s, control_down_s = _failing_s(each for each in counted if each.route == route), _failing_s(own)
        if Rule.SAME_OUTAGE in step.rules and down_s > control_down_s + allowed_s:
            verdict.failures.append(
                f"{route} failed for {down_s} s, and the control for {control_down_s} s (limit {allowed_s:g} s more)"
            )
        if Rule.LIKE_CONTROL in step.rules and took_s > control_s + allowed_s:
            verdict.failures.append(
                f"{route} was served {took_s:.1f} s after the fault ended, "
                f"and by the control after {control_s:.1f} s (limit {allowed_s:g} s more)"
            )


def _failing_s(requests: Iterable[Request]) -> int:
    """Count the seconds with a failed request. An overload comes in bursts, and the time between them is served."""
    return len({int(each.sent_at) for each in requests if each.error})


def _were_open_at_address_move(step: Step, failures: Sequence[Request]) -> bool:
    """Whether all ``failures`` are from one round of requests during the move, which resets open connections."""
    if not step.address_move:
        return False
    begin, end = step.address_move
    rounds = {each.sent_at // REQUEST_INTERVAL_S for each in failures}
    return len(rounds) == 1 and all(begin <= each.ended_at and each.sent_at <= end for each in failures)


def _judge_rules(recording: Recording, requests: Sequence[Request], verdict: Verdict) -> None:
    step = verdict.step
    if Rule.SAME_DATABASE in step.rules and step.restarted:
        verdict.failures.append(f"the database restarted: {', '.join(step.restarted)}")
    if Rule.NO_DEATH in step.rules and step.deaths:
        verdict.failures.append(f"a live node was declared dead {step.deaths} times")
    failures = failed(requests, recording.exemptions)
    if Rule.NO_FAILED_REQUEST in step.rules and failures and not _were_open_at_address_move(step, failures):
        verdict.failures.append(f"{len(failures)} of {len(requests)} requests failed; last error: {failures[-1].error}")
    if len(set(step.replica_hosts)) < len(step.replica_hosts):
        verdict.failures.append(f"the replicas were not spread: {', '.join(map(str, step.replica_hosts))}")


def _judge_subscribers(recording: Recording, requests: Sequence[Request], verdict: Verdict) -> None:
    step = verdict.step
    for phase, names in step.hanging.items():
        verdict.failures += [f"the subscriber at {name} heard no message after the {phase}" for name in names]
    resets = (each for each in recording.reconnections if step.injected_at <= each.at < step.repaired_at)
    for each in sorted(resets, key=lambda each: each.at):
        verdict.resets_s["inside" if each.subscriber.startswith(INSIDE) else "outside"] = each.at - step.injected_at
    if Rule.SAME_SUBSCRIPTIONS in step.rules and "inside" in verdict.resets_s:
        verdict.failures.append("a subscriber lost its connection to the database")
    failures = (each for each in failed(requests, recording.exemptions) if each.route == ORDERS)
    failed_at = [each.sent_at for each in failures if step.injected_at <= each.sent_at < step.repaired_at]
    if failed_at and "inside" in verdict.resets_s:
        late_s = step.injected_at + verdict.resets_s["inside"] - max(failed_at) - REQUEST_INTERVAL_S
        if late_s > RESET_LIMIT_S * recording.slack:
            verdict.failures.append(f"a subscriber was reset {late_s:.1f} s after the database served again")


def _judge_advice(recording: Recording, requests: Sequence[Request], verdict: Verdict) -> None:
    """The home is serving if it answered all requests in time, both just before and just after the advice."""
    step, orders = verdict.step, [each for each in requests if each.route == ORDERS]

    def is_wrong(status: Status) -> bool:
        is_cut_off = status.host in step.cut_off and status.at <= step.in_place_at
        near = [each for each in orders if abs(each.sent_at - status.at) <= ADVICE_WINDOW_S]
        has_served = any(each.ended_at < status.at for each in near)
        return not is_cut_off and has_served and not any(each.error for each in near)

    wrong = [each for each in recording.statuses if each.advises_promotion and is_wrong(each)]
    if wrong:
        hosts = " and ".join(sorted({each.host for each in wrong}))
        verdict.failures.append(
            f"{hosts} advised a promotion {len(wrong)} times while the home was serving, "
            f"first {wrong[0].at - step.injected_at:+.1f} s from the fault"
        )


def _judge_latency(requests: Sequence[Request], verdict: Verdict) -> None:
    def percentile_s(route: str, begin: float, end: float) -> float:
        own = sorted(e.ended_at - e.sent_at for e in requests if e.route == route and begin <= e.sent_at < end)
        return own[math.ceil(0.95 * len(own)) - 1]

    step = verdict.step
    figures = {
        route: (percentile_s(route, *step.idle), percentile_s(route, step.idle[1], step.in_place_at))
        for route in sorted({each.route for each in requests if each.route in step.homes})
    }
    verdict.latencies_s = max(figures.values(), key=lambda pair: pair[1] / pair[0])
    for route, (idle_s, copying_s) in figures.items():
        if copying_s > LATENCY_FACTOR_MAX * idle_s:
            verdict.failures.append(
                f"the 95th percentile of {route} rose from {idle_s * 1000:.0f} to {copying_s * 1000:.0f} ms "
                f"(limit {LATENCY_FACTOR_MAX:g} times)"
            )


def _judge_outages(recording: Recording, requests: Sequence[Request], phase: str, verdict: Verdict) -> None:
    counted = failed(requests, recording.exemptions)
    verdict.exempt_failures += len(failed(requests, ())) - len(counted)
    for route in sorted({each.route for each in requests}):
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
        wrong_s, allowed_s = count * STATUS_INTERVAL_S, max(verdict.step.limit_s, NETWORK_LIMIT_S) * recording.slack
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
    older = {each for each in requests if not each.error and each.ended_at < step.injected_at}
    if route in step.diverging and older and older <= lost:  # In a run's first step, all of them may be recent.
        verdict.failures.append(f"{route} lost all that was written before the fault")
    for begin, end in _times_of_loss(step, route):
        lost = {each for each in lost if each.ended_at < begin - LOSS_LIMIT_S or each.sent_at > end}
    if lost:
        times = [each.ended_at - step.injected_at for each in lost]
        verdict.failures.append(
            f"{route} lost {len(lost)} writes, acknowledged {min(times):+.1f} to {max(times):+.1f} s from the fault"
        )
    stored = set(step.stored[route])
    reads = [each for each in requests if each.ended_at >= step.began_at]
    for begin, end in _times_with_two_homes(step, route):
        reads = [each for each in reads if each.ended_at < begin or each.sent_at > end]
    if stale := sum(each.missed in stored for each in reads):
        verdict.stale_reads += stale
        verdict.failures.append(f"{route} served {stale} stale reads")


def _times_with_two_homes(step: Step, route: str) -> Iterator[tuple[float, float]]:
    if route in step.diverging:
        # A partition is over before the repair. A home without an agent learns of the takeover only after it.
        yield step.injected_at, (step.repaired_at if step.destroys_data else step.in_place_at) + TWO_HOMES_LIMIT_S


def _times_of_loss(step: Step, route: str) -> Iterator[tuple[float, float]]:
    """Yield the periods whose writes may be lost, together with the earlier ones that no copy had yet."""
    yield from _times_with_two_homes(step, route)
    if step.destroys_data and route in step.homes:
        yield step.again_at or step.injected_at, step.in_place_at
        if step.again_at:
            yield step.injected_at, step.injected_at + POWER_OFF_S


def _missing(requests: Iterable[Request], step: Step, route: str) -> set[Request]:
    stored = set(step.stored[route])
    return {each for each in requests if not each.error and each.ended_at < step.ended_at and each.write not in stored}
