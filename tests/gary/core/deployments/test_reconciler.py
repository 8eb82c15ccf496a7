"""Tests of how promises become container operations and how the results update them, on a fake engine."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import cached_property

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.reconciler import Operation, Start, Stop, Wanted, by_slot, operations, outcome
from gary.core.deployments.containers.restart_backoff import (
    BACKOFF_S_MAX,
    SETTLE_S,
    STEADY_S,
    RestartState,
    backoff_s,
    failed,
    observe,
    settles_at_s,
)
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.model import reasons
from gary.model.reasons import NONE, UNHEALTHY, Reason
from gary.runtime.base import Container, ContainerState, Health, Labels
from gary.spec import Healthcheck, RestartCondition, RestartPolicy, Service
from tests.gary.facts import G1, A, promise, service

RUNNING, EXITED, CREATED = ContainerState.RUNNING, ContainerState.EXITED, ContainerState.CREATED
SLOT = "web/1"
ANY = RestartPolicy()


def container(
    slot: str = SLOT, *, fingerprint: str = "f1", state: ContainerState = RUNNING, id: str = "c1", **fields: object
) -> Container:
    labels = Labels("d", slot, str(G1), fingerprint, A)
    return replace(Container(id, id, labels, state), **fields)  # type: ignore[arg-type]


def wanted(slot: str = SLOT, fingerprint: str = "f1", *, stop_grace_period_s: float = 10.0) -> dict[str, Wanted]:
    return {slot: Wanted(service(stop_grace_period_s=stop_grace_period_s), fingerprint)}


def todo(
    want: dict[str, Wanted],
    containers: list[Container],
    *,
    unwanted: frozenset[str] = frozenset(),
    restart_states: dict[str, RestartState] | None = None,
    busy: frozenset[str] = frozenset(),
    now: float = 0.0,
) -> list[Operation]:
    return operations(want, unwanted, by_slot(containers), restart_states or {}, busy, now)


# Operations


def test_a_wanted_slot_without_a_container_is_started() -> None:
    assert todo(wanted(), []) == [Start(SLOT, service())]


def test_a_running_container_of_the_right_fingerprint_is_left_alone() -> None:
    assert todo(wanted(), [container()]) == []


@pytest.mark.parametrize("state", [EXITED, CREATED])
def test_a_stopped_container_is_started_again(state: ContainerState) -> None:
    assert todo(wanted(), [container(state=state)]) == [Start(SLOT, service())]


def test_another_fingerprint_is_stopped_first_and_started_afterwards() -> None:
    old = container(fingerprint="f0")
    assert todo(wanted(), [old]) == [Stop(old)]
    assert todo(wanted(), []) == [Start(SLOT, service())]


def test_of_two_containers_on_a_slot_the_running_one_stays() -> None:
    dead, alive = container(id="c1", state=EXITED), container(id="c2")
    assert todo(wanted(), [dead, alive]) == [Stop(dead)]


def test_a_slot_in_neither_set_is_left_alone() -> None:
    assert todo(wanted(), [container(), container("db/1", id="c2")]) == []


def test_a_slot_that_is_positively_unwanted_is_stopped() -> None:
    stray = container("db/1", id="c2")
    assert todo({}, [stray], unwanted=frozenset({"db/1"})) == [Stop(stray)]


def test_a_busy_slot_is_left_alone() -> None:
    assert todo(wanted(), [container(fingerprint="f0")], busy=frozenset({SLOT})) == []
    assert todo({}, [container()], unwanted=frozenset({SLOT}), busy=frozenset({SLOT})) == []


def test_a_start_waits_for_its_backoff_and_a_completed_job_never_restarts() -> None:
    waiting = {SLOT: RestartState(failures=1, retry_at_s=5.0)}
    assert todo(wanted(), [], restart_states=waiting, now=4.9) == []
    assert todo(wanted(), [], restart_states=waiting, now=5.0) == [Start(SLOT, service())]
    assert todo(wanted(), [container(state=EXITED)], restart_states={SLOT: RestartState(completed=True)}, now=1e9) == []


slots = st.sampled_from(["web/1", "web/2", "db/1"])
containers_seen = st.lists(
    st.builds(
        lambda slot, fingerprint, state, id: container(slot, fingerprint=fingerprint, state=state, id=f"c{id}"),
        slots,
        st.sampled_from(["f0", "f1"]),
        st.sampled_from(list(ContainerState)),
        st.integers(0, 99),
    ),
    max_size=6,
    unique_by=lambda c: c.id,
)


@given(st.sets(slots), st.sets(slots), st.sets(slots), containers_seen, st.floats(0, 100))
def test_only_wanted_or_released_slots_are_changed(
    kept: set[str], released: set[str], busy: set[str], seen: list[Container], now: float
) -> None:
    want = {slot: Wanted(service(), "f1") for slot in sorted(kept)}
    unwanted = frozenset(released - kept)
    done = operations(want, unwanted, by_slot(seen), {}, frozenset(busy), now)
    assert done == operations(want, unwanted, by_slot(seen), {}, frozenset(busy), now)
    touched = [
        operation.slot if isinstance(operation, Start) else operation.container.labels.slot for operation in done
    ]
    assert set(touched) <= (kept | unwanted) - busy
    assert [slot for slot in touched if slot in kept] or not (kept - busy - {c.labels.slot for c in seen})
    for operation in done:
        if isinstance(operation, Stop) and operation.container.labels.slot in kept:
            assert operation.container.labels.fingerprint == "f0" or len(seen) > 1
    assert len(set(map(repr, done))) == len(done)


@given(st.sets(slots, min_size=1), containers_seen)
def test_applying_the_operations_converges(kept: set[str], seen: list[Container]) -> None:
    want = {slot: Wanted(service(), "f1") for slot in sorted(kept)}
    unwanted = frozenset({"db/1"} - kept)
    simulation = {c.id: c for c in seen}
    for turn in range(3):
        for operation in operations(want, unwanted, by_slot(simulation.values()), {}, frozenset(), 0.0):
            if isinstance(operation, Stop):
                del simulation[operation.container.id]
                continue
            still = [c.id for c in simulation.values() if c.labels.slot == operation.slot]
            id = still[0] if still else f"new {turn} {operation.slot}"
            simulation[id] = container(operation.slot, id=id)
    assert operations(want, unwanted, by_slot(simulation.values()), {}, frozenset(), 0.0) == []
    running = [c.labels.slot for c in simulation.values() if c.state is RUNNING and c.labels.fingerprint == "f1"]
    assert {slot: running.count(slot) for slot in kept} == dict.fromkeys(kept, 1)
    assert {c.id for c in seen if c.labels.slot not in kept | unwanted} <= set(simulation)


# Backoff


def test_backoff_doubles_from_the_policys_delay_to_five_minutes() -> None:
    assert [backoff_s(ANY, failures) for failures in range(1, 12)] == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]
    assert backoff_s(RestartPolicy(delay_s=50), 1) == 50


def test_a_delay_of_more_than_five_minutes_is_kept_and_does_not_double() -> None:
    assert [backoff_s(RestartPolicy(delay_s=600), failures) for failures in (1, 2, 10)] == [600, 600, 600]


@given(st.floats(0, 366 * 86_400), st.integers(0, 10**6))
def test_backoff_never_falls_with_more_failures_and_is_bounded(delay_s: float, failures: int) -> None:
    policy = RestartPolicy(delay_s=delay_s)
    assert max(0.1, delay_s) <= backoff_s(policy, failures) <= backoff_s(policy, failures + 1)
    assert backoff_s(policy, failures) <= max(BACKOFF_S_MAX, delay_s)


# A fake engine: one slot, one container at a time, virtual time


@dataclass
class SlotSimulation:
    """Runs a member's reconcile loop for one slot in virtual time, and records the promises that it writes."""

    policy: RestartPolicy = ANY
    runs_for_s: float = 1e9
    exit_code: int | None = 1
    checked: bool = False
    unhealthy_after_s: float = 1e9
    refuses: bool = False
    stated: Promise = field(default_factory=lambda: promise(A, state=PromiseState.STARTING))
    now: float = 0.0
    container: Container | None = None
    restart_state: RestartState = field(default_factory=RestartState)
    starts: list[float] = field(default_factory=list)
    stops: list[float] = field(default_factory=list)
    written: list[Promise] = field(default_factory=list)

    @cached_property
    def service(self) -> Service:
        return service(restart=self.policy, healthcheck=Healthcheck(("CMD", "true")) if self.checked else None)

    def step(self) -> None:
        if self.container is not None and self.container.state is RUNNING and self.exits_at_s <= self.now:
            self.container = replace(
                self.container, state=EXITED, exit_code=self.exit_code, health=Health.NONE, finished_at_s=self.now
            )
        elif self.container is not None and self.container.state is RUNNING and self.unhealthy_at_s <= self.now:
            self.container = replace(self.container, health=Health.UNHEALTHY)
        self.restart_state = observe(self.restart_state, self.container, self.policy, self.now)
        updated = outcome(self.stated, self.container, self.restart_state, self.now)
        if updated != self.stated:
            self.written.append(updated)
            self.stated = updated
        self.operate()

    def operate(self) -> None:
        present = [] if self.container is None else [self.container]
        want = {SLOT: Wanted(self.service, "f1")}
        for operation in operations(
            want, frozenset(), by_slot(present), {SLOT: self.restart_state}, frozenset(), self.now
        ):
            if isinstance(operation, Stop):
                self.stops.append(self.now)
                self.container = None
                self.operate()
                return
            self.starts.append(self.now)
            if self.refuses:
                self.restart_state = failed(self.restart_state, self.policy, Reason("the engine refuses"), self.now)
            else:
                health = Health.STARTING if self.checked else Health.NONE
                self.container = container(started_at_s=self.now, health=health)
                self.restart_state = observe(self.restart_state, self.container, self.policy, self.now)

    @property
    def exits_at_s(self) -> float:
        return 1e18 if self.container is None else self.container.started_at_s + self.runs_for_s

    @property
    def unhealthy_at_s(self) -> float:
        return 1e18 if self.container is None else self.container.started_at_s + self.unhealthy_after_s

    def run(self, until_s: float) -> SlotSimulation:
        """Step whenever something changes, and at least every 5 s."""
        while self.now < until_s:
            self.step()
            times = [self.now + 5.0, until_s, self.exits_at_s, self.unhealthy_at_s, self.restart_state.retry_at_s]
            times.append(settles_at_s(self.restart_state))
            self.now = min(at for at in times if at > self.now)
        self.step()
        return self

    def states(self) -> list[str]:
        return [updated.state.value for updated in self.written]


