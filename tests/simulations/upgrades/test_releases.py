"""Tests for agents of released versions: their archived sources, value translation, and mixed clusters."""

import re
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.releases import names
from simulations.releases.archive import make, read, releases, unpack
from simulations.releases.translation import Translation
from simulations.run import Run
from simulations.scenarios.library import Overrides, find
from simulations.scenarios.model import Scenario
from tests.simulations.support import app, runs, settled

pytestmark = pytest.mark.long

REPOSITORY = Path(__file__).parents[3]
each_release = pytest.mark.parametrize("version", releases())

# Archived sources


@each_release
def test_the_sources_of_a_release_match_its_commit(version: str) -> None:
    commit, sources = read(version)
    lookup = subprocess.run(["git", "cat-file", "-e", commit], cwd=REPOSITORY, capture_output=True, check=False)
    if lookup.returncode != 0:
        pytest.skip(f"the Git history does not contain {commit}")
    assert unpack(make(commit)) == (commit, sources)
    assert f'"{version}"' in sources["gary/__init__.py"]


@each_release
def test_each_class_that_a_release_exchanges_with_the_simulator_has_its_current_name(version: str) -> None:
    """A value whose class has moved unnoticed would be dropped on its way to the released agent."""
    exchanged = re.compile(r"gary/(core/io/\w+|\w+/base|core/deployments/documents/state)\.py")
    for path, source in read(version)[1].items():
        for name in re.findall(r"^class (\w+)", source, re.MULTILINE) if exchanged.fullmatch(path) else ():
            old = path.removesuffix(".py").replace("/", "."), name
            module, new_name = names.present(version, old)
            assert names.released(version, (getattr(import_module(module), new_name).__module__, new_name)) == old


@each_release
def test_a_release_imports_no_module_of_the_current_version(version: str) -> None:
    program = f"""
import importlib, sys
sys.modules.update(dict.fromkeys(("crdt", "gary", "gossip")))
from simulations.releases import archive, modules
for path in archive.read({version!r})[1]:
    name = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
    importlib.import_module(f"{{modules.package_of({version!r})}}.{{name}}")
"""
    ran = subprocess.run([sys.executable, "-c", program], cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert ran.stderr == ""


# Translation between versions


class Colour(StrEnum):
    RED = "red"
    GREEN = "green"


class Place(NamedTuple):
    row: int
    colour: Colour


@dataclass(frozen=True)
class Thing:
    name: str
    places: tuple[Place, ...] = ()
    size: int = 3


class Hue(StrEnum):
    RED = "rot"


class Spot(NamedTuple):
    colour: Hue = Hue.RED
    row: int = 0


@dataclass(frozen=True)
class Item:
    places: tuple[Spot, ...]
    name: str


OTHER: Mapping[type, type] = {Colour: Hue, Place: Spot, Thing: Item}


def translation(**options: Any) -> Translation:
    return Translation(lambda kind: OTHER.get(kind, kind), **options)


def test_values_are_rebuilt_from_the_fields_and_members_that_both_versions_have() -> None:
    thing = Thing("lamp", (Place(1, Colour.RED),))
    assert translation(drops_unknown=False)({"a": [thing]}) == {"a": [Item((Spot(Hue.RED, 1),), "lamp")]}


def test_values_unknown_to_the_other_version_are_dropped_or_raise_an_error() -> None:
    thing = Thing("lamp", (Place(1, Colour.GREEN),))
    assert translation(drops_unknown=True)([{Colour.GREEN: 1, Colour.RED: 2}, thing]) == [
        {Hue.RED: 2},
        Item((Spot(row=1),), "lamp"),
    ]
    with pytest.raises(LookupError, match=r"no equivalent of <Colour\.GREEN"):
        translation(drops_unknown=False)(thing)
    with pytest.raises(LookupError, match=r"no equivalent of <Colour\.GREEN"):
        translation(drops_unknown=True)(Colour.GREEN)


# Clusters of several versions


@each_release
def test_released_and_current_hosts_form_a_cluster_and_containers_survive_version_changes(version: str) -> None:
    cluster = Cluster(6, 1)
    for host in cluster.hosts[::2]:
        host.release = version
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    settled(cluster, app(5), cluster.hosts[0])
    before = cluster.started()
    for host in cluster.hosts:
        host.release = "" if host.release else version
        cluster.restart(host)
        cluster.run(5.0)
    assert cluster.started() == before
    cluster.kill(cluster.hosts[1])
    cluster.kill(cluster.hosts[2])
    assert cluster.run_until(lambda: runs(cluster, 5), 30.0)
    assert cluster.run_until(lambda: not liveness(cluster), 60.0, 1.0)


@each_release
def test_a_released_host_that_was_off_when_it_was_expelled_accepts_the_expulsion(version: str) -> None:
    cluster = Cluster(4, 1)
    present, *_, released, victim = cluster.hosts
    released.release = victim.release = version
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    cluster.run(2.0)
    cluster.kill(victim)
    cluster.answer(present, "expel", {"node": "n3"})
    cluster.run(5.0)
    cluster.start(victim)
    cluster.run(5.0)
    assert victim.agent is not None
    assert victim.node in victim.agent.standing.ledger.expulsions


def mixed_versions() -> Scenario:
    """Return the first minute of the built-in scenario, with fewer hosts."""
    return replace(Overrides(nodes=8, deployments=2, seed=1).apply(find("mixed-versions")), for_s=60.0)


def test_while_hosts_are_upgraded_all_checks_hold() -> None:
    assert Run(mixed_versions()).run_to_completion().findings == []
