"""Decisions use the fields of a reason, whatever its text says."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.cli.status.replica_table import slot_line
from gary.core.deployments.documents.fact_values import pack, unpack
from gary.model import reasons
from gary.model.reasons import Reason, ReasonCode, decode_reason, encode_reason
from tests.gary.cli.support import a_slot, a_status

_FIELDS = st.text(), st.sampled_from(ReasonCode), st.none() | st.integers(0, 255), st.text(), *[st.booleans()] * 2
_VALUES = st.none() | st.booleans() | st.integers() | st.text() | st.lists(st.integers())


@given(st.builds(Reason, *_FIELDS))
def test_a_reason_survives_its_encoding(reason):
    assert decode_reason(unpack(pack(encode_reason(reason)))) == reason


@given(st.dictionaries(st.sampled_from([*Reason.__slots__, "later"]), _VALUES))
def test_any_map_decodes_to_a_reason_that_can_be_stored_again(fields):
    reason = decode_reason(fields)
    assert decode_reason(encode_reason(reason)) == reason


def test_a_code_of_a_later_release_is_other():
    assert decode_reason({"text": "it hibernates", "code": "hibernating"}) == Reason("it hibernates")


def test_a_text_that_looks_like_another_reason_has_none_of_its_meaning():
    assert decode_reason(encode_reason(Reason(reasons.COMPLETED.text))).code is ReasonCode.OTHER


def test_a_shortened_reason_keeps_its_fields():
    assert reasons.no_subnet("back").shortened(5) == Reason("no su", full_network="back")


@pytest.mark.parametrize(
    ("fields", "progress"),
    [
        ({"reason": "any wording", "reason_code": "waiting_for_content"}, Progress.GOING_ON),
        ({"reason": "waiting for the image", "reason_code": "other"}, Progress.STUCK),
    ],
)
def test_deploy_keeps_waiting_by_the_reason_code(fields, progress):
    status = a_status("degraded", a_slot("web/1", "failing", **fields))
    watch = DeployWatch(1, timeout_s=1000.0, now=0.0)
    watch.judge(status, 0.0)
    assert watch.judge(status, STALL_TIMEOUT_S) is progress


def test_the_delay_of_an_update_may_be_a_whole_sentence() -> None:
    delay = reasons.update_waiting(Reason("its data is elsewhere"))
    assert delay == Reason("the update is delayed: its data is elsewhere")


def test_a_completed_job_does_not_repeat_its_state_as_its_reason() -> None:
    slot = a_slot("job/1", "healthy", job="completed", reason=reasons.COMPLETED.text, reason_code="completed")
    assert slot_line(slot) == "job/1 completed on node-a"