def test_a_container_without_a_check_is_healthy_when_it_has_run_for_a_moment() -> None:
    simulation = SlotSimulation()
    simulation.run(SETTLE_S - 0.01)
    assert simulation.written == []
    simulation.run(3600)
    assert simulation.states() == ["healthy"]
    assert simulation.stated.once_healthy
    assert simulation.starts == [0.0]


def test_a_container_with_a_check_is_healthy_when_the_check_passes() -> None:
    simulation = SlotSimulation(checked=True).run(60)
    assert simulation.written == []
    assert simulation.container is not None
    for health, expected in [
        (Health.HEALTHY, ["healthy"]),
        (Health.UNHEALTHY, ["healthy", "failing"]),
        (Health.HEALTHY, ["healthy", "failing", "healthy"]),
    ]:
        simulation.container = replace(simulation.container, health=health)
        simulation.run(simulation.now + 60)
        assert simulation.states() == expected
    assert simulation.stated.once_healthy
    assert simulation.stated.reason == NONE


@pytest.mark.long
def test_an_unhealthy_container_is_restarted_with_backoff_and_yields_after_three_failures() -> None:
    simulation = SlotSimulation(checked=True, unhealthy_after_s=30.0).run(24 * 3600)
    assert simulation.stops == simulation.starts[1:]
    waits = [
        round(stop - start - 30.0, 6)
        for start, stop in zip(simulation.starts, simulation.stops, strict=False)
        if stop > start
    ]
    assert waits[:10] == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300]
    assert len(simulation.written) <= 3
    assert (simulation.stated.state, simulation.stated.reason) == (PromiseState.FAILING, UNHEALTHY)
    assert simulation.stated.yielding


