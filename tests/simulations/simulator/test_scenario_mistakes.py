"""One invalid value in a scenario file causes exactly one error, and never a crash."""

from __future__ import annotations

import json
import tomllib

import pytest

from simulations.scenarios.library import Source
from simulations.scenarios.reader import ScenarioError
from tests.gary.compose.test_follow_up_errors import with_each_value_replaced

CROSS_REFERENCING = tomllib.loads("""
for = "10m"
topology = { zones = ["ams", "fra"], racks = 3, between = [{ zones = ["ams", "fra"] }] }
hosts = [{ count = 30, zone = "ams" }, { count = 2, joins = "1m" }]
deployments = [{ name = "shop", count = 2 }, { replicas = 1 }]
images = [{ name = "web:1", hosts = ["n25"] }]
faults = [
    { kind = "power-loss", at = "5m", times = 2, every = "1m", where = { rack = "fra-r2", holding = "shop-2" } },
    { kind = "power-loss", where = { zone = "fra", hosts = ["n31"] } },
]
""")


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {_toml(item)}" for key, item in value.items()) + "}"
    return f"[{', '.join(map(_toml, value))}]" if isinstance(value, list) else json.dumps(value)


def _errors(scenario: dict[str, object]) -> list[str]:
    try:
        Source("s.toml", "\n".join(f"{key} = {_toml(value)}" for key, value in scenario.items())).read()
    except ScenarioError as error:
        return error.lines()
    return []


@pytest.mark.parametrize("wrong", [-1, [[]]])
def test_one_invalid_value_causes_one_error_at_any_position(wrong: object) -> None:
    assert not _errors(CROSS_REFERENCING)
    assert [
        errors for errors in map(_errors, with_each_value_replaced(CROSS_REFERENCING, wrong)) if len(errors) != 1
    ] == []


@pytest.mark.parametrize("key", ["replicas", "readers", "networks", "times"])
def test_a_count_over_the_limit_is_rejected(key: str) -> None:
    scenario = {"faults": [{"kind": "power-loss", key: 10**9}]} if key == "times" else {"deployments": [{key: 10**9}]}
    (error,) = _errors({**scenario})
    assert f"{key}: 1000000000 exceeds the limit of" in error
