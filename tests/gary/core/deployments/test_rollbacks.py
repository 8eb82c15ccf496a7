"""Going back: the same for all, before every later deploy, and through epochs. And what cannot start first."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.updates import updates, warnings
from gary.core.deployments.epochs import facts_to_copy
from gary.core.deployments.state import Stage, State, UpdateStatus
from gary.core.deployments.updates.rollbacks import rollback_plan
from gary.identity import Generation, NodeId, next_clock
from gary.spec import FailureAction, Mount, MountType, Order, Port, Update
from tests.gary.facts import G1, G2, INSTANCE, A, B, C, Copy, promise, service, spec, state, view

BACK = Update(failure_action=FailureAction.ROLLBACK)
NAMES = ("api", "web", "worker")
OLD = spec(*(service(name, image="old") for name in NAMES))
NEW = spec(*(service(name, image="new", update=BACK, replicas=2) for name in NAMES))
failures = st.lists(st.sampled_from(NAMES), unique=True, min_size=1)


def failure(node: NodeId, name: str, generation: Generation = G2) -> UpdateStatus:
    return UpdateStatus(node, f"{name}/1", generation, G1, G1, Stage.FAILED, "it ended")


def decided(said: State, node: NodeId) -> State:
    due = rollback_plan(said, view(node))
    if due is None:
        return said
    return replace(said, specs={**said.specs, due.generation: due.spec}, rollbacks=(*said.rollbacks, *due.rollbacks))


def side(node: NodeId, names: list[str]) -> State:
    """These services have failed there, one after the other."""
    said = state(specs={G1: OLD, G2: NEW})
    for name in names:
        assert said.effective is not None
        said = decided(replace(said, trials=(*said.trials, failure(node, name, said.effective))), node)
    return said


@given(failures, failures)
def test_what_has_gone_back_on_either_side_is_back_when_they_meet(here: list[str], there: list[str]) -> None:
    one, other = side(A, here), side(B, there)
    met = decided(state(specs={**one.specs, **other.specs}, rollbacks=one.rollbacks + other.rollbacks), C)
    assert {name for name in NAMES if met.services[name].image == "old"} == {*here, *there} == met.rolled_back.keys()
    assert {kept.replicas for kept in met.services.values()} == {2}
    assert rollback_plan(met, view(A)) is None


@given(failures)
def test_a_later_deploy_that_knew_of_no_rollback_wins_even_with_a_slow_clock(names: list[str]) -> None:
    later, back = Generation(INSTANCE, next_clock(0.0, side(A, []).clock), A), side(B, names)
    met = decided(replace(back, specs={**back.specs, later: NEW}), B)
    assert (met.effective, met.rolled_back) == (later, {})


def test_others_go_back_only_if_who_saw_the_failure_is_gone() -> None:
    said = state(specs={G1: OLD, G2: NEW}, trials=(failure(A, "web"),))
    assert rollback_plan(said, view(B)) is None
    assert rollback_plan(said, view(B, [B, C])) is not None


def test_a_job_does_not_go_back_and_status_says_so() -> None:
    job = spec(service(image="new", update=BACK, is_job=True))
    said = state(promise(A), specs={G1: OLD, G2: job}, trials=(failure(A, "web"),))
    assert rollback_plan(said, view(A)) is None
    assert "cannot roll back automatically" in updates(said, view(A))[0]["reason"]


@pytest.mark.parametrize("stage", Stage)
def test_the_next_epoch_has_the_spec_to_go_back_to_until_the_trial_is_over(stage: Stage) -> None:
    before, after, status = Copy(A), Copy(A), replace(failure(A, "web"), stage=stage)
    draft = before.draft()
    draft.deploy(G1, OLD)
    draft.deploy(G2, NEW)
    draft.record_update_status(status)
    before.write(draft)
    after.document.commit_all(facts_to_copy(before.document, after.document))
    assert (after.state.trials, G1 in after.state.specs) == ((status,), stage is not Stage.OVER)


@given(st.sampled_from([f"trials/{A}/web/1", f"rollbacks/{A}/web"]), st.binary(max_size=30))
def test_bytes_that_are_no_such_fact_are_counted(key: str, raw: bytes) -> None:
    copy = Copy(A)
    copy.write_raw("meta", key, raw)
    assert (copy.state.trials, copy.state.rollbacks, copy.state.malformed) == ((), (), 1)


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"ports": (Port(container=80, host=8080),)}, "cannot both publish host port 8080"),
        (
            {"mounts": (Mount(type=MountType.VOLUME, source="data", target="/data"),)},
            "two containers must not write to data",
        ),
        (
            {"mounts": (Mount(type=MountType.VOLUME, source="", target="/data"),)},
            "two containers must not write to /data",
        ),
        ({"network_mode": "host"}, "would use the host's network"),
        ({"network_of": "vpn"}, "shares a container's network"),
        ({"mac_address": "02:00:00:00:00:01"}, "mac_address"),
        ({"is_job": True}, "a job"),
        ({"ports": (Port(container=80),), "ingress": (Port(container=80, host=80),)}, ""),
        ({"mounts": (Mount(type=MountType.VOLUME, source="data", target="/data", read_only=True),)}, ""),
    ],
)
def test_deploy_says_where_the_old_one_has_to_stop_first(fields: dict[str, Any], said: str) -> None:
    told = warnings(None, spec(service(update=Update(order=Order.START_FIRST), **fields)))
    assert [said in line for line in told] == ([True] if said else [])
    assert warnings(None, spec(service(**fields))) == []