@pytest.mark.parametrize(
    ("policy", "starts"),
    [
        (RestartPolicy(RestartCondition.NONE), 1),
        (RestartPolicy(RestartCondition.ANY, attempts_max=2), 3),
        (RestartPolicy(RestartCondition.ANY, attempts_max=2, window_s=20.0), 3),
    ],
    ids=["never", "twice", "twice, never healthy in its window"],
)
def test_an_unhealthy_container_is_restarted_as_often_as_its_policy_allows(policy: RestartPolicy, starts: int) -> None:
    simulation = SlotSimulation(policy=policy, checked=True, unhealthy_after_s=30.0).run(3600)
    assert len(simulation.starts) == starts
    assert simulation.container is not None
    assert simulation.stated.state is PromiseState.FAILING


def test_a_container_that_recovers_before_its_restart_is_due_is_left_alone() -> None:
    unhealthy = container(health=Health.UNHEALTHY, started_at_s=1.0)
    restart_state = observe(
        observe(RestartState(), replace(unhealthy, health=Health.HEALTHY), ANY, 1.0), unhealthy, ANY, 60.0
    )
    want = {SLOT: Wanted(service(), "f1")}
    assert operations(want, frozenset(), by_slot([unhealthy]), {SLOT: restart_state}, frozenset(), 60.5) == []
    assert operations(want, frozenset(), by_slot([unhealthy]), {SLOT: restart_state}, frozenset(), 61.0) == [
        Stop(unhealthy, keeps=True)
    ]
    healthy = replace(unhealthy, health=Health.HEALTHY)
    again = observe(restart_state, healthy, ANY, 61.0)
    assert operations(want, frozenset(), by_slot([healthy]), {SLOT: again}, frozenset(), 61.0) == []


