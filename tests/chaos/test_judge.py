"""The judge catches each kind of failure, and accepts what Gary's documentation allows."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.chaos.__main__ import main
from tests.chaos.faults import FAULTS, aim, draw, kinds
from tests.chaos.judge import Verdict, judge
from tests.chaos.recording import Exemption, Reconnection, Recording, Request, Rule, Status, Step, save

FAULT_AT, REPAIR_AT, END_AT = 50, 150, 200


def recorded(*failing: int, **step: Any) -> Recording:
    """Return a network fault with one request a second, which writes its time as its ID."""
    times = range(1, END_AT)
    requests = [Request("orders", "h1", at, at + 0.1, "refused" if at in failing else "", at) for at in times]
    stored = {"orders": [at for at in times if at not in failing]}
    only = Step("small-mtu", "db", ["h2"], 10, 0, FAULT_AT, FAULT_AT, REPAIR_AT, END_AT, stored=stored, **step)
    return Recording("Gary", "make chaos", steps=[only], requests=requests)


def verdict(recording: Recording) -> Verdict:
    return judge(recording, recording.steps[-1])


def failure(recording: Recording) -> str:
    return "\n".join(verdict(recording).failures)


@pytest.mark.parametrize(("homes", "limit_s"), [([], 10), (["cache"], 10), (["orders"], 60)])
def test_only_a_store_whose_home_was_hit_gets_the_longer_limit(homes: list[str], limit_s: int) -> None:
    assert not failure(recorded(*range(FAULT_AT, FAULT_AT + limit_s), homes=homes))
    assert f"(limit {limit_s} s)" in failure(recorded(*range(FAULT_AT, FAULT_AT + limit_s + 1), homes=homes))


def test_successes_between_failures_do_not_end_an_outage() -> None:
    assert "failed for 21.0 s after the fault" in failure(recorded(50, 70))


def test_the_repair_has_an_outage_of_its_own() -> None:
    assert not failure(recorded(50, 150))
    assert "after the repair" in failure(recorded(150, 165))


def test_a_step_fails_without_recovery_or_requests_or_with_a_problem() -> None:
    assert "did not recover" in failure(recorded(unrecovered=["orders"]))
    assert failure(recorded(problems=["moved"])) == "moved"
    assert "no request" in failure(Recording("Gary", "", steps=recorded().steps))


def test_a_subscriber_that_hangs_fails_the_step() -> None:
    assert not failure(recorded(hanging={"fault": [], "repair": []}))
    found = failure(recorded(hanging={"fault": ["web on h1"], "repair": []}))
    assert found == "the subscriber at web on h1 heard no message after the fault"


@pytest.mark.parametrize(
    ("at", "rules", "expected"),
    [
        (57, [], ""),
        (58, [], "a subscriber was reset 6.0 s after the database served again"),
        (51, [Rule.SAME_SUBSCRIPTIONS], "a subscriber lost its connection to the database"),
    ],
)
def test_a_reset_must_be_neither_late_nor_needless(at: int, rules: list[Rule], expected: str) -> None:
    recording = recorded(50, 51, rules=rules)
    recording.reconnections.append(Reconnection("web on h1", at))
    assert failure(recording) == expected


def test_exactly_one_host_must_have_the_address_after_the_repair() -> None:
    assert not failure(recorded(holders=["h2"]))
    assert failure(recorded(holders=[])).endswith("the address was on no host")
    assert failure(recorded(holders=["h1", "h2"])).endswith("the address was on h1 and h2")


@pytest.mark.parametrize(("entry", "until", "exempt"), [("h1", None, 40), ("h1", 59, 10), ("h2", None, 0)])
def test_an_exemption_covers_only_its_host_and_time(entry: str, until: int | None, exempt: int) -> None:
    recording = recorded(*range(50, 90))
    recording.exemptions.append(Exemption(entry, False, FAULT_AT, until))
    assert verdict(recording).exempt_failures == exempt
    assert bool(failure(recording)) == (exempt < 40)


@pytest.mark.parametrize(
    ("at", "homes", "destroys_data", "is_allowed"),
    [
        (20, ["orders"], True, True),
        (19, ["orders"], True, False),
        (51, ["orders"], True, False),
        (49, ["orders"], False, False),
        (49, ["cache"], True, False),
    ],
)
def test_only_the_last_writes_of_a_destroyed_home_may_be_lost(at, homes, destroys_data, is_allowed) -> None:
    recording = recorded(homes=homes, destroys_data=destroys_data)
    recording.steps[0].stored["orders"].remove(at)
    assert verdict(recording).lost_writes == 1
    assert ("lost 1 writes" not in failure(recording)) == is_allowed


def test_a_lost_write_counts_in_the_step_that_lost_it() -> None:
    recording = recorded()
    stored = recording.steps[0].stored["orders"]
    stored.remove(49)
    recording.steps.append(Step("move", "db", ["h1"], 30, END_AT, 201, 202, 203, 204, stored={"orders": stored[2:]}))
    assert [judge(recording, step).lost_writes for step in recording.steps] == [1, 2]


def test_a_read_is_stale_if_it_misses_a_surviving_write_even_at_an_exempt_host() -> None:
    recording = recorded()
    recording.exemptions.append(Exemption("clone", False, 0))
    recording.requests.append(Request("orders", "clone", 60, 61, "read-only", 999, missed=59))
    assert failure(recording) == "orders served 1 stale reads"
    recording.steps[0].stored["orders"].remove(59)
    assert (verdict(recording).stale_reads, verdict(recording).lost_writes) == (0, 1)


@pytest.mark.parametrize(("noticed_at", "fails"), [(60, False), (62, True)])
def test_each_host_may_say_whole_only_for_the_detection_time(noticed_at: int, fails: bool) -> None:
    recording = recorded(*range(50, 90), homes=["orders"])
    for at in range(0, END_AT, 2):
        recording.statuses.append(Status("h1", at, "degraded"))
        recording.statuses.append(Status("h3", at, "degraded" if noticed_at <= at < 90 else "whole"))
    assert verdict(recording).false_whole_s == noticed_at - FAULT_AT
    assert ("h3 said whole" in failure(recording)) == fails


@pytest.mark.parametrize("is_member", [False, True])
def test_whole_is_false_while_a_live_member_cannot_serve(is_member: bool) -> None:
    recording = recorded(*range(50, 90))
    recording.exemptions.append(Exemption("h1", is_member, 0))
    recording.statuses = [Status("h3", at, "whole") for at in range(0, END_AT, 2)]
    assert bool(failure(recording)) == is_member


@pytest.mark.parametrize(("runs", "fails"), [([1, 89, 121], False), ([1, 91, 121], True), ([1, 61], True)])
def test_a_late_or_missing_run_of_the_job_fails(runs: list[float], fails: bool) -> None:
    recording = recorded()
    recording.job_runs = runs
    assert ("scheduled job" in failure(recording)) == fails


@pytest.mark.parametrize(("run_at", "fails"), [(110, False), (111, True)])
def test_a_run_may_wait_for_the_end_of_an_overload(run_at: float, fails: bool) -> None:
    recording = recorded(rules=[Rule.LATE_STARTS])
    recording.steps[0].injected_at, recording.steps[0].in_place_at, recording.job_runs = 50, 70, [1, run_at, 121, 181]
    assert ("scheduled job" in failure(recording)) == fails


@pytest.mark.parametrize(("runs", "fails"), [([1, 121, 181], False), ([1, 181], True)])
def test_only_a_run_that_was_due_before_the_end_of_a_partition_may_be_missed(runs: list[float], fails: bool) -> None:
    recording = recorded(cut_off=["h2"])
    recording.steps[0].in_place_at, recording.job_runs = 70, runs
    assert ("scheduled job" in failure(recording)) == fails


@pytest.mark.parametrize(("runs", "fails"), [([1, 61, 165, 181], False), ([1, 61, 165], True)])
def test_a_minority_may_wait_for_the_jobs_host_only_until_the_repair(runs, fails):
    recording = recorded(again_at=115, job_waits=True)
    recording.steps[0].ended_at, recording.job_runs = 220, runs
    assert ("scheduled job" in failure(recording)) == fails
    recording.steps[0].job_waits = False
    assert "scheduled job" in failure(recording)


def compared(failing: range, control_failing: range, **step: Any) -> Recording:
    """Return a gap that is over at 60 s, with a control."""
    control = recorded(*control_failing)
    recording = recorded(*failing, homes=["orders"], control_stored=control.steps[0].stored, **step)
    recording.steps[0].in_place_at, recording.control = 60, control.requests
    return recording


@pytest.mark.parametrize(
    ("until", "control_until", "fails"),
    [(63, 60, False), (64, 60, True), (68, 65, False), (63, 0, False), (64, 0, True)],
)
def test_clients_are_served_within_3_s_of_the_control_once_the_gap_is_over(until, control_until, fails) -> None:
    failing, control_failing = range(50, until), range(50, control_until)
    assert ("by the control" in failure(compared(failing, control_failing, rules=[Rule.LIKE_CONTROL]))) == fails
    assert not failure(compared(failing, control_failing))


@pytest.mark.parametrize(("until", "fails"), [(55, False), (56, True)])
def test_an_overload_may_cost_3_s_more_than_it_costs_the_control(until, fails) -> None:
    assert ("and the control" in failure(compared(range(50, until), range(50, 52), rules=[Rule.SAME_OUTAGE]))) == fails


def test_a_late_failure_or_a_hang_after_the_gap_counts_against_the_control() -> None:
    recording = compared(range(75, 76), range(50, 60), rules=[Rule.LIKE_CONTROL])
    assert "served 16.1 s after the fault ended" in failure(recording)
    recording = compared(range(50, 62), range(50, 60), rules=[Rule.LIKE_CONTROL])
    recording.requests = [e._replace(ended_at=65) if 62 <= e.sent_at < 65 else e for e in recording.requests]
    assert "served 5.0 s after the fault ended" in failure(recording)


def test_a_further_application_is_compared_with_the_database_of_the_control() -> None:
    recording = compared(range(0), range(0), rules=[Rule.LIKE_CONTROL])
    recording.requests += [each._replace(route="orders-2") for each in recorded(*range(50, 70)).requests]
    assert "orders-2 was served 10.1 s" in failure(recording)


def test_a_step_with_a_control_fails_if_the_control_got_no_request() -> None:
    assert failure(recorded(control_stored={})) == "the client sent no request to the control"


def test_the_control_has_its_own_figures_and_row(tmp_path: Path, capsys) -> None:
    recording = compared(range(50, 62), range(50, 60))
    recording.steps[0].control_stored["orders"].remove(49)
    save([recording], tmp_path / "run.json")
    assert main(["--output", str(tmp_path), "--merge", str(tmp_path / "run.json")]) == 0
    table = " ".join(capsys.readouterr().out.split())
    assert "| small-mtu | Control | | | 10.0 | 0.1 | | 1 |" in table
    assert "| small-mtu | Gary | 1 of 1 | | 12.0 | 2.1 | 0 | 0 |" in table


@pytest.mark.parametrize(
    ("rule", "failing", "step", "message"),
    [
        (Rule.SAME_DATABASE, (), {"restarted": ["db on h2"]}, "the database restarted: db on h2"),
        (Rule.NO_DEATH, (), {"deaths": 2}, "a live node was declared dead 2 times"),
        (Rule.NO_FAILED_REQUEST, (70,), {}, "1 of 199 requests failed; last error: refused"),
    ],
)
def test_a_rule_applies_only_to_the_faults_that_have_it(rule, failing, step, message) -> None:
    assert failure(recorded(*failing, rules=[rule], **step)) == message
    assert not failure(recorded(*failing, **step))
    assert not failure(recorded(rules=[rule]))


@pytest.mark.parametrize(
    ("slow", "took_s", "fails"), [(10, 0.19, False), (10, 0.21, True), (5, 2, False), (6, 2, True)]
)
def test_a_copy_may_double_the_95th_percentile(slow: int, took_s: float, fails: bool) -> None:
    recording = recorded(homes=["orders"], idle=[20, 50])
    recording.steps[0].in_place_at = 150
    recording.requests = [
        each._replace(ended_at=each.sent_at + took_s) if 50 <= each.sent_at < 50 + slow else each
        for each in recording.requests
    ]
    assert ("95th percentile of orders rose from 100" in failure(recording)) == fails


def test_replicas_must_be_on_different_hosts() -> None:
    assert not failure(recorded(replica_hosts=["h1", "h3", "h2"]))
    assert failure(recorded(replica_hosts=["h1", "h3", "h1"])) == "the replicas were not spread: h1, h3, h1"


@pytest.mark.parametrize(
    ("host", "at", "fails"),
    [("h1", 55, True), ("h3", 55, False), ("h3", 70, True), ("h1", 99, False), ("h1", 105, False)],
)
def test_only_a_host_that_is_cut_off_may_advise_a_promotion_while_the_home_serves(host, at, fails) -> None:
    recording = recorded(*range(100, 109), cut_off=["h3"])
    recording.steps[0].in_place_at = 60
    recording.statuses.append(Status(host, at, "degraded", advises_promotion=True))
    assert (f"{host} advised a promotion" in failure(recording)) == fails


@pytest.mark.parametrize(
    ("failing", "is_allowed"), [((62,), True), ((62, 63), False), ((59,), False), ((66,), False), ((62, 70), False)]
)
def test_a_drain_may_fail_only_the_requests_that_are_open_when_the_address_moves(failing, is_allowed) -> None:
    recording = recorded(*failing, rules=[Rule.NO_FAILED_REQUEST], address_move=[60, 65])
    assert (not failure(recording)) == is_allowed


def healed() -> Recording:
    return compared(range(50, 80), range(50, 60), rules=[Rule.LIKE_CONTROL], diverging=["orders"])


@pytest.mark.parametrize(("at", "is_allowed"), [(19, False), (20, True), (90, True), (91, False)])
def test_a_store_that_heals_may_lose_only_the_writes_around_a_partition(at: int, is_allowed: bool) -> None:
    recording = healed()
    recording.steps[0].stored["orders"].remove(at)
    assert (not failure(recording), verdict(recording).lost_writes) == (is_allowed, 1)


@pytest.mark.parametrize(("at", "is_allowed"), [(19, False), (20, True), (180, True), (181, False)])
def test_a_store_that_heals_may_have_two_homes_until_its_agent_is_back(at: int, is_allowed: bool) -> None:
    recording = recorded(homes=["orders"], diverging=["orders"], destroys_data=True)
    recording.steps[0].stored["orders"].remove(at)
    assert (not failure(recording)) == is_allowed


def test_a_store_that_heals_may_not_come_back_empty_even_if_all_its_writes_were_recent() -> None:
    recording = healed()
    recording.requests = [each for each in recording.requests if each.sent_at >= 35]
    recording.steps[0].stored["orders"] = list(range(80, END_AT))
    assert failure(recording) == "orders lost all that was written before the fault"


@pytest.mark.parametrize(("at", "is_allowed"), [(49, False), (50, True), (90, True), (91, False)])
def test_a_store_that_heals_may_serve_stale_reads_only_while_it_may_have_two_homes(at: int, is_allowed: bool) -> None:
    recording = healed()
    recording.requests.append(Request("orders", "h2", at, at + 0.1, write=48, missed=47))
    assert failure(recording) == ("" if is_allowed else "orders served 1 stale reads")


def test_the_second_death_has_an_outage_of_its_own() -> None:
    assert not failure(recorded(*range(50, 60), *range(125, 135), again_at=125))
    assert "after the second fault (limit 10 s)" in failure(recorded(*range(125, 136), again_at=125))


def test_the_home_of_the_last_two_hosts_may_wait_only_until_the_repair() -> None:
    assert not failure(recorded(*range(125, 155), again_at=125, waiting=["orders"]))
    assert "after the repair" in failure(recorded(*range(125, 165), again_at=125, waiting=["orders"]))


@pytest.mark.parametrize(("at", "is_allowed"), [(49, True), (70, False), (124, True), (127, False)])
def test_each_of_two_dead_homes_may_lose_only_its_last_writes(at: int, is_allowed: bool) -> None:
    recording = recorded(homes=["orders"], destroys_data=True, again_at=125)
    recording.steps[0].in_place_at = 126
    recording.steps[0].stored["orders"].remove(at)
    assert (not failure(recording)) == is_allowed


@given(st.integers())
def test_a_seed_gives_the_same_faults_and_every_kind_that_fits_the_hosts(seed: int) -> None:
    plan = draw(seed, len(kinds(5)), 5)
    assert plan == draw(seed, 100, 5)[: len(plan)]
    assert {name for name, _ in plan} == set(FAULTS) - {"busy"}
    assert {name for name, _ in draw(seed, 100)} == set(FAULTS) - {"busy", "two-die", "two-homes-die"}


def test_a_target_is_a_host_the_host_of_a_service_or_one_without_the_database() -> None:
    placement = {"h1": ["db", "web", "pages"], "h2": ["cache"], "h3": ["web", "pages"]}
    assert [aim(target, placement)[0] for target in ("db", "cache", "other", "h2")] == ["h1", "h2", "h3", "h2"]


def test_recordings_are_merged_into_one_table_and_timeline(tmp_path: Path, capsys) -> None:
    good, bad = tmp_path / "good.json", tmp_path / "bad.json"
    save([recorded(50)], good)
    save([recorded(*range(50, 71))], bad)
    assert main(["--output", str(tmp_path), "--merge", str(good)]) == 0
    assert main(["--output", str(tmp_path), "--merge", str(good), str(bad)]) == 1
    assert "| small-mtu | Gary | 1 of 2 | | 11.0 / 21.0 |" in " ".join(capsys.readouterr().out.split())
    assert "small-mtu:db on h2: FAILED" in "".join(ElementTree.parse(tmp_path / "timeline.svg").getroot().itertext())
