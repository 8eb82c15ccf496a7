"""Print a seed of ``test_random_faults.py`` as a scenario file for ``simulations/corpus``.

The file lists its kinds of faults, because one more kind would change all of the seed's random choices.
"""

import argparse
import json
import tomllib
from collections.abc import Callable
from typing import Any

from simulations.build import has_replication
from simulations.commands import seeds
from simulations.commands.run_scenario import PLAIN
from simulations.faults.catalogue import usual_weights
from simulations.scenarios.library import Overrides, find
from simulations.units import format_exact_duration

SEARCHES: dict[str, Callable[[int], Overrides]] = {
    "plain": seeds.plain_cluster,
    seeds.BAD_DAY: seeds.bad_day,
    seeds.REPLICATED_DATA: seeds.replicated_data,
    seeds.FLOATING_ADDRESS: seeds.floating_address,
    seeds.BROKEN_HOSTS: seeds.broken_hosts,
}
"""The overrides for a seed, by the name of the scenario that they apply to."""


def scenario_file(search: str, seed: int) -> str:
    """Return the text of a scenario that runs like ``seed`` of ``search``, without overrides."""
    overrides = SEARCHES[search](seed)
    source = PLAIN if overrides.chance else find(search)
    scenario = overrides.apply(source)
    kinds = scenario.chance.kinds or usual_weights(
        has_images=bool(scenario.images), has_replication=has_replication(scenario)
    )
    table = tomllib.loads(source.text)
    for key, value in overrides.sets:
        _put(table, key, value)
    chance = table.pop("chance", {}) | {
        "from": format_exact_duration(scenario.chance.from_s),
        "for": format_exact_duration(scenario.chance.for_s),
    }
    chance.pop("kinds", None)
    table |= {"for": format_exact_duration(scenario.for_s), "seed": seed}
    used = {kind: weight for kind, weight in kinds.items() if weight}
    return f"{_lines(table)}\n[chance]\n{_lines(chance)}\n[chance.kinds]\n{_lines(used)}"


def _put(table: Any, key: str, value: str) -> None:
    *parents, last = key.split(".")
    for part in parents:
        table = table[int(part)] if part.isdigit() else table.setdefault(part, {})
    try:
        table[last] = tomllib.loads(f"value = {value}")["value"]
    except tomllib.TOMLDecodeError:
        table[last] = value


def _lines(table: dict[str, Any]) -> str:
    return "".join(f"{key} = {_value(value)}\n" for key, value in table.items())


def _value(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(_lines(value).splitlines()) + " }"
    if isinstance(value, list):
        return f"[{', '.join(map(_value, value))}]"
    return json.dumps(value)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("search", choices=SEARCHES)
    parser.add_argument("seed", type=int)
    print(scenario_file(**vars(parser.parse_args())), end="")
