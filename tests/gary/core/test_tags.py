"""Tests of how a deploy resolves an image tag under each pull policy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.capabilities import Capabilities
from gary.core.commands.images.tags import ImageRequest, ImageSources, NextQuery, ResolvedImage, resolve_image
from gary.core.io_requests import IoFailure
from gary.errors import CommandError
from gary.runtime.base import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service
from simulations.content.images import make_image

AMD, ARM = Capabilities("linux/amd64"), Capabilities("linux/arm64")
LOCAL, REBUILT, FOR_ARM = make_image("img"), make_image("img", version=2), make_image("img", platforms=["arm64"])
PULLED, FORMER = make_image("img", Origin.PRIVATE, version=3), make_image("img", Origin.PUBLIC, version=4)
LATEST = make_image("img", Origin.PUBLIC, version=5, platforms=["amd64", "arm64"])
AWAY, REFUSES = IoFailure(RegistryTrouble.OUT_OF_REACH), IoFailure(RegistryTrouble.LOGIN_REFUSED)


def image_request(policy: str = "unsaid", **more: Any) -> ImageRequest:
    return replace(ImageRequest(Service("web", "img", pull_policy=PullPolicy(policy)), (AMD,)), **more)


def decided(wished: ImageRequest, found: ImageSources) -> ResolvedImage:
    outcome = resolve_image(wished, found)
    assert isinstance(outcome, ResolvedImage)
    return outcome


@pytest.mark.parametrize(
    ("wished", "found", "expected"),
    [
        (image_request(former=FORMER), ImageSources(LOCAL), LOCAL),
        (image_request(), ImageSources(), NextQuery.MEMBERS),
        (image_request(), ImageSources(members={"a": LOCAL}), LOCAL),
        (image_request(former=REBUILT), ImageSources(members={"a": LOCAL, "b": REBUILT}), REBUILT),
        (image_request(former=LOCAL), ImageSources(members={"a": REBUILT}), REBUILT),
        (image_request(former=REBUILT, superseded=(LOCAL,)), ImageSources(members={"a": LOCAL}), REBUILT),
        (image_request(), ImageSources(PULLED), NextQuery.REGISTRY),
        (image_request(former=FORMER), ImageSources(registry=LATEST), LATEST),
        (image_request(former=FORMER), ImageSources(PULLED, registry=AWAY), FORMER),
        (image_request(), ImageSources(PULLED, registry=AWAY), PULLED),
        (image_request(), ImageSources(PULLED, registry=REFUSES), PULLED),
        (image_request(), ImageSources(members={}, registry=AWAY), None),
        (image_request("missing"), ImageSources(PULLED), PULLED),
        (image_request("missing", former=FORMER), ImageSources(), FORMER),
        (image_request("missing"), ImageSources(members={}), NextQuery.REGISTRY),
        (image_request("missing", hosts=(AMD, ARM)), ImageSources(PULLED, members={}), NextQuery.REGISTRY),
        (image_request("never"), ImageSources(members={"a": PULLED}), PULLED),
        (image_request("never"), ImageSources(members={}), None),
        (image_request("always"), ImageSources(LOCAL, registry=LATEST), LATEST),
        (image_request("always"), ImageSources(LOCAL, is_built=True), LOCAL),
        (image_request(), ImageSources(LOCAL, can_ask=False), LOCAL),
        (image_request(), ImageSources(PULLED, can_ask=False), None),
    ],
)
def test_each_policy_takes_the_image_that_it_should(
    wished: ImageRequest, found: ImageSources, expected: object
) -> None:
    outcome = resolve_image(wished, found)
    assert (outcome.pin if isinstance(outcome, ResolvedImage) else outcome) == expected


@pytest.mark.parametrize(
    ("wished", "found", "words"),
    [
        (image_request("always", former=FORMER), ImageSources(registry=AWAY), "out of reach"),
        (image_request("always", former=FORMER), ImageSources(can_ask=False), "no node .* has a working Docker engine"),
        (image_request(former=FORMER), ImageSources(registry=REFUSES, has_login=True), "refuses access"),
        (image_request(), ImageSources(FOR_ARM, members={}), "is for linux/arm64, but the cluster runs linux/amd64"),
        (image_request(hosts=(ARM,)), ImageSources(members={}, registry=PULLED), "is for linux/amd64"),
    ],
)
def test_what_cannot_be_deployed_is_an_error(wished: ImageRequest, found: ImageSources, words: str) -> None:
    with pytest.raises(CommandError, match=words):
        resolve_image(wished, found)


def test_members_of_other_platforms_add_their_own_or_are_said_to_decline() -> None:
    both = image_request(hosts=(AMD, ARM))
    assert decided(both, ImageSources(LOCAL, members={"a": FOR_ARM})).pin == make_image(
        "img", platforms=["amd64", "arm64"]
    )
    assert "linux/arm64" in decided(both, ImageSources(LOCAL, members={})).notes[0]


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
    found = ImageSources(own, members=members, registry=registry)
    try:
        first = decided(wished, found).pin
    except CommandError:
        return  # Nothing was deployed, so there is no second time.
    assert decided(replace(wished, former=first), found).pin == first


def test_a_refused_login_is_no_error_for_an_unknown_name_that_cannot_be_private() -> None:
    found = ImageSources(members={}, registry=REFUSES, has_login=True)
    assert "each host will look for the image" in decided(image_request(), found).notes[0]
    with pytest.raises(CommandError, match="refuses access") as raised:
        resolve_image(image_request(service=Service("web", "team/img")), found)
    assert "pull_policy: never" in raised.value.hint
