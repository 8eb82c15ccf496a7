"""Tests of how a deploy resolves an image tag under each pull policy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.images.tags import ImageRequest, ImageSources, NextQuery, ResolvedImage, resolve_image
from gary.core.host.capabilities import Capabilities
from gary.core.io.io_requests import IoFailure
from gary.model.errors import CommandError
from gary.runtime.errors import RegistryTrouble
from gary.spec import Origin, Pin, PullPolicy, Service
from simulations.content.images import make_image

AMD, ARM = Capabilities("linux/amd64"), Capabilities("linux/arm64")
LOCAL, REBUILT, FOR_ARM = make_image("img"), make_image("img", version=2), make_image("img", platforms=["arm64"])
PULLED, FORMER = make_image("img", Origin.PRIVATE, version=3), make_image("img", Origin.PUBLIC, version=4)
LATEST = make_image("img", Origin.PUBLIC, version=5, platforms=["amd64", "arm64"])
UNREACHABLE, REFUSES = IoFailure(RegistryTrouble.OUT_OF_REACH), IoFailure(RegistryTrouble.LOGIN_REFUSED)


def image_request(policy: str = "unsaid", **more: Any) -> ImageRequest:
    return replace(ImageRequest(Service("web", "img", pull_policy=PullPolicy(policy)), (AMD,)), **more)


def decided(requested: ImageRequest, found: ImageSources) -> ResolvedImage:
    outcome = resolve_image(requested, found)
    assert isinstance(outcome, ResolvedImage)
    return outcome


@pytest.mark.parametrize(
    ("requested", "found", "expected"),
    [
        (image_request(former=FORMER), ImageSources(LOCAL), LOCAL),
        (image_request(), ImageSources(), NextQuery.MEMBERS),
        (image_request(), ImageSources(members={"a": LOCAL}), LOCAL),
        (image_request(former=REBUILT), ImageSources(members={"a": LOCAL, "b": REBUILT}), REBUILT),
        (image_request(former=LOCAL), ImageSources(members={"a": REBUILT}), REBUILT),
        (image_request(former=REBUILT, superseded=(LOCAL,)), ImageSources(members={"a": LOCAL}), REBUILT),
        (image_request(), ImageSources(PULLED), NextQuery.REGISTRY),
        (image_request(former=FORMER), ImageSources(registry=LATEST), LATEST),
        (image_request(former=FORMER), ImageSources(PULLED, registry=UNREACHABLE), FORMER),
        (image_request(), ImageSources(PULLED, registry=UNREACHABLE), PULLED),
        (image_request(), ImageSources(PULLED, registry=REFUSES), PULLED),
        (image_request(), ImageSources(members={}, registry=UNREACHABLE), None),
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
def test_each_pull_policy_picks_the_expected_image(
    requested: ImageRequest, found: ImageSources, expected: object
) -> None:
    outcome = resolve_image(requested, found)
    assert (outcome.pin if isinstance(outcome, ResolvedImage) else outcome) == expected


@pytest.mark.parametrize(
    ("requested", "found", "words"),
    [
        (image_request("always", former=FORMER), ImageSources(registry=UNREACHABLE), "out of reach"),
        (image_request("always", former=FORMER), ImageSources(can_ask=False), "no node .* has a working Docker engine"),
        (image_request(former=FORMER), ImageSources(registry=REFUSES, has_login=True), "refuses access"),
        (image_request(), ImageSources(FOR_ARM, members={}), "is for linux/arm64, but the cluster runs linux/amd64"),
        (image_request(hosts=(ARM,)), ImageSources(members={}, registry=PULLED), "is for linux/amd64"),
    ],
)
def test_an_image_that_cannot_be_deployed_is_an_error(requested: ImageRequest, found: ImageSources, words: str) -> None:
    with pytest.raises(CommandError, match=words):
        resolve_image(requested, found)


def test_members_on_other_platforms_add_their_variant_or_cause_a_note() -> None:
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
    st.sampled_from([LATEST, PULLED, UNREACHABLE, REFUSES]),
)
def test_resolving_again_with_the_same_sources_gives_the_same_pin(
    requested: ImageRequest, own: Pin | None, members: dict[str, Pin], registry: Pin | IoFailure
) -> None:
    found = ImageSources(own, members=members, registry=registry)
    try:
        first = decided(requested, found).pin
    except CommandError:
        return  # Nothing was deployed, so there is no second time.
    assert decided(replace(requested, former=first), found).pin == first


def test_refused_credentials_are_not_an_error_for_a_name_that_cannot_be_private() -> None:
    found = ImageSources(members={}, registry=REFUSES, has_login=True)
    assert "each host will look for the image" in decided(image_request(), found).notes[0]
    with pytest.raises(CommandError, match="refuses access") as raised:
        resolve_image(image_request(service=Service("web", "team/img")), found)
    assert "pull_policy: never" in raised.value.hint
