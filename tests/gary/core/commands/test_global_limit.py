"""A deploy counts only the nodes that its global services match."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.deploy.global_limit import MEMBERS_MAX, check_global_limit
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError
from gary.spec import Constraint, Mode, Service, Spec


def nodes(**counts: int) -> list[AvailableResources]:
    names = ((f"{role}{number}", role) for role, count in counts.items() for number in range(count))
    return [AvailableResources(name, name, {"role": role}, ("docker",)) for name, role in names]


def global_on(*roles: str, image: str = "one") -> Spec:
    services = (
        Service(f"{role}{number}", image, mode=Mode.GLOBAL, constraints=(Constraint("node.labels.role", True, role),))
        for number, role in enumerate(roles)
    )
    return Spec("shop", (*services, Service("web", image)))


@given(st.integers(0, MEMBERS_MAX), st.integers(0, 200))
def test_a_matching_node_counts_once_and_others_do_not_count(edge: int, other: int) -> None:
    assert check_global_limit(None, global_on("edge", "edge"), nodes(edge=edge, other=other)) == []


def test_the_services_of_an_application_share_the_limit() -> None:
    assert check_global_limit(None, global_on("db", "edge"), nodes(db=64, edge=64)) == []
    with pytest.raises(CommandError, match="to 129 nodes"):
        check_global_limit(None, global_on("db", "edge"), nodes(db=64, edge=65))


def test_an_application_that_has_outgrown_the_limit_can_be_updated_but_not_extended() -> None:
    grown = nodes(edge=130, db=1)
    (warning,) = check_global_limit(global_on("edge"), global_on("edge", image="two"), grown)
    assert "130 nodes match" in warning
    with pytest.raises(CommandError, match="to 131 nodes"):
        check_global_limit(global_on("edge"), global_on("db", "edge"), grown)
