"""Tests of how much evidence a member needs that another member is down before it replaces that member's slots."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.scheduling.failover_delay import OBSERVERS_MIN, SINGLE_OBSERVER_S, FailureEvidence
from gary.core.messaging.messages import CallForVolunteers, ContactAnswer, ContactQuery
from gary.core.nodes.cluster import NodeChange
from tests.gary.facts import NODES
from tests.gary.members import Member, group

ME, PEER, OTHER, GONE = NODES[:4]
LONG_AGO_S = 20.0

nodes = st.frozensets(st.sampled_from(NODES))
confidences = st.builds(FailureEvidence, nodes, nodes, nodes, st.floats(0, 1000), st.booleans())


@given(confidences)
def test_two_observers_suffice_and_one_never_does_while_a_peer_sees_the_node_alive(
    confidence: FailureEvidence,
) -> None:
    if len(confidence.observers) >= OBSERVERS_MIN:
        assert confidence.suffices
    elif confidence.doubters:
        assert not confidence.suffices
    elif confidence.unheard:
        assert confidence.suffices == (confidence.is_well and confidence.missing_for_s >= SINGLE_OBSERVER_S)
    else:
        assert confidence.suffices


@given(confidences, st.floats(0, 1000), nodes)
def test_more_evidence_and_more_time_never_lower_the_confidence(
    confidence: FailureEvidence, more_s: float, by: frozenset[str]
) -> None:
    later = FailureEvidence(
        confidence.observers | by,
        confidence.doubters - by,
        confidence.unheard - by,
        confidence.missing_for_s + more_s,
        confidence.is_well,
    )
    assert later.suffices or not confidence.suffices


def left_alone_with(*peers: str) -> Member:
    """Return one of four members. It considers ``GONE`` dead, and sees only itself and ``peers`` as alive."""
    member = group(ME, PEER, OTHER, GONE)[ME]
    advance(member, 5.0, {})  # Finish the calls for volunteers from when the group was formed.
    member.sent.clear()
    member.present = [ME, *peers]
    member.missing_since = member.now
    member.observed_by = frozenset({ME})
    member.deployment.members_changed(GONE, NodeChange.WENT, member.now)
    return member


def advance(member: Member, seconds: float, is_missed: Mapping[str, bool]) -> None:
    """Advance the time. Peers in ``is_missed`` answer whether they also miss ``GONE``; other peers do not answer."""
    end = member.now + seconds
    while member.now < end:
        member.now += 0.1
        member.deployment.evaluate(member.now)
        member.flush()
        asked = [peer for peer, message in member.sent if isinstance(message, ContactQuery)]
        member.sent = [one for one in member.sent if not isinstance(one[1], ContactQuery)]
        for peer in asked:
            if peer in is_missed:
                answer = ContactAnswer(1, GONE, LONG_AGO_S, is_missed[peer])
                member.deployment.failover_delay.received_contact_answer(peer, answer, member.now)


def acts(member: Member) -> bool:
    """Whether the member has called for volunteers or taken over the slot."""
    called = any(isinstance(message, CallForVolunteers) for _, message in member.sent)
    return called or len(member.deployment.state.promises_of(ME)) > 1


@pytest.mark.long
def test_one_peer_that_also_misses_the_node_is_enough_evidence() -> None:
    member = left_alone_with(PEER, OTHER)
    advance(member, 12.0, {PEER: True})
    assert acts(member)


@pytest.mark.long
def test_one_observer_is_not_enough_while_peers_consider_the_node_alive() -> None:
    member = left_alone_with(PEER, OTHER)
    advance(member, 2 * SINGLE_OBSERVER_S, {PEER: False, OTHER: False})
    assert not acts(member)


@pytest.mark.long
def test_silent_peers_are_waited_for_and_an_unhealthy_member_waits_longer() -> None:
    member = left_alone_with(PEER, OTHER)
    advance(member, SINGLE_OBSERVER_S - 1.0, {})
    assert not acts(member)
    advance(member, 10.0, {})
    assert acts(member)

    member = left_alone_with(PEER, OTHER)
    member.is_well = False
    advance(member, 2 * SINGLE_OBSERVER_S, {})
    assert not acts(member)


@pytest.mark.long
@pytest.mark.parametrize("is_well", [True, False])
def test_a_member_without_live_peers_acts_on_its_own_observation(is_well: bool) -> None:
    member = left_alone_with()
    member.is_well = is_well
    advance(member, 12.0, {})
    assert acts(member)


def test_two_observers_known_from_gossip_need_no_confirmation() -> None:
    member = left_alone_with(PEER, OTHER)
    member.observed_by = frozenset({ME, OTHER})
    advance(member, 12.0, {})
    assert acts(member)


@pytest.mark.long
@pytest.mark.parametrize("is_well", [True, False])
def test_the_own_observation_of_an_unhealthy_member_is_not_evidence(is_well: bool) -> None:
    member = left_alone_with(PEER, OTHER)
    member.is_well = is_well
    advance(member, 12.0, {PEER: True, OTHER: False})
    assert acts(member) is is_well
