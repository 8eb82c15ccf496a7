"""A spec may have only what every node of the cluster reads."""

from __future__ import annotations

from dataclasses import fields, is_dataclass

import pytest

from gary.spec import model
from simulations.releases.archive import releases
from simulations.releases.release import release_of

PARTS = [each for each in vars(model).values() if isinstance(each, type) and is_dataclass(each)]


@pytest.mark.parametrize("part", PARTS)
def test_the_previous_release_knows_every_field_of_a_spec(part: type) -> None:
    """A new field needs a new format, and a deploy must refuse it until the cluster has settled on that format."""
    known = {field.name for field in fields(release_of(releases()[-1]).own(part))}
    assert {field.name for field in fields(part)} <= known
