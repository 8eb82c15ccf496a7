"""What the name of an image means for a deploy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.abilities import Abilities
from gary.core.commands.tags import Findings, Meaning, Unasked, Wish, meaning
from gary.core.questions import Unanswered
from gary.errors import CommandError
from gary.runtime.base import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service
from simulations.content.images import made

AMD, ARM = Abilities("linux/amd64"), Abilities("linux/arm64")
LOCAL, REBUILT, FOR_ARM = made("img"), made("img", version=2), made("img", platforms=["arm64"])
PULLED, FORMER = made("img", Origin.PRIVATE, version=3), made("img", Origin.PUBLIC, version=4)
LATEST = made("img", Origin.PUBLIC, version=5, platforms=["amd64", "arm64"])
AWAY, REFUSES = Unanswered(RegistryTrouble.OUT_OF_REACH), Unanswered(RegistryTrouble.LOGIN_REFUSED)


def wish(policy: str = "unsaid", **more: Any) -> Wish:
    return replace(Wish(Service("web", "img", pull_policy=PullPolicy(policy)), (AMD,)), **more)


def decided(wished: Wish, found: Findings) -> Meaning:
    outcome = meaning(wished, found)
    assert isinstance(outcome, Meaning)
    return outcome


@pytest.mark.parametrize(
    ("wished", "found", "expected"),
    [
        (wish(former=FORMER), Findings(LOCAL), LOCAL),
        (wish(), Findings(), Unasked.MEMBERS),
        (wish(), Findings(members={"a": LOCAL}), LOCAL),
        (wish(former=REBUILT), Findings(members={"a": LOCAL, "b": REBUILT}), REBUILT),
        (wish(former=LOCAL), Findings(members={"a": REBUILT}), REBUILT),
        (wish(former=REBUILT, superseded=(LOCAL,)), Findings(members={"a": LOCAL}), REBUILT),
        (wish(), Findings(PULLED), Unasked.REGISTRY),
        (wish(former=FORMER), Findings(registry=LATEST), LATEST),
        (wish(former=FORMER), Findings(PULLED, registry=AWAY), FORMER),
        (wish(), Findings(PULLED, registry=AWAY), PULLED),
        (wish(), Findings(PULLED, registry=REFUSES), PULLED),
        (wish(), Findings(members={}, registry=AWAY), None),
        (wish("missing"), Findings(PULLED), PULLED),
        (wish("missing", former=FORMER), Findings(), FORMER),
        (wish("missing"), Findings(members={}), Unasked.REGISTRY),
        (wish("missing", hosts=(AMD, ARM)), Findings(PULLED, members={}), Unasked.REGISTRY),
        (wish("never"), Findings(members={"a": PULLED}), PULLED),
        (wish("never"), Findings(members={}), None),
        (wish("always"), Findings(LOCAL, registry=LATEST), LATEST),
        (wish("always"), Findings(LOCAL, is_built=True), LOCAL),
        (wish(), Findings(LOCAL, can_ask=False), LOCAL),
        (wish(), Findings(PULLED, can_ask=False), None),
    ],
)
def test_each_policy_takes_the_image_that_it_should(wished: Wish, found: Findings, expected: object) -> None:
    outcome = meaning(wished, found)
    assert (outcome.pin if isinstance(outcome, Meaning) else outcome) == expected


@pytest.mark.parametrize(
    ("wished", "found", "words"),
    [
        (wish("always", former=FORMER), Findings(registry=AWAY), "out of reach"),
        (wish("always", former=FORMER), Findings(can_ask=False), "no member's engine answers"),
        (wish(former=FORMER), Findings(registry=REFUSES, has_login=True), "refuses access"),
        (wish(), Findings(FOR_ARM, members={}), "is for linux/arm64, and the cluster runs linux/amd64"),
        (wish(hosts=(ARM,)), Findings(members={}, registry=PULLED), "is for linux/amd64"),
    ],
)
def test_what_cannot_be_deployed_is_an_error(wished: Wish, found: Findings, words: str) -> None:
    with pytest.raises(CommandError, match=words):
        meaning(wished, found)


def test_members_of_other_platforms_add_their_own_or_are_said_to_decline() -> None:
    both = wish(hosts=(AMD, ARM))
    assert decided(both, Findings(LOCAL, members={"a": FOR_ARM})).pin == made("img", platforms=["amd64", "arm64"])
    assert "linux/arm64" in decided(both, Findings(LOCAL, members={})).notes[0]


PINS = st.sampled_from([LOCAL, REBUILT, FOR_ARM, PULLED, FORMER, LATEST])


@given(
    st.builds(wish, st.sampled_from(PullPolicy), former=st.none() | PINS, hosts=st.sampled_from([(AMD,), (AMD, ARM)])),
    st.none() | PINS,
    st.dictionaries(st.sampled_from("ab"), PINS),
    st.sampled_from([LATEST, PULLED, AWAY, REFUSES]),
)
def test_deciding_again_on_the_same_findings_changes_nothing(
    wished: Wish, own: Pin | None, members: dict[str, Pin], registry: Pin | Unanswered
) -> None:
    found = Findings(own, members=members, registry=registry)
    try:
        first = decided(wished, found).pin
    except CommandError:
        return  # Nothing was deployed, so there is no second time.
    assert decided(replace(wished, former=first), found).pin == first


def test_a_refused_login_is_no_error_for_an_unknown_name_that_cannot_be_private() -> None:
    found = Findings(members={}, registry=REFUSES, has_login=True)
    assert "each host looks for it" in decided(wish(), found).notes[0]
    with pytest.raises(CommandError, match="refuses access") as raised:
        meaning(wish(service=Service("web", "team/img")), found)
    assert "pull_policy: never" in raised.value.hint
