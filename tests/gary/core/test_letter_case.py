"""Swarm ignores letter case in the values of constraints. Gary does not, and warns where that matters."""

from __future__ import annotations

from dataclasses import replace

from gary.core.commands.deploy.deploy_warnings import capacity_warnings
from gary.spec import Constraint, Service, Spec
from tests.gary.facts import A, B, room


def _warnings(value: str) -> list[str]:
    rooms = [replace(room(A), labels={"zone": "ams"}), room(B)]
    service = Service("web", image="x", constraints=(Constraint("node.labels.zone", False, value),))
    return capacity_warnings(Spec("app", (service,)), rooms)


def test_a_constraint_that_misses_a_node_only_by_letter_case_gets_a_warning() -> None:
    assert _warnings("AMS") == [
        "web: a constraint expects node.labels.zone to be 'AMS', but a node has 'ams': constraints are case-sensitive"
    ]
    assert _warnings("ams") == _warnings("fra") == []