@pytest.mark.long
@pytest.mark.parametrize("runs_for_s", [0.001, 0.5])
def test_a_container_that_exits_at_once_backs_off_and_causes_few_writes(runs_for_s: float) -> None:
    simulation = SlotSimulation(runs_for_s=runs_for_s).run(24 * 3600)
    assert len(simulation.written) <= 3
    assert simulation.states()[-1] == "failing"
    assert simulation.stated.yielding
    assert not simulation.stated.once_healthy
    assert simulation.stated.reason == reasons.exited(1)
    assert len(simulation.starts) < 24 * 12 + 15
    gaps = [
        round(later - earlier - runs_for_s, 6)
        for earlier, later in zip(simulation.starts, simulation.starts[1:], strict=False)
    ]
    assert gaps[:10] == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300]
    assert set(gaps[9:]) == {300}


@pytest.mark.long
def test_a_refused_start_is_retried_with_backoff_and_the_promise_has_the_reason() -> None:
    simulation = SlotSimulation(refuses=True).run(24 * 3600)
    assert len(simulation.written) <= 3
    assert (simulation.stated.state, simulation.stated.reason) == (PromiseState.FAILING, Reason("the engine refuses"))
    assert len(simulation.starts) < 24 * 12 + 15


@pytest.mark.long
@given(st.floats(0.0, 400.0), st.booleans(), st.sampled_from([0, 1, None]))
def test_a_container_that_keeps_exiting_causes_few_writes(
    runs_for_s: float, checked: bool, exit_code: int | None
) -> None:
    """Only a run that is long enough to get traffic is written: at its start and at its end (rule 6)."""
    simulation = SlotSimulation(runs_for_s=runs_for_s, checked=checked, exit_code=exit_code).run(2 * 3600)
    early = len(simulation.written)
    if runs_for_s >= STEADY_S:
        assert early <= 2 * len(simulation.starts) + 2
    else:
        assert early <= 6
        assert len(simulation.run(4 * 3600).written) == early


def test_a_container_that_ran_for_long_is_restarted_at_once_and_is_starting_meanwhile() -> None:
    simulation = SlotSimulation(runs_for_s=3600.0).run(4 * 3600 - 1)
    assert simulation.starts == [0.0, 3600.0, 7200.0, 10800.0]
    assert simulation.states() == ["healthy", *["starting", "healthy"] * 3]


