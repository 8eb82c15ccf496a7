"""Tests of which containers are replaced when a service's pinned image changes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Dependency, Origin, Pin, Service, Spec, SpecError, fingerprint, pin_from_json
from gary.spec.changes import Action, changes
from gary.spec.pinning import with_pins_of, with_restart_dependents
from simulations.content.images import make_image

ONE, TWO = make_image("db"), make_image("db", version=2)
DB = Service("db", "db")
API = Service("api", "api", depends_on=(Dependency("db"),), replaced_with=(fingerprint(DB),))
WEB = Service("web", "web", depends_on=(Dependency("api"),), replaced_with=(fingerprint(API),))
OTHER = Service("other", "other", depends_on=(Dependency("db"),))


def deployed(pin: Pin | None, *earlier: Spec, edition: str = "") -> Spec:
    return with_pins_of(earlier, Spec("shop", (API, replace(DB, pin=pin, edition=edition), OTHER, WEB)))


def replaced(old: Spec, new: Spec) -> set[str]:
    return {change.service for change in changes(old, new) if change.action is Action.REPLACE}


def test_a_new_image_replaces_its_containers_and_their_restart_dependents() -> None:
    old = deployed(ONE)
    assert replaced(old, deployed(TWO, old)) == with_restart_dependents(old, ["db"]) == {"db", "api", "web"}


def test_the_same_image_replaces_nothing_after_a_push_or_an_added_platform() -> None:
    old = deployed(ONE)
    for pin in (make_image("db", Origin.PUBLIC), make_image("db", platforms=("amd64", "arm64"))):
        new = deployed(pin, old)
        assert not replaced(old, new)
        assert deployed(pin, new) == with_pins_of([new], new) == new


def test_a_first_pin_replaces_nothing_unless_the_tag_has_moved() -> None:
    old = deployed(None)
    pinned = deployed(ONE, old)
    assert not replaced(old, pinned)
    assert "db" in replaced(old, deployed(ONE, old, edition=ONE.identity))
    updated = deployed(TWO, pinned, old)
    assert "db" in replaced(pinned, updated)
    assert deployed(ONE, updated, pinned, old) == pinned


def test_a_spec_without_pins_inherits_the_pins_of_unchanged_image_names() -> None:
    old = deployed(ONE)
    assert deployed(None, old) == old
    assert with_pins_of([old], Spec("shop", (replace(DB, image="db:2"),))).services[0].pin is None


@pytest.mark.parametrize("variants", [[], [{"platform": "linux/amd64"}], [{"platform": "linux/amd64", "id": "abc"}]])
def test_a_pin_that_names_no_image_is_refused(variants: object) -> None:
    with pytest.raises(SpecError, match="pin"):
        pin_from_json({"origin": "local", "variants": variants})
