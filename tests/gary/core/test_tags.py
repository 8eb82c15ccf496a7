"""Tests of how a deploy resolves an image tag under each pull policy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.capabilities import Capabilities
from gary.core.commands.images.tags import Findings, ImageRequest, ResolvedImage, Unasked, resolve_image
from gary.core.io_requests import IoFailure
from gary.errors import CommandError
from gary.runtime.base import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service
from simulations.content.images import made

AMD, ARM = Capabilities("linux/amd64"), Capabilities("linux/arm64")
LOCAL, REBUILT, FOR_ARM = made("img"), made("img", version=2), made("img", platforms=["arm64"])
PULLED, FORMER = made("img", Origin.PRIVATE, version=3), made("img", Origin.PUBLIC, version=4)
LATEST = made("img", Origin.PUBLIC, version=5, platforms=["amd64", "arm64"])
AWAY, REFUSES = IoFailure(RegistryTrouble.OUT_OF_REACH), IoFailure(RegistryTrouble.LOGIN_REFUSED)


def image_request(policy: str = "unsaid", **more: Any) -> ImageRequest:
    return replace(ImageRequest(Service("web", "img", pull_policy=PullPolicy(policy)), (AMD,)), **more)


def decided(wished: ImageRequest, found: Findings) -> ResolvedImage:
    outcome = resolve_image(wished, found)
    assert isinstance(outcome, ResolvedImage)
    return outcome


@pytest.mark.parametrize(
    ("wished", "found", "expected"),
    [
        (image_request(former=FORMER), Findings(LOCAL), LOCAL),
        (image_request(), Findings(), Unasked.MEMBERS),
        (image_request(), Findings(members={"a": LOCAL}), LOCAL),
        (image_request(former=REBUILT), Findings(members={"a": LOCAL, "b": REBUILT}), REBUILT),
        (image_request(former=LOCAL), Findings(members={"a": REBUILT}), REBUILT),
        (image_request(former=REBUILT, superseded=(LOCAL,)), Findings(members={"a": LOCAL}), REBUILT),
        (image_request(), Findings(PULLED), Unasked.REGISTRY),
        (image_request(former=FORMER), Findings(registry=LATEST), LATEST),
        (image_request(former=FORMER), Findings(PULLED, registry=AWAY), FORMER),
        (image_request(), Findings(PULLED, registry=AWAY), PULLED),
        (image_request(), Findings(PULLED, registry=REFUSES), PULLED),
        (image_request(), Findings(members={}, registry=AWAY), None),
        (image_request("missing"), Findings(PULLED), PULLED),
        (image_request("missing", former=FORMER), Findings(), FORMER),
        (image_request("missing"), Findings(members={}), Unasked.REGISTRY),
        (image_request("missing", hosts=(AMD, ARM)), Findings(PULLED, members={}), Unasked.REGISTRY),
        (image_request("never"), Findings(members={"a": PULLED}), PULLED),
        (image_request("never"), Findings(members={}), None),
        (image_request("always"), Findings(LOCAL, registry=LATEST), LATEST),
        (image_request("always"), Findings(LOCAL, is_built=True), LOCAL),
        (image_request(), Findings(LOCAL, can_ask=False), LOCAL),
        (image_request(), Findings(PULLED, can_ask=False), None),
    ],
)
def test_each_policy_takes_the_image_that_it_should(wished: ImageRequest, found: Findings, expected: object) -> None:
    outcome = resolve_image(wished, found)
    assert (outcome.pin if isinstance(outcome, ResolvedImage) else outcome) == expected


@pytest.mark.parametrize(
    ("wished", "found", "words"),
    [
        (image_request("always", former=FORMER), Findings(registry=AWAY), "out of reach"),
        (image_request("always", former=FORMER), Findings(can_ask=False), "no node .* has a working Docker engine"),
        (image_request(former=FORMER), Findings(registry=REFUSES, has_login=True), "refuses access"),
        (image_request(), Findings(FOR_ARM, members={}), "is for linux/arm64, but the cluster runs linux/amd64"),
        (image_request(hosts=(ARM,)), Findings(members={}, registry=PULLED), "is for linux/amd64"),
    ],
)
def test_what_cannot_be_deployed_is_an_error(wished: ImageRequest, found: Findings, words: str) -> None:
    with pytest.raises(CommandError, match=words):
        resolve_image(wished, found)


def test_members_of_other_platforms_add_their_own_or_are_said_to_decline() -> None:
    both = image_request(hosts=(AMD, ARM))
    assert decided(both, Findings(LOCAL, members={"a": FOR_ARM})).pin == made("img", platforms=["amd64", "arm64"])
    assert "linux/arm64" in decided(both, Findings(LOCAL, members={})).notes[0]


PINS = st.sampled_from([LOCAL, REBUILT, FOR_ARM, PULLED, FORMER, LATEST])


@given(
    st.builds(
        image_request, st.sampled_from(PullPolicy), former=st.none() | PINS, hosts=st.sampled_from([(AMD,), (AMD, ARM)])
    ),
    st.none() | PINS,
    st.dictionaries(st.sampled_from("ab"), PINS),
    st.sampled_from([LATEST, PULLED, AWAY, REFUSES]),
)
def test_deciding_again_on_the_same_findings_changes_nothing(
    wished: ImageRequest, own: Pin | None, members: dict[str, Pin], registry: Pin | IoFailure
) -> None:
    found = Findings(own, members=members, registry=registry)
    try:
        first = decided(wished, found).pin
    except CommandError:
        return  # Nothing was deployed, so there is no second time.
    assert decided(replace(wished, former=first), found).pin == first


def test_a_refused_login_is_no_error_for_an_unknown_name_that_cannot_be_private() -> None:
    found = Findings(members={}, registry=REFUSES, has_login=True)
    assert "each host will look for the image" in decided(image_request(), found).notes[0]
    with pytest.raises(CommandError, match="refuses access") as raised:
        resolve_image(image_request(service=Service("web", "team/img")), found)
    assert "pull_policy: never" in raised.value.hint