@pytest.mark.parametrize("runs_for_s", [20.0, 599.0])
def test_a_container_that_ran_for_less_than_its_restart_delay_waits_the_full_delay(runs_for_s: float) -> None:
    simulation = SlotSimulation(policy=RestartPolicy(delay_s=600.0), runs_for_s=runs_for_s).run(3600)
    assert simulation.starts[:3] == [0.0, runs_for_s + 600.0, 2 * (runs_for_s + 600.0)]


def test_a_container_with_a_long_restart_delay_is_failing_while_it_waits() -> None:
    simulation = SlotSimulation(policy=RestartPolicy(delay_s=600.0), runs_for_s=20.0).run(20)
    assert simulation.states() == ["healthy", "failing"]
    assert simulation.run(619).states() == ["healthy", "failing"]
    assert not simulation.stated.yielding


def test_a_recovered_container_is_healthy_only_after_it_has_stayed_up() -> None:
    simulation = SlotSimulation(runs_for_s=0.5).run(20)
    assert simulation.states()[-1] == "failing"
    simulation.runs_for_s = 1e9
    retry_at_s = simulation.restart_state.retry_at_s
    simulation.run(retry_at_s + STEADY_S - 0.1)
    assert simulation.starts[-1] == retry_at_s
    assert simulation.states()[-1] == "failing"
    simulation.run(retry_at_s + STEADY_S)
    assert simulation.states()[-1] == "healthy"
    assert not simulation.stated.yielding


@pytest.mark.parametrize(
    ("policy", "exit_code", "starts", "state"),
    [
        (RestartPolicy(RestartCondition.NONE), 0, 1, PromiseState.HEALTHY),
        (RestartPolicy(RestartCondition.NONE), 1, 1, PromiseState.FAILING),
        (RestartPolicy(RestartCondition.ON_FAILURE), 0, 1, PromiseState.HEALTHY),
        (RestartPolicy(RestartCondition.ANY, attempts_max=3), 1, 4, PromiseState.FAILING),
        (RestartPolicy(RestartCondition.ANY, attempts_max=3), 0, 4, PromiseState.FAILING),
        (RestartPolicy(RestartCondition.ON_FAILURE, attempts_max=2), 1, 3, PromiseState.FAILING),
    ],
    ids=lambda value: str(value) if isinstance(value, int | str) else "",
)
def test_restart_policies_stop_restarting_as_configured(
    policy: RestartPolicy, exit_code: int, starts: int, state: PromiseState
) -> None:
    simulation = SlotSimulation(policy=policy, runs_for_s=0.5, exit_code=exit_code).run(3600)
    assert len(simulation.starts) == starts
    assert simulation.stated.state is state


@pytest.mark.long
@pytest.mark.parametrize(
    ("window_s", "runs_for_s", "gives_up"),
    [(60.0, 600.0, False), (60.0, 60.0, False), (60.0, 59.0, True), (2.0, 3.0, False), (0.0, 600.0, True)],
)
def test_attempts_reset_after_a_container_has_run_for_the_window_and_never_without_a_window(
    window_s: float, runs_for_s: float, gives_up: bool
) -> None:
    simulation = SlotSimulation(policy=RestartPolicy(attempts_max=3, window_s=window_s), runs_for_s=runs_for_s).run(
        3 * 3600
    )
    assert (len(simulation.starts) == 4) is gives_up
    assert simulation.restart_state.completed is gives_up


def test_a_container_that_was_healthy_for_its_window_may_be_restarted_when_its_check_fails() -> None:
    policy = RestartPolicy(attempts_max=1, window_s=60.0)
    healthy = container(health=Health.HEALTHY, started_at_s=100.0)
    unhealthy = replace(healthy, health=Health.UNHEALTHY)
    before = observe(observe(RestartState(), container(state=EXITED), policy, 99.0), healthy, policy, 100.0)
    assert observe(before, unhealthy, policy, 159.0).restarts == 1
    assert observe(before, unhealthy, policy, 160.0).restarts == 2


