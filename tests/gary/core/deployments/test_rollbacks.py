"""Tests of automatic rollbacks across members and epochs, and of start-first warnings."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.replies.update_json import updates, warnings
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history import ROLLBACKS_KEPT
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.automatic_rollback import RollbackPlan, rollback_plans
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.model.identity import Generation, NodeId
from gary.spec import FailureAction, Mount, MountType, Order, Port, Update
from tests.gary.facts import G1, G2, A, B, C, Copy, promise, service, spec, state, view

ROLL_BACK = Update(failure_action=FailureAction.ROLLBACK)
NAMES = ("api", "web", "worker")
OLD = spec(*(service(name, image="old") for name in NAMES))
NEW = spec(*(service(name, image="new", update=ROLL_BACK, replicas=2) for name in NAMES))


def failure(node: NodeId, name: str, generation: Generation = G2) -> UpdateStatus:
    return UpdateStatus(node, f"{name}/1", generation, G1, G1, UpdateStage.FAILED, "it ended")


def rollback_plan(doc_state: State, seen: ClusterView) -> RollbackPlan | None:
    return next(iter(rollback_plans(doc_state, seen)), None)


def test_other_members_roll_back_only_if_the_node_that_saw_the_failure_is_down() -> None:
    doc_state = state(specs={G1: OLD, G2: NEW}, trials=(failure(A, "web"),))
    assert rollback_plan(doc_state, view(B)) is None
    assert rollback_plan(doc_state, view(B, [B, C])) is not None


def test_a_job_is_not_rolled_back_and_the_status_reports_that() -> None:
    job = spec(service(image="new", update=ROLL_BACK, is_job=True))
    doc_state = state(promise(A), specs={G1: OLD, G2: job}, trials=(failure(A, "web"),))
    assert rollback_plan(doc_state, view(A)) is None
    assert "cannot roll back automatically" in updates(doc_state, view(A))[0]["reason"]


@pytest.mark.parametrize("stage", UpdateStage)
def test_an_epoch_keeps_the_rollback_spec_until_the_update_is_over(stage: UpdateStage) -> None:
    before, after, status = Copy(A), Copy(A), replace(failure(A, "web"), stage=stage)
    draft = before.draft()
    draft.deploy(G1, OLD)
    for later in range(ROLLBACKS_KEPT + 1):
        draft.deploy(replace(G2, clock=G2.clock + (later << 16)), NEW)
    draft.record_update_status(status)
    before.write(draft)
    after.document.commit_all(facts_to_copy(before.document, after.document))
    assert (after.state.trials, G1 in after.state.specs) == ((status,), stage is not UpdateStage.OVER)


@given(st.sampled_from([f"trials/{A}/web/1", f"rollbacks/{A}/web"]), st.binary(max_size=30))
def test_invalid_update_and_rollback_entries_are_counted_as_malformed(key: str, raw: bytes) -> None:
    copy = Copy(A)
    copy.write_raw("meta", key, raw)
    assert (copy.state.trials, copy.state.rollbacks, copy.state.malformed) == ((), (), 1)


@pytest.mark.parametrize(
    ("fields", "expected"),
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
def test_deploy_warns_when_start_first_is_impossible(fields: dict[str, Any], expected: str) -> None:
    lines = warnings(None, spec(service(update=Update(order=Order.START_FIRST), **fields)))
    assert [expected in line for line in lines] == ([True] if expected else [])
    assert warnings(None, spec(service(**fields))) == []