@given(
    st.floats(0.0, 1000.0),
    st.lists(st.floats(0.0, 1.0), max_size=5).map(sorted),
    st.integers(0, 8),
    st.builds(RestartPolicy, delay_s=st.floats(0, 900), attempts_max=st.integers(0, 3), window_s=st.floats(0, 900)),
)
def test_the_effect_of_an_exit_does_not_depend_on_earlier_observations(
    runs_for_s: float, looks: list[float], failures: int, policy: RestartPolicy
) -> None:
    restart_state = RestartState()
    for _ in range(failures):
        restart_state = failed(restart_state, policy, Reason("it does not start"), 0.0)
    running = container(started_at_s=1.0)
    exited = replace(running, state=EXITED, exit_code=1)
    seldom = often = observe(restart_state, running, policy, 0.0)
    for part in looks:
        often = observe(often, running, policy, part * runs_for_s)
    assert observe(often, exited, policy, runs_for_s) == observe(seldom, exited, policy, runs_for_s)


def test_on_failure_restarts_a_failed_container() -> None:
    simulation = SlotSimulation(policy=RestartPolicy(RestartCondition.ON_FAILURE), runs_for_s=0.5).run(100)
    assert len(simulation.starts) > 3


def test_an_exit_is_counted_once_even_if_the_next_start_fails() -> None:
    exited = container(state=EXITED, exit_code=3, started_at_s=1.0)
    refused = failed(observe(RestartState(), exited, ANY, 2.0), ANY, Reason("the engine refuses"), 3.0)
    assert refused.failures == 2
    assert observe(refused, exited, ANY, 4.0) == refused


def test_an_exit_is_counted_once_however_often_it_is_observed() -> None:
    exited = container(state=EXITED, exit_code=3, started_at_s=1.0)
    once = observe(RestartState(), exited, ANY, 2.0)
    assert (once.failures, once.restarts) == (1, 1)
    assert observe(once, exited, ANY, 50.0) == once
    again = observe(once, replace(exited, started_at_s=5.0), ANY, 60.0)
    assert again.failures == 2


def test_an_exited_container_does_not_reset_its_attempts_while_it_waits() -> None:
    policy = RestartPolicy(delay_s=60.0, attempts_max=2, window_s=20.0)
    healthy = container(health=Health.HEALTHY, started_at_s=1.0)
    restart_state = observe(RestartState(), replace(healthy, health=Health.UNHEALTHY), policy, 1.0)
    restart_state = observe(restart_state, healthy, policy, 2.0)
    exited = replace(healthy, state=EXITED, exit_code=1)
    restart_state = observe(restart_state, exited, policy, 3.0)
    assert (restart_state.attempts, restart_state.retry_at_s) == (1, 61.0)
    assert observe(restart_state, exited, policy, 60.0) == restart_state


def test_a_completed_job_that_is_started_by_hand_is_no_longer_completed() -> None:
    running = container(started_at_s=9.0)
    assert not observe(RestartState(completed=True), running, ANY, 9.0).completed


@given(
    st.sampled_from(list(PromiseState)),
    st.one_of(
        st.none(),
        st.builds(
            lambda state, health, code: container(state=state, health=health, exit_code=code),
            st.sampled_from(list(ContainerState)),
            st.sampled_from(list(Health)),
            st.one_of(st.none(), st.integers(0, 255)),
        ),
    ),
    st.builds(
        RestartState, failures=st.integers(0, 5), completed=st.booleans(), reason=st.sampled_from([NONE, Reason("bad")])
    ),
    st.builds(RestartPolicy, condition=st.sampled_from(list(RestartCondition)), attempts_max=st.integers(0, 3)),
)
def test_observing_is_idempotent(
    state: PromiseState, seen: Container | None, restart_state: RestartState, policy: RestartPolicy
) -> None:
    before = promise(A, state=state, once_healthy=True)
    after = observe(restart_state, seen, policy, 100.0)
    assert observe(after, seen, policy, 100.0) == after
    updated = outcome(before, seen, after, 100.0)
    assert outcome(updated, seen, after, 100.0) == updated
    assert updated.once_healthy
    assert (updated.claim, updated.generation, updated.slot) == (before.claim, before.generation, before.slot)
